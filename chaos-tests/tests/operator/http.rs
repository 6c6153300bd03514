//! The HTTP API as `curl` sees it.

use super::*;
use fusefs_chaos_tests::{replay::mounted::http_get, shell::sh, stack::METRICS_TOKEN};
use serde_json::Value;

/// `request` is a method, a path and perhaps a body.
fn curl(stack: &Stack, addr: &str, request: &str, status: u16) -> Result<Value> {
    let words: Vec<&str> = request.splitn(3, ' ').chain([""]).collect();
    let bearer = format!("Authorization: Bearer {}", fs::read_to_string(stack.dir.token_file())?.trim());
    let url = format!("http://{addr}{}", words[1]);
    let args = ["-s", "--noproxy", "*", "-w", "%{http_code}", "-H", &bearer, "-X", words[0], "-d", words[2], &url];
    let text = sh(stack.tmp(), "curl", &args)?;
    let body = text.strip_suffix(&status.to_string()).with_context(|| format!("{request}: {text}"))?;
    Ok(serde_json::from_str(body).unwrap_or_default())
}

#[test]
fn unknown_routes_give_404_and_known_ones_take_effect() -> Result<()> {
    let stack = Stack::start(ONE)?;
    let servers = [stack.dir.master_addrs(), stack.dir.metanode_addrs()].concat();
    run(&stack, "volume create home --partitions 1")?;
    fs::write(stack.tmp().join("metrics-token"), format!("\u{feff}{METRICS_TOKEN}\r\n"))?;
    for addr in &servers {
        for request in ["POST /v1/volumes/home/snapshots", "DELETE /v1/volumes/home/", "GET /v2"] {
            ensure!(curl(&stack, addr, request, 404)?["error"] == "NotFound");
        }
        http_get(addr, "/metrics")?;
    }
    let ask = |request: &str, status| curl(&stack, &servers[0], request, status);
    ask(r#"POST /v1/tokens {"name": "jane", "role": "boss", "life_s": 60}"#, 400)?;
    let made = ask(r#"POST /v1/tokens {"name": "jane", "role": "operator", "life_s": 600}"#, 200)?;
    let file = stack.tmp().join("jane");
    fs::write(&file, made["secret"].as_str().context("no secret")?)?;
    let as_jane = format!("volume list --token-file {}", file.display());
    run(&stack, &as_jane)?;
    ask(&format!("DELETE /v1/tokens/{}", made["token"].as_str().context("no ID")?), 204)?;
    fails_with(&stack, &as_jane, "revoked")?;
    ensure!(ask("GET /v1/tokens", 200)? == json(&stack, "token list")?);

    for list in ["backups", "snapshots"] {
        ask(&format!("GET /v1/{list}?volume=home"), 200)?;
        ask(&format!("GET /v1/{list}?volume=hmoe"), 404)?;
    }
    run(&stack, "volume create small --partitions 1 --capacity 1GiB --inodes 1000")?;
    ensure!(ask(r#"POST /v1/volumes/small/expand {"capacity": 2000000000}"#, 200)?["inodes"] == 1000);
    ensure!(ask(r#"POST /v1/volumes/small/expand {"capacity": 2000000000, "inodes": 0}"#, 200)?["inodes"] == 0);
    ask("POST /v1/volumes/home/replicas", 400)?;
    ask("POST /v1/volumes/home/trash {}", 400)?;
    ask(r#"POST /v1/volumes/home/evict-after {"seconds": 3}"#, 400)?;
    ask(r#"POST /v1/volumes/home/trash {"seconds": 18000}"#, 204)?;
    ask(r#"POST /v1/volumes/home/evict-after {"seconds": 45}"#, 204)?;
    ask(r#"POST /v1/volumes/home/partitions {"partitions": 2}"#, 204)?;
    ["5 h", "after 45 s"].iter().try_for_each(|set| soon_says(&stack, "volume show home", set))?;
    eventually(SOON, || Ok(ask("GET /v1/volumes/home/partitions", 200)?[1].is_object()))?;

    let endpoint = stack.s3.endpoint.replace("127.0.0.1", "localhost");
    let moved = ask(&format!(r#"POST /v1/stores/main/address {{"endpoint": "{endpoint}"}}"#), 200)?;
    ensure!(moved["endpoint"] == endpoint && ask("DELETE /v1/stores/main/keys", 200)?["name"] == "main");
    ensure!(ask("POST /v1/stores/main/keys {}", 200)?.to_string().contains("signed URLs"));
    let role = r#"POST /v1/stores/main/keys {"role": "arn:aws:iam::1:role/mounts"}"#;
    ensure!(ask(role, 400)?.to_string().contains("no keys for single volumes"));
    Ok(())
}
