//! Refuses requests that a web page of another site makes its visitor's browser send.

use std::net::IpAddr;
use tonic::{
    body::Body,
    codegen::http::{
        HeaderValue, Request, Response, StatusCode,
        header::{CONTENT_TYPE, HOST, ORIGIN},
        uri::Authority,
    },
};

const FOREIGN_ORIGIN: &str = r#"{"error":"NotPermitted","message":"requests from pages of other sites are refused"}"#;
const FOREIGN_HOST: &str =
    r#"{"error":"NotPermitted","message":"a server without a token must be addressed as localhost or by IP address"}"#;

/// The response to a request that is refused. `is_tokenless`: the server trusts its local callers.
pub(super) fn refusal<B>(request: &Request<B>, is_tokenless: bool) -> Option<Response<Body>> {
    let text = match (has_foreign_origin(request), is_tokenless && has_public_host(request)) {
        (true, _) => FOREIGN_ORIGIN,
        (false, true) => FOREIGN_HOST,
        (false, false) => return None,
    };
    let mut response = Response::new(Body::new(text.to_owned()));
    *response.status_mut() = StatusCode::FORBIDDEN;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Some(response)
}

fn has_foreign_origin<B>(request: &Request<B>) -> bool {
    let Some(origin) = request.headers().get(ORIGIN) else { return false };
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    // Pages cannot set these headers without a preflight, which fails. They hold behind a proxy that rewrites Host.
    if let Some(site) = header("sec-fetch-site") {
        return !["same-origin", "none"].contains(&site);
    }
    let Some((_, origin)) = origin.to_str().ok().and_then(|origin| origin.split_once("://")) else { return true };
    let own = [header("x-forwarded-host"), header("host"), request.uri().authority().map(Authority::as_str)];
    !own.into_iter().flatten().any(|host| host.eq_ignore_ascii_case(origin))
}

/// Whether the request names a host of the public DNS. A page whose owner points its name at loopback
/// (DNS rebinding) has the same origin as the server.
fn has_public_host<B>(request: &Request<B>) -> bool {
    let Some(host) = request.headers().get(HOST) else { return false };
    let Ok(authority) = Authority::try_from(host.as_bytes()) else { return true };
    let name = authority.host().trim_matches(['[', ']']);
    name.contains('.') && !name.ends_with(".localhost") && name.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(headers: &[(&str, &str)], is_tokenless: bool) -> bool {
        let request = headers.iter().fold(Request::post("/"), |request, (name, value)| request.header(*name, *value));
        refusal(&request.body(()).unwrap(), is_tokenless).is_some()
    }

    #[test]
    fn only_pages_of_the_server_itself_pass() {
        let (host, public) = (("host", "127.0.0.1:7000"), ("origin", "https://fs.example.com"));
        for own in [
            &[host][..],
            &[host, ("origin", "http://127.0.0.1:7000")],
            &[host, public, ("sec-fetch-site", "same-origin")],
            &[host, public, ("x-forwarded-host", "fs.example.com")],
        ] {
            assert!(!is_refused(own, false) && !is_refused(own, true), "{own:?}");
        }
        for foreign in [
            &[host, public][..],
            &[host, ("origin", "null")],
            &[host, ("origin", "http://127.0.0.1:8080")],
            &[host, public, ("sec-fetch-site", "cross-site")],
        ] {
            assert!(is_refused(foreign, false), "{foreign:?}");
        }
    }

    #[test]
    fn a_server_without_a_token_refuses_public_host_names() {
        let rebound = [("host", "example.com:7000"), ("origin", "http://example.com:7000")];
        assert!(is_refused(&rebound, true) && is_refused(&rebound[..1], true) && !is_refused(&rebound, false));
        for host in ["localhost:7000", "[::1]:7000", "fusefs", "fs.localhost"] {
            assert!(!is_refused(&[("host", host)], true), "{host}");
        }
    }
}
