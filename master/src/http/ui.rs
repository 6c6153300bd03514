//! The page of the masters, `/ui`: what `fusefs status` says, for browsers. Each master serves all of it, and has the
//! leading one asked as for every call. A browser shows a token once, and then a cookie that opens the page alone.

use super::{HttpReply, odd, page as json, sender};
use crate::core::{Core, security::tokens::PAGE_LOGIN_S};
use axum::{
    Json, Router,
    body::Bytes,
    extract::{Query, State},
    http::{
        HeaderMap, HeaderValue, StatusCode, Uri,
        header::{CONTENT_TYPE, COOKIE, LOCATION, ORIGIN, SET_COOKIE},
    },
    response::{Html, IntoResponse, Redirect, Response},
    routing::{get, post},
};
use fusefs_types::{
    FsError,
    cluster::{MasterCall, MasterReply},
    ops::Envelope,
};
use serde::Deserialize;
use std::sync::Arc;

const PAGE: &str = include_str!("ui/page.html");
const LOGIN: &str = include_str!("ui/login.html");
const SCRIPT: &str = include_str!("ui/page.js");
const STYLE: &str = include_str!("ui/page.css");
/// Place in [`LOGIN`] for the sentence that says why a login has failed.
const WHY: &str = "<!-- why -->";
/// Name of the cookie.
const OWN_COOKIE: &str = "fusefs_page";
/// The page loads and sends nothing elsewhere, is in no frame, and its script cannot turn a text into HTML.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; form-action \
         'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) fn routes() -> Router<Arc<Core>> {
    Router::new()
        .route("/", get(root))
        .route("/ui", get(page))
        .route("/ui/page.js", get(script))
        .route("/ui/page.css", get(style))
        .route("/ui/data", get(data))
        .route("/ui/points", get(points))
        .route("/ui/login", post(login))
        .route("/ui/logout", post(logout))
        .route_layer(axum::middleware::map_response(guarded))
}

async fn guarded(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Sends browsers to the page.
async fn root() -> Redirect {
    Redirect::to("/ui")
}

/// The page, or the form for a login.
async fn page(State(core): State<Arc<Core>>, headers: HeaderMap) -> Response {
    match core.admit(&visitor(&core, &headers), &MasterCall::Overview) {
        Ok(()) => Html(PAGE).into_response(),
        Err(_) => form(StatusCode::OK, ""),
    }
}

/// Its script.
async fn script() -> Response {
    ([(CONTENT_TYPE, "text/javascript; charset=utf-8")], SCRIPT).into_response()
}

/// Its style.
async fn style() -> Response {
    ([(CONTENT_TYPE, "text/css; charset=utf-8")], STYLE).into_response()
}

/// What the page shows. It changes with the page: programs use `/v1/cluster`.
async fn data(State(core): State<Arc<Core>>, headers: HeaderMap) -> HttpReply {
    let visitor = visitor(&core, &headers);
    let info = core.call(visitor.clone(), MasterCall::Info, 0);
    match tokio::join!(info, core.call(visitor, MasterCall::Overview, 0)) {
        (Ok(MasterReply::Info(info)), Ok(MasterReply::Overview(overview))) => Ok(Json(json::page(info, overview))),
        (Err(refusal), _) | (_, Err(refusal)) => Err(refusal.into()),
        _ => Err(odd()),
    }
}

/// Its restore points and snapshots.
async fn points(State(core): State<Arc<Core>>, headers: HeaderMap) -> HttpReply {
    match core.call(visitor(&core, &headers), MasterCall::ListBackups, 0).await? {
        MasterReply::Backups(volumes) => Ok(Json(json::points(&volumes, core.now_ns()))),
        _ => Err(odd()),
    }
}

/// Exchanges the `token` of the form for a cookie.
async fn login(State(core): State<Arc<Core>>, headers: HeaderMap, body: Bytes) -> Response {
    match core.log_in(sender(&headers), token_in(&body).unwrap_or_default()) {
        Ok(cookie) => go_on(&headers, &String::from_utf8_lossy(&cookie), PAGE_LOGIN_S),
        Err(refusal) if refusal.error == FsError::Overloaded => {
            form(StatusCode::TOO_MANY_REQUESTS, "Too many logins from this address have failed. Try again in a minute.")
        }
        Err(_) => form(
            StatusCode::UNAUTHORIZED,
            "This token does not open the page: it has expired, was revoked, or is for another role or cluster.",
        ),
    }
}

/// Has the browser forget the cookie.
async fn logout(headers: HeaderMap) -> Response {
    go_on(&headers, "", 0)
}

/// The form for a login. `why` is a text of this file.
fn form(status: StatusCode, why: &str) -> Response {
    let why = if why.is_empty() { String::new() } else { format!("<p class=\"why\" role=\"alert\">{why}</p>") };
    (status, Html(LOGIN.replace(WHY, &why))).into_response()
}

/// Sends the browser to the page with another cookie.
fn go_on(headers: &HeaderMap, cookie: &str, life_s: u64) -> Response {
    // Browsers say from where a form comes. That may be TLS also where a proxy takes the TLS away.
    let plain = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"http://"));
    let secure = if plain { "" } else { "; Secure" };
    // Lax: a link in a chat or a runbook opens the page, too. Other sites can load nothing of it.
    let cookie = format!("{OWN_COOKIE}={cookie}; Path=/ui; Max-Age={life_s}; HttpOnly; SameSite=Lax{secure}");
    (StatusCode::SEE_OTHER, [(LOCATION, "/ui"), (SET_COOKIE, cookie.as_str())]).into_response()
}

#[derive(Deserialize)]
struct Login {
    token: String,
}

/// The token in the body of a form, which is written like a query.
fn token_in(body: &[u8]) -> Option<Bytes> {
    let query: Uri = format!("/?{}", std::str::from_utf8(body).ok()?).parse().ok()?;
    let Query(login) = Query::<Login>::try_from_uri(&query).ok()?;
    Some(login.token.trim().to_owned().into())
}

/// Who asks, by the cookie. Over HTTP/2 cookies may come in lines of their own.
fn visitor(core: &Core, headers: &HeaderMap) -> Envelope {
    let lines = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut cookies = lines.flat_map(|line| line.split(';')).filter_map(|one| one.trim().split_once('='));
    let own = cookies.find(|(name, _)| *name == OWN_COOKIE);
    core.visitor(own.map_or("", |(_, value)| value).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_of_a_form_is_read_as_browsers_write_it() {
        let token = |body: &str| token_in(body.as_bytes());
        assert_eq!(token("token=a%2Bb+%C3%BC%26%0D%0A"), Some("a+b ü&".into()));
        assert_eq!((token(""), token("tok=en"), token("token=\n")), (None, None, None));
    }

    #[test]
    fn nothing_in_the_page_is_from_elsewhere() {
        for file in [PAGE, LOGIN, SCRIPT, STYLE] {
            for odd in ["//", "url(", "@import", "style=", "innerHTML", "onclick"] {
                let found = file.lines().filter(|line| !line.starts_with("//")).find(|line| line.contains(odd));
                assert_eq!(found, None);
            }
        }
        assert_eq!(LOGIN.matches(WHY).count(), 1);
    }
}
