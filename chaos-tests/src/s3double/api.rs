//! The S3 operations that fusefs uses, over a store of the data path.

use super::{BUCKET, Dialect, S3State};
use fusefs_data_path::{PutMode, StoreError};
use futures::TryStreamExt;
use s3s::{
    S3, S3Request, S3Response, S3Result,
    auth::{S3Auth, SecretKey},
    checksum::ChecksumHasher,
    dto::*,
    s3_error,
};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// Keys in one list response.
const PAGE: usize = 1000;
/// How the token begins that follows an empty page.
const RESUMES: &str = "resume:";

/// The key pair of the user, and those that AssumeRole gave.
pub(super) struct Auth(pub Arc<S3State>);

#[async_trait::async_trait]
impl S3Auth for Auth {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let secret = self.0.given.secret(access_key).map(SecretKey::from);
        secret.ok_or_else(|| s3_error!(InvalidAccessKeyId, "unknown access key"))
    }
}

pub(super) struct Api(pub Arc<S3State>);

fn bucket(name: &str) -> S3Result<()> {
    if name == BUCKET { Ok(()) } else { Err(s3_error!(NoSuchBucket)) }
}

impl Api {
    /// Refuses what the sender may not do with an object.
    fn may<T>(&self, req: &S3Request<T>, action: &str, key: &str) -> S3Result<()> {
        self.0.given.check(req, action, &format!("arn:aws:s3:::{BUCKET}/{key}"), None)
    }
    /// The same for a list of the keys with a prefix.
    fn may_list<T>(&self, req: &S3Request<T>, prefix: Option<&str>) -> S3Result<()> {
        self.0.given.check(req, "s3:ListBucket", &format!("arn:aws:s3:::{BUCKET}"), prefix)
    }
    /// An object as its reader sees it: only those who may list all keys learn that one is missing.
    async fn read<T>(&self, req: &S3Request<T>, key: &str) -> S3Result<bytes::Bytes> {
        self.may(req, "s3:GetObject", key)?;
        match self.0.store.get(key, None).await {
            Err(StoreError::NotFound) => Err(self.may_list(req, None).err().unwrap_or_else(|| s3_error!(NoSuchKey))),
            read => read.map_err(refuse),
        }
    }
}

fn refuse(e: StoreError) -> s3s::S3Error {
    match e {
        StoreError::NotFound => s3_error!(NoSuchKey),
        StoreError::Exists => s3_error!(PreconditionFailed),
        StoreError::Refused(m) => s3_error!(InvalidArgument, "{m}"),
        e => s3_error!(InternalError, "{e}"),
    }
}

fn etag(body: &[u8]) -> ETag {
    ETag::Strong(hex::encode(&Sha256::digest(body)[..16]))
}

#[async_trait::async_trait]
impl S3 for Api {
    async fn put_object(&self, req: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
        bucket(&req.input.bucket)?;
        self.may(&req, "s3:PutObject", &req.input.key)?;
        let input = req.input;
        let body = match input.body {
            Some(b) => {
                b.try_collect::<Vec<bytes::Bytes>>().await.map_err(|e| s3_error!(IncompleteBody, "{e}"))?.concat()
            }
            None => Vec::new(),
        };
        if input.content_length.is_some_and(|n| n as usize != body.len()) {
            return Err(s3_error!(IncompleteBody));
        }
        let mut hasher = ChecksumHasher { crc32c: Some(Default::default()), ..Default::default() };
        hasher.update(&body);
        if input.checksum_crc32c.is_some() && input.checksum_crc32c != hasher.finalize().checksum_crc32c {
            return Err(s3_error!(BadDigest));
        }
        let mode = match input.if_none_match {
            Some(_) if self.0.dialect() == Some(Dialect::NoConditions) => return Err(s3_error!(NotImplemented)),
            Some(c) if c.is_any() => PutMode::IfAbsent,
            Some(_) => return Err(s3_error!(NotImplemented, "If-None-Match with an ETag")),
            None => PutMode::Any,
        };
        let c = &self.0.counters;
        c.add(&c.puts, 1);
        c.add(&c.bytes_in, body.len() as u64);
        let tag = etag(&body);
        let _one_at_a_time = self.0.put_lock.lock().await;
        self.0.store.put(&input.key, body.into(), mode).await.map_err(refuse)?;
        let version_id = (self.0.dialect() == Some(Dialect::Versioned)).then(|| "1".to_owned());
        Ok(S3Response::new(PutObjectOutput { e_tag: Some(tag), version_id, ..Default::default() }))
    }

    async fn get_object(&self, req: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        bucket(&req.input.bucket)?;
        let c = &self.0.counters;
        c.add(&c.gets, 1);
        let all = self.read(&req, &req.input.key).await?;
        let input = req.input;
        let (len, tag) = (all.len() as u64, etag(&all));
        let (body, content_range) = match input.range {
            None => (all, None),
            Some(range) => {
                let r = range.check(len).map_err(|_| s3_error!(InvalidRange))?;
                let text = format!("bytes {}-{}/{len}", r.start, r.end - 1);
                (all.slice(r.start as usize..r.end as usize), Some(text))
            }
        };
        c.add(&c.bytes_out, body.len() as u64);
        Ok(S3Response::new(GetObjectOutput {
            content_length: Some(body.len() as i64),
            body: Some(StreamingBlob::from(s3s::Body::from(body))),
            content_range,
            e_tag: Some(tag),
            ..Default::default()
        }))
    }

    async fn head_object(&self, req: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
        bucket(&req.input.bucket)?;
        let all = self.read(&req, &req.input.key).await?;
        let (content_length, e_tag) = (Some(all.len() as i64), Some(etag(&all)));
        Ok(S3Response::new(HeadObjectOutput { content_length, e_tag, ..Default::default() }))
    }

    async fn delete_object(&self, req: S3Request<DeleteObjectInput>) -> S3Result<S3Response<DeleteObjectOutput>> {
        bucket(&req.input.bucket)?;
        self.may(&req, "s3:DeleteObject", &req.input.key)?;
        if self.0.locked(&req.input.key) {
            return Err(s3_error!(AccessDenied, "object lock"));
        }
        let c = &self.0.counters;
        c.add(&c.deletes, 1);
        self.0.store.delete(&[req.input.key]).await.map_err(refuse)?;
        Ok(S3Response::new(DeleteObjectOutput::default()))
    }

    async fn delete_objects(&self, req: S3Request<DeleteObjectsInput>) -> S3Result<S3Response<DeleteObjectsOutput>> {
        bucket(&req.input.bucket)?;
        let keys: Vec<String> = req.input.delete.objects.iter().map(|o| o.key.clone()).collect();
        if keys.len() > PAGE {
            return Err(s3_error!(MalformedXML));
        }
        let stays = |k: &String| self.0.locked(k) || self.may(&req, "s3:DeleteObject", k).is_err();
        let (locked, keys): (Vec<String>, Vec<String>) = keys.into_iter().partition(stays);
        let c = &self.0.counters;
        c.add(&c.deletes, keys.len() as u64);
        self.0.store.delete(&keys).await.map_err(refuse)?;
        let denied = |key| Error { key: Some(key), code: Some("AccessDenied".into()), ..Default::default() };
        let errors = (!locked.is_empty()).then(|| locked.into_iter().map(denied).collect());
        let deleted = keys.into_iter().map(|k| DeletedObject { key: Some(k), ..Default::default() }).collect();
        let deleted = (!req.input.delete.quiet.unwrap_or(false)).then_some(deleted);
        Ok(S3Response::new(DeleteObjectsOutput { deleted, errors, ..Default::default() }))
    }

    async fn list_objects_v2(&self, req: S3Request<ListObjectsV2Input>) -> S3Result<S3Response<ListObjectsV2Output>> {
        bucket(&req.input.bucket)?;
        self.may_list(&req, req.input.prefix.as_deref())?;
        let input = req.input;
        if input.delimiter.is_some() {
            return Err(s3_error!(NotImplemented, "delimiter"));
        }
        let c = &self.0.counters;
        c.add(&c.lists, 1);
        let max = input.max_keys.map_or(PAGE, |n| n.clamp(0, PAGE as i32) as usize);
        let prefix = input.prefix.clone().unwrap_or_default();
        let after = input.continuation_token.clone().or(input.start_after.clone());
        let resumed = after.as_deref().and_then(|token| token.strip_prefix(RESUMES)).map(String::from);
        match self.0.dialect() {
            Some(Dialect::NoListing) => return Err(s3_error!(NoSuchKey)),
            Some(Dialect::EmptyPages) if resumed.is_none() => {
                let next_continuation_token = Some(format!("{RESUMES}{}", after.unwrap_or_default()));
                let empty =
                    ListObjectsV2Output { is_truncated: Some(true), next_continuation_token, ..Default::default() };
                return Ok(S3Response::new(empty));
            }
            _ => {}
        }
        let after = resumed.or(after);
        let mut found = self.0.store.list(&prefix, after.as_deref(), max + 1).await.map_err(refuse)?;
        let more = found.len() > max;
        found.truncate(max);
        let next = if more { found.last().map(|(k, _)| k.clone()) } else { None };
        let mut contents = Vec::new();
        for (key, size) in found {
            let e_tag = self.0.store.get(&key, None).await.ok().map(|body| etag(&body));
            contents.push(Object { key: Some(key), size: Some(size as i64), e_tag, ..Default::default() });
        }
        Ok(S3Response::new(ListObjectsV2Output {
            name: Some(input.bucket),
            prefix: input.prefix,
            max_keys: Some(max as i32),
            key_count: Some(contents.len() as i32),
            is_truncated: Some(more),
            next_continuation_token: next,
            contents: Some(contents),
            ..Default::default()
        }))
    }

    async fn head_bucket(&self, req: S3Request<HeadBucketInput>) -> S3Result<S3Response<HeadBucketOutput>> {
        bucket(&req.input.bucket)?;
        self.may_list(&req, None)?;
        Ok(S3Response::new(HeadBucketOutput::default()))
    }
}
