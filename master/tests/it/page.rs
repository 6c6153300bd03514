//! The masters' page: who sees it, what browsers are told, and what it shows.

use crate::{
    fake::*,
    service::{self, Master, exchange, free_ports, http},
};
use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, Request, request::Builder},
};
use fusefs_cluster_state::{ClusterState, LEVEL};
use fusefs_master::{http::router, replication::log::Leadership};
use fusefs_types::{
    auth::{AccessRole, ClusterToken, access_words},
    cluster::*,
};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::{codegen::Service, transport::server::TcpConnectInfo};

const TOKEN: &str = "a-token-of-this-cluster";
/// A name that would be more than a text if it were read as HTML.
const ODD: &str = "</script><img src=x onerror=alert(1)>\"&";

struct Answer {
    status: u16,
    head: HeaderMap,
    body: String,
}

impl Answer {
    fn head(&self, name: &str) -> &str {
        self.head.get(name).map_or("", |value| value.to_str().unwrap())
    }
    /// The cookie that it gives.
    fn cookie(&self) -> &str {
        let given = self.head("set-cookie").strip_prefix("fusefs_page=");
        given.and_then(|rest| rest.split(';').next()).unwrap_or_else(|| panic!("{} {}", self.status, self.body))
    }
}

async fn ask(rig: &Rig, request: Builder, body: String) -> Answer {
    let reply = router(rig.core.clone()).call(request.body(Body::from(body)).unwrap()).await.unwrap();
    let (head, body) = reply.into_parts();
    let body = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().to_vec()).unwrap();
    Answer { status: head.status.as_u16(), head: head.headers, body }
}

async fn get(rig: &Rig, path: &str, cookie: &str) -> Answer {
    ask(rig, Request::get(path).header("cookie", format!("other=1; fusefs_page={cookie}")), String::new()).await
}

async fn log_in(rig: &Rig, from: &str, token: &str) -> Answer {
    let sender = TcpConnectInfo { local_addr: None, remote_addr: Some(from.parse().unwrap()) };
    let form = Request::post("/ui/login").extension(sender).header("origin", "https://fusefs.example");
    ask(rig, form, format!("token={token}")).await
}

async fn cluster() -> Rig {
    let rig = Rig::start(&["a"], quick_settings(), ClusterToken::new(TOKEN.as_bytes()).ok()).await;
    rig.store("st").await;
    rig.volume("vol").await;
    rig
}

async fn access_token(rig: &Rig, role: AccessRole, life_s: u64) -> String {
    let (note, volume, node) = ("jane".into(), String::new(), String::new());
    let spec = AccessSpec { role, note, volume, read_only: false, node, life_s };
    match rig.ok(MasterCall::CreateToken(spec)).await {
        MasterReply::Token(token) => String::from_utf8(token.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    }
}

async fn later(by: Duration) {
    sleep_until(Instant::now() + by).await;
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn a_browser_without_a_valid_cookie_sees_nothing_but_the_form() {
    let rig = cluster().await;
    let login = log_in(&rig, "10.0.0.1:1", TOKEN).await;
    let (good, words) = (login.cookie(), login.cookie().rsplit_once('.').unwrap().0);
    let forged = format!("{words}.{}", "0".repeat(64));
    let token = rig.token.clone().unwrap().access_token(&access_words(good.as_bytes()).unwrap());
    for cookie in ["", "x", TOKEN, &forged, std::str::from_utf8(&token).unwrap()] {
        let page = get(&rig, "/ui", cookie).await;
        assert!(page.status == 200 && page.body.contains("name=\"token\""), "{cookie}: {}", page.body);
        assert!(!page.body.contains("page.js") && !page.body.contains("id=\"volumes\""), "{}", page.body);
        let data = get(&rig, "/ui/data", cookie).await;
        assert!(data.status == 401 && !data.body.contains("vol"), "{cookie}: {}", data.body);
    }
    assert!(get(&rig, "/ui", good).await.body.contains("id=\"volumes\""));
    for cookie in ["", good] {
        for path in ["/ui", "/ui/page.js", "/ui/page.css", "/ui/data"] {
            let reply = get(&rig, path, cookie).await;
            let policy = reply.head("content-security-policy");
            assert!(policy.starts_with("default-src 'none'; script-src 'self'; style-src 'self';"), "{path}: {policy}");
            assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"), "{path}: {policy}");
            assert_eq!((reply.head("x-content-type-options"), reply.head("cache-control")), ("nosniff", "no-store"));
        }
    }
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn a_login_is_a_cookie_that_opens_the_page_and_nothing_else() {
    let rig = cluster().await;
    let login = log_in(&rig, "10.0.0.1:1", TOKEN).await;
    assert_eq!((login.status, login.head("location")), (303, "/ui"));
    let given = login.head("set-cookie");
    assert!(given.ends_with("; Path=/ui; Max-Age=43200; HttpOnly; SameSite=Lax; Secure"), "{given}");
    assert!(!given.contains(TOKEN), "{given}");
    let plain = Request::post("/ui/login").header("origin", "http://10.0.0.1:7000");
    let plain = ask(&rig, plain, format!("token={TOKEN}")).await;
    assert!(plain.head("set-cookie").ends_with("; SameSite=Lax"), "browsers drop a secure one there");

    let bearer = Request::get("/v1/cluster").header("authorization", format!("Bearer {}", login.cookie()));
    assert_eq!(ask(&rig, bearer, String::new()).await.status, 401);
    let elsewhere = get(&rig, "/v1/cluster", login.cookie()).await;
    assert_eq!(elsewhere.status, 401);
    let out = ask(&rig, Request::post("/ui/logout"), String::new()).await;
    assert!(out.cookie().is_empty() && out.head("set-cookie").contains("Max-Age=0"));

    // It ends with the access token that was shown for it.
    rig.until("the masters make access tokens", |r| r.view(ClusterState::level) == LEVEL).await;
    let reader = access_token(&rig, AccessRole::Metrics, 100).await;
    assert_eq!(log_in(&rig, "10.0.0.1:1", &reader).await.status, 401);
    let (short, taken) =
        (access_token(&rig, AccessRole::Operator, 5).await, access_token(&rig, AccessRole::Admin, 100).await);
    let [short, revoked] = [log_in(&rig, "10.0.0.1:1", &short).await, log_in(&rig, "10.0.0.1:1", &taken).await];
    for one in [&short, &revoked] {
        assert_eq!(get(&rig, "/ui/data", one.cookie()).await.status, 200);
    }
    rig.ok(MasterCall::RevokeToken(access_words(taken.as_bytes()).unwrap().id)).await;
    assert_eq!(get(&rig, "/ui/data", revoked.cookie()).await.status, 401);
    later(Duration::from_secs(6)).await;
    assert_eq!(get(&rig, "/ui/data", short.cookie()).await.status, 401);
    assert_eq!(get(&rig, "/ui/data", login.cookie()).await.status, 200);
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn an_address_with_many_wrong_logins_has_to_wait() {
    let rig = cluster().await;
    let mut refused = Vec::new();
    for n in 0..30 {
        refused.push(log_in(&rig, "10.0.0.1:1", &format!("guess-of-a-token-{n}")).await.status);
    }
    assert_eq!((refused[0], refused[29]), (401, 429));
    let waits = log_in(&rig, "10.0.0.1:2", TOKEN).await;
    assert!(waits.status == 429 && waits.body.contains("Try again in a minute"), "{}", waits.body);
    assert_eq!(log_in(&rig, "10.0.0.2:1", TOKEN).await.status, 303, "others are not held up");
    later(Duration::from_secs(61)).await;
    assert_eq!(log_in(&rig, "10.0.0.1:3", TOKEN).await.status, 303);
}

#[tokio::test(start_paused = true)]
async fn the_page_says_what_status_says_and_names_stay_texts() {
    let rig = cluster().await;
    let request = SessionRequest { client: ODD.into(), ..session_request("vol", 999) };
    let MasterReply::Session(waiting) = rig.ok(MasterCall::OpenSession(request)).await else { panic!("no session") };
    for mount in 0..MOUNTS_SHOWN as u128 + 10 {
        rig.session("vol", 1000 + mount).await;
    }
    let fault =
        |key: &str, text: &str| Fault { key: key.into(), subject: ODD.into(), text: text.into(), for_ms: 0, job: None };
    let faults = vec![fault("other", "it is slow"), fault("waits", "operations wait (3)")];
    rig.ok(MasterCall::RenewSession(waiting.session, waiting.token, faults)).await;
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.faults = vec![fault("disk", "its disk is sick")]);
    later(Duration::from_secs(2)).await; // until its next heartbeat

    let cookie = log_in(&rig, "10.0.0.1:1", TOKEN).await.cookie().to_owned();
    let reply = get(&rig, "/ui/data", &cookie).await;
    assert_eq!(reply.head("content-type"), "application/json");
    let data: Value = serde_json::from_str(&reply.body).unwrap();
    let MasterReply::Info(info) = rig.ok(MasterCall::Info).await else { panic!("no info") };
    assert_eq!((data["summary"].as_str(), &data["condition"]), (Some(&*info.verdict().sentence), &"waiting".into()));
    let problems: Vec<&str> = data["problems"].as_array().unwrap().iter().map(|p| p.as_str().unwrap()).collect();
    assert_eq!(problems, info.problem_lines());
    assert!(problems.iter().any(|p| p.contains("its disk is sick")), "{problems:?}");
    assert_eq!(data["volumes"][0]["redundancy"].as_str(), Some(&*info.volumes[0].redundancy));

    let (mounts, all) = (data["mounts"].as_array().unwrap(), data["all"]["mounts"].as_u64().unwrap());
    assert_eq!((mounts.len(), all), (MOUNTS_SHOWN, MOUNTS_SHOWN as u64 + 11));
    let first = &mounts[0];
    assert_eq!((&first["client"], &first["volume"]), (&ODD.into(), &"vol".into()));
    assert_eq!(first["faults"][0]["text"], "operations wait (3)", "what applications wait for comes first: {first}");
    assert_eq!((&first["faults"][0]["subject"], &mounts[1]["faults"]), (&ODD.into(), &Value::Array(vec![])));
}

#[tokio::test(start_paused = true)]
async fn the_last_hour_is_bounded_and_begins_with_the_leading_master() {
    let rig = cluster().await;
    let overview = async || match rig.ok(MasterCall::Overview).await {
        MasterReply::Overview(overview) => overview,
        other => panic!("{other:?}"),
    };
    later(Duration::from_secs(100)).await;
    let young = overview().await;
    assert!((3..=4).contains(&young.history.len()) && young.before.len() == 1, "{young:?}");
    later(Duration::from_secs(4000)).await;
    let old = overview().await;
    assert_eq!(old.history.len(), 120);
    assert!(old.history[0].ago_ms <= 3_700_000 && old.history[119].ago_ms <= 31_000, "{:?}", old.history);
    assert!((3_200_000..3_700_000).contains(&old.before_ms), "{}", old.before_ms);

    let next = Leadership { ready: true, leader: Some("a".into()), term: 2, stopped: None, waiting: None };
    rig.log.set_leadership(next);
    assert_eq!(Overview { jobs: Vec::new(), ..overview().await }, Overview::default());
}

#[test]
fn each_master_shows_the_page_after_one_login() {
    let (dir, peers) = (tempfile::tempdir().unwrap(), free_ports(3));
    let _masters: Vec<Master> = (0..3).map(|i| Master::start(&peers, i, dir.path())).collect();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        assert_eq!(http(&peers[0], "GET", "/v1/volumes", Some(service::TOKEN), "").await.0, 200, "one leads now");
        let form = format!("token={}", service::TOKEN);
        let login = exchange(&peers[0], "POST", "/ui/login", "Origin: http://x\r\n", &form).await;
        let cookie = login.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        let cookie = format!("Cookie: {}\r\n", cookie.unwrap_or_else(|| panic!("{login}")));
        for addr in &peers {
            let data = exchange(addr, "GET", "/ui/data", &cookie, "").await;
            assert!(data.starts_with("HTTP/1.1 200 ") && data.contains("\"history\":["), "{addr}: {data}");
        }
    });
}
