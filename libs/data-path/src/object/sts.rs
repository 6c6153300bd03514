//! Keys that open only a part of a bucket, from a security token service (STS): that of AWS gives them for a role,
//! MinIO for the user whose keys ask.

use super::{
    ObjectStore, PutMode, StoreError, join_prefix, open_prefix,
    probe::{MARKER, PROBE_TIMEOUTS},
    s3_errors::chain,
    s3_http::{TokioTimer, http_client},
};
use aws_sdk_sts::{
    Client,
    config::{BehaviorVersion, Credentials, Region, SharedAsyncSleep},
    error::{ProvideErrorMetadata, SdkError},
    operation::assume_role::AssumeRoleError,
};
use aws_smithy_runtime_api::client::orchestrator::HttpResponse;
use aws_smithy_types::{retry::RetryConfig, timeout::TimeoutConfig};
use bytes::Bytes;
use fusefs_types::cluster::{StoreCredentials, StoreRecord, StoreSts};
use std::time::Duration;

/// How long keys of a role are good, in seconds: for longer not every role gives them.
const ROLE_KEYS_S: i32 = 3600;
/// How long keys of a user are good, in seconds. Mounts go on with them while no master responds.
const USER_KEYS_S: i32 = 12 * 3600;
/// Longest that a check of such keys takes.
const CHECK_MAX: Duration = Duration::from_secs(8);

/// What keys may do: reach the objects of a record ([`super::open`]), and list them. Keys that may not list cannot tell
/// a missing object from a refused one. `reads`: no more than that.
fn policy(record: &StoreRecord, sts: &StoreSts, reads: bool) -> Result<String, StoreError> {
    policy_below(record, &join_prefix(&record.prefix, &record.id.to_string()), sts, reads)
}

fn policy_below(record: &StoreRecord, root: &str, sts: &StoreSts, reads: bool) -> Result<String, StoreError> {
    let (bucket, root) = (&record.bucket, if root.is_empty() { String::new() } else { format!("{root}/") });
    // In a policy these mean more than themselves, or end the text.
    if let Some(odd) = bucket.chars().chain(root.chars()).find(|c| "*?$\"\\".contains(*c)) {
        return Err(StoreError::Config(format!("no keys can be made for a bucket or prefix with the character {odd}")));
    }
    let partition = sts.role.split(':').nth(1).filter(|p| !p.is_empty()).unwrap_or("aws");
    let arn = format!("arn:{partition}:s3:::{bucket}");
    let actions = if reads { r#""s3:GetObject""# } else { r#""s3:GetObject","s3:PutObject","s3:DeleteObject""# };
    // For buckets that encrypt with a key of KMS. Which one, the role says. Only AWS knows these actions.
    let kms = r#",{"Effect":"Allow","Action":["kms:Decrypt","kms:GenerateDataKey"],"Resource":["*"]}"#;
    let kms = if record.is_aws() { kms } else { "" };
    Ok(format!(
        r#"{{"Version":"2012-10-17","Statement":[
{{"Effect":"Allow","Action":[{actions}],"Resource":["{arn}/{root}*"]}},
{{"Effect":"Allow","Action":["s3:ListBucket"],"Resource":["{arn}"],
"Condition":{{"StringLike":{{"s3:prefix":["{root}*"]}}}}}}{kms}]}}"#
    ))
}

/// Keys that open only the objects of a record. `own` are the keys that ask; `reads`: for reading only.
pub async fn part_keys(
    record: &StoreRecord,
    own: &StoreCredentials,
    sts: &StoreSts,
    reads: bool,
) -> Result<StoreCredentials, StoreError> {
    assume_role(record, own, sts, policy(record, sts, reads)?).await
}

/// Keys that only read and list a source, with its versions.
pub async fn source_keys(
    place: &StoreRecord,
    own: &StoreCredentials,
    sts: &StoreSts,
) -> Result<StoreCredentials, StoreError> {
    let policy = policy_below(place, &place.prefix, sts, true)?
        .replace(r#""s3:GetObject""#, r#""s3:GetObject","s3:GetObjectVersion""#)
        .replace(r#""s3:ListBucket""#, r#""s3:ListBucket","s3:ListBucketVersions""#);
    assume_role(place, own, sts, policy).await
}

async fn assume_role(
    record: &StoreRecord,
    own: &StoreCredentials,
    sts: &StoreSts,
    policy: String,
) -> Result<StoreCredentials, StoreError> {
    // AWS has its STS at another address than S3, which the SDK knows.
    let endpoint = if sts.endpoint.is_empty() && !record.is_aws() { &record.endpoint } else { &sts.endpoint };
    let token = (!own.session_token.is_empty()).then(|| own.session_token.clone());
    let region = if record.region.is_empty() { "us-east-1" } else { &record.region };
    let times = TimeoutConfig::builder()
        .connect_timeout(PROBE_TIMEOUTS.connect)
        .operation_attempt_timeout(PROBE_TIMEOUTS.attempt);
    let mut config = aws_sdk_sts::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .credentials_provider(Credentials::new(&own.access_key, &own.secret_key, token, None, "fusefs"))
        .region(Region::new(region.to_string()))
        .http_client(http_client(endpoint, &own.authorities, super::s3_resolver::StoreResolver::new(endpoint)))
        .sleep_impl(SharedAsyncSleep::new(TokioTimer))
        .retry_config(RetryConfig::disabled())
        .timeout_config(times.build());
    if !endpoint.is_empty() {
        config = config.endpoint_url(endpoint);
    }
    let role = (!sts.role.is_empty()).then(|| sts.role.clone());
    let life_s = if role.is_some() { ROLE_KEYS_S } else { USER_KEYS_S };
    let call = Client::from_conf(config.build()).assume_role().set_role_arn(role).role_session_name("fusefs");
    let reply = call.policy(policy).duration_seconds(life_s).send().await.map_err(explain)?;
    let keys = reply.credentials.filter(|keys| !keys.access_key_id.is_empty() && !keys.session_token.is_empty());
    let keys = keys.ok_or_else(|| StoreError::Refused("the STS answers without keys".into()))?;
    Ok(StoreCredentials {
        access_key: keys.access_key_id,
        secret_key: keys.secret_access_key,
        session_token: keys.session_token,
        expires_ns: u64::try_from(keys.expiration.as_nanos()).unwrap_or(0).max(1), // 0 would be "never"
        authorities: own.authorities.clone(),
        coding: None,
    })
}

fn explain(e: SdkError<AssumeRoleError, HttpResponse>) -> StoreError {
    let SdkError::ServiceError(refused) = &e else { return StoreError::Unreachable(chain(&e)) };
    let (status, error) = (refused.raw().status().as_u16(), refused.err());
    let (code, message) = (error.code().unwrap_or(""), error.message().unwrap_or(""));
    let mut text = format!("AssumeRole: {status} {code} {message}").trim_end().to_owned();
    // Its session tags are transitive, and take up most of the room that a session policy has.
    if code == "PackedPolicyTooLarge" || message.contains("sts:TagSession") {
        text += "; under EKS Pod Identity, set disableSessionTags in the masters' association";
    }
    match (status, code) {
        (501, _) => StoreError::Refused(text), // the store has no STS
        (429 | 500..=599, _) | (_, "Throttling" | "ThrottlingException" | "RequestLimitExceeded") => {
            StoreError::Busy(text)
        }
        (401 | 403, _) => StoreError::Denied(text),
        _ => StoreError::Refused(text),
    }
}

/// Whether the STS gives keys for a part of the store, and these open nothing beside it. `nonce` is as in
/// [`super::probe`].
pub async fn check_part_keys(
    record: &StoreRecord,
    own: &StoreCredentials,
    sts: &StoreSts,
    nonce: u64,
) -> Result<String, StoreError> {
    let checked = tokio::time::timeout(CHECK_MAX, try_part_keys(record, own, sts, nonce)).await;
    checked.map_err(|_| StoreError::TimedOut(format!("{} s", CHECK_MAX.as_secs())))?
}

async fn try_part_keys(
    record: &StoreRecord,
    own: &StoreCredentials,
    sts: &StoreSts,
    nonce: u64,
) -> Result<String, StoreError> {
    let dir = format!("fusefs-probe/{nonce:016x}/keys");
    let part = StoreRecord { prefix: join_prefix(&record.prefix, &dir), ..record.clone() };
    let keys = part_keys(&part, own, sts, false).await?;
    let (store, body) = (open_prefix(record, &keys)?, Bytes::from_static(b"keys"));
    let (inside, outside) = ([format!("{dir}/{}/a", record.id)], [format!("{dir}/a")]);
    store.put(&inside[0], body.clone(), PutMode::Any).await?;
    let read = store.get(&inside[0], None).await;
    store.delete(&inside).await?;
    let missing = store.get(&inside[0], None).await;
    if read? != body || missing != Err(StoreError::NotFound) {
        return Err(StoreError::Refused("keys of a volume do not tell which objects there are".into()));
    }
    let wrote = store.put(&outside[0], body, PutMode::Any).await;
    if wrote.is_ok() {
        open_prefix(record, own)?.delete(&outside).await?;
    }
    let beyond = [wrote, store.get(MARKER, None).await.map(drop), store.list("", None, 1).await.map(drop)];
    match beyond.into_iter().find(|refused| !matches!(refused, Err(StoreError::Denied(_)))) {
        None => Ok("each mount gets keys that open only the objects of its volume".into()),
        Some(Err(e)) if e.is_transient() => Err(e),
        Some(_) => Err(StoreError::Refused("keys of a volume open more than its objects".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusals_that_session_tags_cause_name_their_remedy() {
        let names_remedy = |code: &str, message: &str| {
            let error = aws_smithy_types::error::ErrorMetadata::builder().code(code).message(message).build();
            let response = HttpResponse::new(400_u16.try_into().unwrap(), aws_smithy_types::body::SdkBody::empty());
            let refusal = SdkError::service_error(AssumeRoleError::generic(error), response);
            explain(refusal).to_string().contains("disableSessionTags")
        };
        assert!(names_remedy("PackedPolicyTooLarge", ""));
        assert!(names_remedy("AccessDenied", "not authorized to perform: sts:TagSession"));
        assert!(!names_remedy("AccessDenied", "not authorized to perform: sts:AssumeRole"));
    }
    use fusefs_types::{StoreId, cluster::StoreKind};

    fn record(endpoint: &str, prefix: &str) -> StoreRecord {
        StoreRecord {
            id: StoreId(3),
            name: "s3".into(),
            kind: StoreKind::S3,
            endpoint: endpoint.into(),
            region: String::new(),
            bucket: "b".into(),
            prefix: prefix.into(),
            path_style: true,
            credential: String::new(),
            probe: vec![],
        }
    }

    #[test]
    fn a_policy_names_only_the_part_of_the_volume() {
        let minio = policy(&record("http://minio:9000", "p/fusefs-volume-7"), &StoreSts::default(), true).unwrap();
        let want = r#"{"Version":"2012-10-17","Statement":[
{"Effect":"Allow","Action":["s3:GetObject"],"Resource":["arn:aws:s3:::b/p/fusefs-volume-7/3/*"]},
{"Effect":"Allow","Action":["s3:ListBucket"],"Resource":["arn:aws:s3:::b"],
"Condition":{"StringLike":{"s3:prefix":["p/fusefs-volume-7/3/*"]}}}]}"#;
        assert_eq!(minio, want);
        let role = StoreSts { endpoint: String::new(), role: "arn:aws-cn:iam::1:role/mounts".into() };
        let aws = policy(&record("", ""), &role, false).unwrap();
        assert!(aws.contains("arn:aws-cn:s3:::b/3/*") && aws.contains("s3:PutObject") && aws.contains("kms:Decrypt"));
        let regional = policy(&record("https://s3-fips.us-east-2.amazonaws.com", ""), &role, false).unwrap();
        assert!(regional.contains("kms:Decrypt"));
        for odd in ["a*", "a\"", "${aws:username}", "a\\"] {
            assert!(matches!(policy(&record("", odd), &role, false), Err(StoreError::Config(_))), "{odd}");
        }
    }
}
