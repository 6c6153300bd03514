//! AssumeRole as MinIO has it, for the user of the double, and the rights of the keys that it gives. They are as narrow
//! as AWS makes them: what the session policy does not name is refused, and so is a policy that cannot be understood.

use super::{ACCESS_KEY, S3State, SECRET_KEY};
use fusefs_local_cluster::SystemClock;
use fusefs_types::Clock;
use http::{Extensions, HeaderMap, Method, StatusCode, Uri};
use http_body_util::BodyExt;
use s3s::{
    Body, S3Request, S3Response, S3Result,
    dto::{Timestamp, TimestampFormat},
    route::S3Route,
    s3_error,
};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

/// Longest session policy, in characters.
const POLICY_MAX: usize = 2048;
/// For how many seconds keys can be asked for.
const LIFE_S: std::ops::RangeInclusive<u64> = 900..=43_200;
const TOKEN: &str = "x-amz-security-token";

/// What keys may do besides what their user may not.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Policy {
    version: String,
    statement: Vec<Statement>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Statement {
    effect: String,
    action: Vec<String>,
    resource: Vec<String>,
    condition: Option<Condition>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Condition {
    string_like: ListedPrefix,
}

/// A request without a prefix does not meet it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListedPrefix {
    #[serde(rename = "s3:prefix")]
    prefix: Vec<String>,
}

/// `*` stands for any text, here only at the end.
fn is_like(text: &str, patterns: &[String]) -> bool {
    patterns.iter().any(|pattern| match pattern.split_once('*') {
        None => text == pattern,
        Some((head, "")) => text.starts_with(head),
        Some(_) => false,
    })
}

impl Policy {
    fn parse(text: &str) -> Option<Policy> {
        let policy: Policy = serde_json::from_str(text).ok()?;
        let known = policy.version == "2012-10-17" && policy.statement.iter().all(|s| s.effect == "Allow");
        (known && text.len() <= POLICY_MAX).then_some(policy)
    }

    fn allows(&self, action: &str, resource: &str, prefix: Option<&str>) -> bool {
        self.statement.iter().any(|s| {
            let met = |c: &Condition| prefix.is_some_and(|prefix| is_like(prefix, &c.string_like.prefix));
            is_like(action, &s.action) && is_like(resource, &s.resource) && s.condition.as_ref().is_none_or(met)
        })
    }
}

/// Keys that AssumeRole has given.
struct GivenKeys {
    secret: String,
    token: String,
    expires_ns: u64,
    policy: Policy,
}

/// All of them, by access key.
#[derive(Default)]
pub(super) struct Given(Mutex<BTreeMap<String, GivenKeys>>);

impl Given {
    /// The secret key of an access key.
    pub(super) fn secret(&self, access_key: &str) -> Option<String> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if access_key == ACCESS_KEY { Some(SECRET_KEY.into()) } else { Some(all.get(access_key)?.secret.clone()) }
    }

    /// Refuses what the sender of a request may not do with a resource. `prefix`: of the keys that it lists.
    pub(super) fn check<T>(
        &self,
        req: &S3Request<T>,
        action: &str,
        resource: &str,
        prefix: Option<&str>,
    ) -> S3Result<()> {
        let Some(sender) = &req.credentials else { return Err(s3_error!(AccessDenied)) };
        if sender.access_key == ACCESS_KEY {
            return Ok(());
        }
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(keys) = all.get(&sender.access_key) else { return Err(s3_error!(InvalidAccessKeyId)) };
        if req.headers.get(TOKEN).is_none_or(|token| token.as_bytes() != keys.token.as_bytes()) {
            return Err(s3_error!(InvalidToken));
        }
        if SystemClock.wall_ns() >= keys.expires_ns {
            return Err(s3_error!(ExpiredToken));
        }
        if keys.policy.allows(action, resource, prefix) { Ok(()) } else { Err(s3_error!(AccessDenied)) }
    }

    /// Makes keys. Returns access key, secret key and session token.
    fn make(&self, policy: Policy, expires_ns: u64) -> [String; 3] {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let access_key = format!("GIVEN{}", all.len());
        let random = |what: &str| hex::encode(Sha256::digest(format!("{what} {access_key} {SECRET_KEY}")));
        let (secret, token) = (random("secret"), random("token"));
        let made = [access_key, secret.clone(), token.clone()];
        all.insert(made[0].clone(), GivenKeys { secret, token, expires_ns, policy });
        made
    }
}

/// The call itself.
pub(super) struct Sts(pub Arc<S3State>);

/// The fields of a form.
fn form(body: &[u8]) -> BTreeMap<String, String> {
    let plain = |text: &str| {
        let (mut out, mut bytes) = (Vec::new(), text.bytes());
        while let Some(b) = bytes.next() {
            let digit = |b: Option<u8>| b.and_then(|b| char::from(b).to_digit(16)).unwrap_or(0) as u8;
            out.push(match b {
                b'+' => b' ',
                b'%' => (digit(bytes.next()) << 4) | digit(bytes.next()),
                b => b,
            });
        }
        String::from_utf8_lossy(&out).into_owned()
    };
    let text = String::from_utf8_lossy(body);
    text.split('&').filter_map(|field| field.split_once('=')).map(|(name, value)| (plain(name), plain(value))).collect()
}

fn refused(status: StatusCode, code: &str) -> S3Response<Body> {
    let xml = format!(
        "<ErrorResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><Error><Type>Sender</Type>\
         <Code>{code}</Code><Message>refused by the double</Message></Error></ErrorResponse>"
    );
    S3Response::with_status(Body::from(xml), status)
}

#[async_trait::async_trait]
impl S3Route for Sts {
    fn is_match(&self, method: &Method, uri: &Uri, headers: &HeaderMap, _: &mut Extensions) -> bool {
        let kind = headers.get(http::header::CONTENT_TYPE);
        let form = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/x-www-form-urlencoded"));
        method == Method::POST && uri.path() == "/" && form
    }

    async fn call(&self, req: S3Request<Body>) -> S3Result<S3Response<Body>> {
        if let Some(status) = self.0.sts_status() {
            return Ok(refused(status, "Failure"));
        }
        let user = req.credentials.as_ref().is_some_and(|c| c.access_key == ACCESS_KEY);
        if !user || req.service.as_deref() != Some("sts") || self.0.no_sts() {
            return Ok(refused(StatusCode::FORBIDDEN, "AccessDenied"));
        }
        let body = req.input.collect().await.map_err(|e| s3_error!(IncompleteBody, "{e}"))?.to_bytes();
        let form = form(&body);
        let field = |name: &str| form.get(name).map_or("", String::as_str);
        let life_s = field("DurationSeconds").parse().unwrap_or(3600);
        if (field("Action"), field("Version")) != ("AssumeRole", "2011-06-15") || !LIFE_S.contains(&life_s) {
            return Ok(refused(StatusCode::BAD_REQUEST, "InvalidParameterValue"));
        }
        let Some(policy) = Policy::parse(field("Policy")) else {
            return Ok(refused(StatusCode::BAD_REQUEST, "MalformedPolicyDocument"));
        };
        let life = self.0.keys_last().unwrap_or(Duration::from_secs(life_s));
        let expires_ns = SystemClock.wall_ns() + life.as_nanos() as u64;
        let [access_key, secret, token] = self.0.given.make(policy, expires_ns);
        let mut expiration = Vec::new();
        let at = Timestamp::from(UNIX_EPOCH + Duration::from_nanos(expires_ns));
        at.format(TimestampFormat::DateTime, &mut expiration).map_err(|e| s3_error!(InternalError, "{e}"))?;
        let expiration = String::from_utf8_lossy(&expiration);
        Ok(S3Response::new(Body::from(format!(
            "<AssumeRoleResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><AssumeRoleResult><Credentials>\
             <AccessKeyId>{access_key}</AccessKeyId><SecretAccessKey>{secret}</SecretAccessKey>\
             <SessionToken>{token}</SessionToken><Expiration>{expiration}</Expiration>\
             </Credentials></AssumeRoleResult></AssumeRoleResponse>"
        ))))
    }
}
