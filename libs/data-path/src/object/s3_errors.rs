//! Turns the errors of the S3 SDK into messages for users.

use super::StoreError;
use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_smithy_runtime_api::client::orchestrator::HttpResponse;
use std::error::Error;

const UNKNOWN_CA: &str =
    "its certificate has an UnknownIssuer; name its CA as ca_file in the masters' key file, or in AWS_CA_BUNDLE";

/// The error code for a request that no metanode signs, because its session has ended. No store sends it.
pub(super) const SESSION_ENDED: &str = "FusefsSessionEnded";

/// What the errors of one store name.
pub(super) struct StoreNames {
    pub bucket: String,
    pub access_key: String,
}

impl StoreNames {
    pub fn explain<E>(&self, e: SdkError<E, HttpResponse>) -> StoreError
    where
        E: ProvideErrorMetadata + Error + Send + Sync + 'static,
    {
        match e {
            SdkError::ServiceError(s) => {
                self.explain_code(s.raw().status().as_u16(), s.err().code().unwrap_or(""), s.err().message())
            }
            SdkError::TimeoutError(_) => StoreError::TimedOut("no answer".into()),
            SdkError::DispatchFailure(d) => match d.as_connector_error() {
                Some(c) if c.is_timeout() => StoreError::TimedOut(chain(c)),
                Some(c) if chain(c).contains("UnknownIssuer") => StoreError::Unreachable(UNKNOWN_CA.into()),
                Some(c) => StoreError::Unreachable(chain(c)),
                None => StoreError::Unreachable("connection failed".into()),
            },
            SdkError::ResponseError(r) => {
                let status = r.raw().status().as_u16();
                match status {
                    200..=299 => StoreError::Broken("the answer could not be read".into()),
                    _ => self.explain_code(status, "", None),
                }
            }
            SdkError::ConstructionFailure(c) => StoreError::Config(format!(
                "the request could not be built: {}",
                chain(&SdkError::<E, ()>::ConstructionFailure(c))
            )),
            other => StoreError::Broken(chain(&other)),
        }
    }

    pub fn explain_code(&self, status: u16, code: &str, message: Option<&str>) -> StoreError {
        let text = format!("{} {code} {}", status, message.unwrap_or("")).trim_end().to_string();
        let (bucket, key) = (&self.bucket, &self.access_key);
        match (status, code) {
            (_, "NoSuchBucket") => StoreError::NoBucket(format!("the bucket {bucket:?} does not exist ({text})")),
            (_, SESSION_ENDED) => StoreError::SessionEnded,
            (_, "NoSuchKey") => StoreError::NotFound,
            (_, "InvalidObjectState") => StoreError::Archived,
            // The codes are Ceph's and MinIO's for a quota.
            (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => StoreError::Full(text),
            (412, _) | (_, "PreconditionFailed") => StoreError::Exists,
            (409, "ConditionalRequestConflict" | "OperationAborted") => StoreError::Busy(text),
            // The others are versitygw's and Ceph's words for it.
            (_, "InvalidAccessKeyId" | "XAdminUserNotFound" | "NotSignedUp") => {
                StoreError::Denied(format!("the access key {key:?} is unknown to the store ({text})"))
            }
            (_, "SignatureDoesNotMatch") => {
                StoreError::Denied(format!("the secret key of access key {key:?} is wrong ({text})"))
            }
            // The SDK has learnt the store's time from this reply, and signs the next request with it.
            (_, "RequestTimeTooSkewed") => StoreError::Busy(format!("this machine's clock is wrong ({text})")),
            (_, "ExpiredToken") => StoreError::Denied(format!("the session token has expired ({text})")),
            (404, "" | "NotFound") => StoreError::NotFound,
            (401 | 403, _) => {
                StoreError::Denied(format!("access key {key:?} may not do this in bucket {bucket:?} ({text})"))
            }
            (301 | 307 | 308, _) | (400, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                StoreError::WrongRegion(format!("for bucket {bucket:?} ({text})"))
            }
            (408 | 429 | 500..=599, _) | (_, "RequestTimeout") if status != 501 => StoreError::Busy(text),
            // What has arrived is not what was sent.
            (_, "BadDigest" | "XAmzContentChecksumMismatch" | "XAmzContentSHA256Mismatch") => StoreError::Broken(text),
            _ => StoreError::Refused(text),
        }
    }
}

/// The region that AWS names for a bucket in an opt-in region: "The af-south-1 location constraint is incompatible".
pub(super) fn constrained_region(message: &str) -> Option<String> {
    let region = message.split_once(" location constraint ")?.0.rsplit(' ').next()?;
    (region.contains('-') && region.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')).then(|| region.to_owned())
}

/// An error with its causes, which the SDK hides behind `source`.
pub(super) fn chain(e: &dyn Error) -> String {
    let mut text = e.to_string();
    let mut at = e.source();
    while let Some(s) = at {
        let s_text = s.to_string();
        if !text.ends_with(&s_text) {
            text.push_str(": ");
            text.push_str(&s_text);
        }
        at = s.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archived_object_is_not_blamed_on_the_access_key() {
        let names = StoreNames { bucket: "bucket".into(), access_key: "key".into() };
        assert_eq!(names.explain_code(403, "InvalidObjectState", None), StoreError::Archived);
        assert!(matches!(names.explain_code(403, "AccessDenied", None), StoreError::Denied(_)));
    }
}
