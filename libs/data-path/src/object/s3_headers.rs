//! Headers that strict buckets demand of an upload: server-side encryption, and a checksum under Object Lock.

use super::{ObjectBody, StoreError, s3_body::crc_header};
use aws_sdk_s3::operation::put_object::builders::PutObjectFluentBuilder;
use aws_smithy_types::base64;
use fusefs_types::cluster::{StoreRecord, StoreSse};
use md5::{Digest, Md5};
use std::sync::atomic::{AtomicBool, Ordering};

/// What the uploads to one bucket send.
pub(super) struct UploadHeaders {
    sse: StoreSse,
    /// AWS takes a CRC for Object Lock, which is cheap enough for every upload. Some other stores refuse one.
    is_aws: bool,
    is_plain: bool,
    /// The store has asked for `Content-MD5`, which all stores with Object Lock take.
    wants_md5: AtomicBool,
}

impl UploadHeaders {
    pub(super) fn new(record: &StoreRecord) -> Result<UploadHeaders, StoreError> {
        Ok(UploadHeaders {
            sse: record.asked_sse().map_err(StoreError::Config)?.unwrap_or_default(),
            is_aws: record.is_aws(),
            is_plain: record.endpoint.starts_with("http://"),
            wants_md5: AtomicBool::new(false),
        })
    }

    /// `signed`: the signature covers the payload.
    pub(super) fn add(&self, call: PutObjectFluentBuilder, body: &ObjectBody, signed: bool) -> PutObjectFluentBuilder {
        let call = call
            .set_server_side_encryption(self.sse.mode().map(Into::into))
            .set_ssekms_key_id(self.sse.key().map(String::from));
        if self.wants_md5.load(Ordering::Relaxed) {
            let digest = body.parts().iter().fold(Md5::new(), Md5::chain_update).finalize();
            return call.content_md5(base64::encode(digest));
        }
        call.set_checksum_crc32_c((self.is_aws || self.is_plain && !signed).then(|| crc_header(body)))
    }

    /// Whether a refusal asks for a checksum, which later uploads then have. Error codes differ, but all name MD5.
    pub(super) fn learn(&self, done: &Result<(), StoreError>) -> bool {
        let is_asked = matches!(done, Err(StoreError::Refused(text)) if text.to_ascii_lowercase().contains("md5"));
        if is_asked && !self.wants_md5.swap(true, Ordering::Relaxed) {
            tracing::info!("the bucket takes only uploads with Content-MD5, which cost more CPU");
        }
        is_asked
    }
}
