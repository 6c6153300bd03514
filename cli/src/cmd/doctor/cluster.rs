//! The cluster: what `fusefs status` knows of it, and how its servers look from this machine.

use super::{
    CHECK_MAX, clock,
    finding::Finding,
    more,
    servers::{self, KnownServer, MASTER, METANODE},
};
use crate::{
    args::ClusterArgs,
    cluster::{ClusterClient, open_secrets, proof, token_source},
    cmd::store,
    show,
};
use anyhow::Result;
use bytes::Bytes;
use fusefs_meta_client::FEATURE_LEVEL;
use fusefs_types::{
    Cause, FsError,
    auth::{CredentialSource, access_words, describe},
    cluster::{ClusterInfo, MasterRefusal, NodeStatus, StoreRecord},
    problems::CREDENTIAL,
    problems::{Problem, Reporter},
};
use std::path::Path;
use tokio::time::timeout;

const CLUSTER: &str = "cluster";
const TOKEN: &str = "token";
const VERSIONS: &str = "versions";
const STORE: &str = "store";
/// Problems of the cluster that are shown; `fusefs status` has all.
const PROBLEMS_MAX: usize = 32;

/// Faults by their keys: whether applications wait because of them, and what to do. Most texts of faults say more.
const FAULTS: &[(&[&str], bool, &str)] = &[
    (&["edge", "edge-metanode", "masters"], false, "requests are relayed; check the firewall and routes there"),
    (&["clock"], false, "enable time synchronisation (NTP) there"),
    (&["silent"], false, "restart that machine or its mount, or end the session"),
    (&["store"], true, "check the object store; to see which requests fail: fusefs store probe NAME"),
    (&["data-lost"], true, "fusefs fsck VOLUME; get the files back from a second bucket"),
    (&["source"], true, "check the bucket that was imported; `fusefs source add` corrects its address"),
    (&["source-lost"], true, "fusefs fsck VOLUME names the files; `fusefs import` refreshes them"),
    (&["token", "node-token"], true, "give all servers the same token file, and restart those with another one"),
    (&["tls-files"], false, "fusefs tls renew; then give that server ca.crt, tls.crt and tls.key, all three"),
    (&["token-late", "token-file"], false, "put the new token file there before the token changes again"),
    (&["waits"], true, "applications resume automatically when the named component is back"),
    (&["not-returned"], true, "restart the client that has the session, or end it: fusefs session end ID"),
];

/// Everything about the cluster that is named.
pub async fn checks(args: &ClusterArgs) -> Vec<Finding> {
    if args.master.is_empty() {
        let remedy = "give --master HOST, or save it: fusefs context add NAME --master HOST";
        return vec![Finding::warn(CLUSTER, "", "no cluster is named; only this machine was checked", remedy)];
    }
    let (finding, cluster, info) = enter(args).await;
    let mut found = vec![of_plugin(args.token_file.as_deref()).unwrap_or(finding)];
    for text in open_secrets(args.token_file.as_deref(), None) {
        let (detail, remedy) = text.split_once("; ").unwrap_or((text.as_str(), "close the file to others"));
        found.push(Finding::warn(TOKEN, "", detail, remedy));
    }
    let servers = servers_of(&args.master, info.as_ref().ok());
    let masters: Vec<String> = servers.iter().filter(|s| s.check == MASTER).map(|s| s.addr.clone()).collect();
    let stores = async { if info.is_ok() { ask_for_stores(&cluster).await } else { Vec::new() } };
    let (servers, clock, stores) = tokio::join!(servers::look(&servers), clock::check(&masters), stores);
    found.extend(servers.into_iter().chain(clock));
    if let Ok(info) = &info {
        found.push(versions(&info.nodes));
        found.extend(stores);
        found.extend(problems(info));
        for notice in info.faults.iter().filter(|f| f.fault.key == CREDENTIAL).take(PROBLEMS_MAX) {
            let text = format!("{} {}", notice.who, notice.fault.text);
            let check = if notice.reporter() == Reporter::Store { STORE } else { TOKEN };
            found.push(Finding::warn(check, "", text, "replace the file's contents; nothing needs a restart"));
        }
    }
    found
}

/// What the masters say of the cluster.
type Told = Result<ClusterInfo, MasterRefusal>;

async fn ask(masters: &[String], credential: Bytes) -> (ClusterClient, Told) {
    let cluster = ClusterClient::at(masters.to_vec(), credential);
    let info = cluster.info_within(CHECK_MAX).await;
    (cluster, info)
}

/// Shows the tokens of the file as other senders do: the newest, and the one before to masters that refuse it.
async fn enter(args: &ClusterArgs) -> (Finding, ClusterClient, Told) {
    let source = token_source(args.token_file.as_deref());
    let newest = source.as_ref().map(CredentialSource::present).unwrap_or_default();
    let (cluster, info) = ask(&args.master, newest.clone()).await;
    let refused = matches!(&info, Err(refusal) if refusal.error == FsError::Unauthenticated);
    if let Some(before) = source.as_ref().ok().filter(|_| refused).and_then(|source| source.instead_of(&newest)) {
        let (cluster, info) = ask(&args.master, before.clone()).await;
        if info.is_ok() {
            return (late(&newest, &before), cluster, info);
        }
    }
    (entrance(&source.map(|_| newest), &info), cluster, info)
}

/// The masters have yet to read the newest token.
fn late(newest: &[u8], before: &[u8]) -> Finding {
    let text = format!("the masters do not know {} yet; {} is accepted", describe(newest), describe(before));
    Finding::warn(TOKEN, "", text, "give them the new token file before the token changes again")
}

/// In the pod of a node plugin the file may have the token of its ServiceAccount, which opens nothing to commands.
fn of_plugin(file: Option<&Path>) -> Option<Finding> {
    file.and_then(proof)?;
    let text = "this is the node plugin's own token, which shows commands nothing of the cluster";
    Some(Finding::warn(TOKEN, "", text, "run this command in the pod of a master, too"))
}

/// Whether the cluster lets this command in.
fn entrance(own: &Result<Bytes>, info: &Told) -> Finding {
    match (own, info) {
        (Err(e), _) => {
            Finding::fail(TOKEN, "", format!("{e:#}"), "give the file with the cluster's token: --token-file")
        }
        (Ok(own), Ok(_)) if own.is_empty() => Finding::ok(TOKEN, "", "there is none, and the cluster wants none"),
        (Ok(own), Ok(_)) => Finding::ok(TOKEN, "", format!("{} is accepted", describe(own))),
        (Ok(_), Err(refusal)) if refusal.cause.is_some_and(Cause::is_tls) => {
            let remedy = match refusal.cause == Some(Cause::ExpiredCertificate) {
                true => "fusefs tls renew; then give the servers tls.crt and tls.key",
                false => "compare ca.crt beside the token file with a master's",
            };
            Finding::fail(TOKEN, "", refusal.message.as_str(), remedy)
        }
        (Ok(own), Err(refusal)) if refusal.error == FsError::Unauthenticated && access_words(own).is_some() => {
            Finding::fail(TOKEN, "", refusal.message.as_str(), "ask an admin for another: fusefs token create")
        }
        (Ok(_), Err(refusal)) if refusal.error == FsError::Unauthenticated => {
            let remedy = "copy the token file of a master; equal digits mean the same token";
            Finding::fail(TOKEN, "", refusal.message.as_str(), remedy)
        }
        (Ok(_), Err(refusal)) => {
            Finding::fail(CLUSTER, "", refusal.message.as_str(), "start the masters, or correct --master")
        }
    }
}

/// The servers that the masters name. Masters that the command line names are looked at in any case.
fn servers_of(typed: &[String], info: Option<&ClusterInfo>) -> Vec<KnownServer> {
    let mut all = Vec::new();
    for (addr, leads, lives) in info.into_iter().flat_map(|i| &i.masters) {
        all.push(KnownServer { check: MASTER, addr: addr.clone(), leads: *leads, lives: Some(*lives) });
    }
    for addr in typed {
        if all.iter().all(|known| known.addr != *addr) {
            all.push(KnownServer { check: MASTER, addr: addr.clone(), leads: false, lives: None });
        }
    }
    for node in info.into_iter().flat_map(|i| &i.nodes) {
        let (addr, lives) = (node.record.addr.clone(), Some(node.alive));
        all.push(KnownServer { check: METANODE, addr, leads: false, lives });
    }
    all
}

/// Compares the features that the metanodes know with those of this program.
fn versions(nodes: &[NodeStatus]) -> Finding {
    let own = format!("this program is {}, feature level {FEATURE_LEVEL}", env!("CARGO_PKG_VERSION"));
    let others = nodes.iter().map(|n| &n.record).filter(|n| n.feature_level != FEATURE_LEVEL);
    let others: Vec<String> = others.map(|n| format!("{} has {}", n.addr, n.feature_level)).collect();
    match others.len() {
        0 => Finding::ok(VERSIONS, "", format!("{own}, as all metanodes")),
        _ => {
            let remedy = "upgrade the older ones: first all metanodes, then masters, then mounts and commands";
            Finding::warn(VERSIONS, "", format!("{own}; {}", others.join(", ")), remedy)
        }
    }
}

async fn ask_for_stores(cluster: &ClusterClient) -> Vec<Finding> {
    let why = match timeout(CHECK_MAX, store::list(cluster)).await {
        Ok(Ok(all)) => return all.iter().map(judge_store).collect(),
        Ok(Err(e)) => format!("{e:#}"),
        Err(_) => format!("the masters did not list them within {} s", CHECK_MAX.as_secs()),
    };
    vec![Finding::fail(STORE, "", why, "see: fusefs status")]
}

/// By the last probe of the masters. Requests that fail now are among the cluster's problems.
fn judge_store(store: &StoreRecord) -> Finding {
    let failed = store.probe.iter().filter(|c| c.required && !c.ok);
    let failed: Vec<String> = failed.map(|c| format!("{}: {}", c.name, c.detail)).collect();
    let name = store.name.as_str();
    match failed.len() {
        0 => Finding::ok(STORE, name, format!("passed the last probe; {}", show::place(store))),
        _ => {
            let remedy = format!("correct bucket, keys or endpoint, then: fusefs store probe {name}");
            Finding::fail(STORE, name, format!("failed the last probe: {}", failed.join("; ")), remedy)
        }
    }
}

/// What `fusefs status` calls problems.
fn problems(info: &ClusterInfo) -> Vec<Finding> {
    if info.problems.is_empty() {
        return vec![Finding::ok(CLUSTER, "", "every partition has a leader and all its replicas")];
    }
    let shown = info.problems.iter().take(PROBLEMS_MAX).map(|Problem { key, text: line, .. }| {
        let known = FAULTS.iter().find(|(keys, ..)| keys.contains(&key.as_str()));
        match known {
            Some((_, false, remedy)) => Finding::warn(CLUSTER, "", line, *remedy),
            Some((_, true, remedy)) => Finding::fail(CLUSTER, "", line, *remedy),
            None => Finding::fail(CLUSTER, "", line, "`fusefs status` shows it beside the rest of the cluster"),
        }
    });
    shown.chain(more("problems", info.problems.len(), PROBLEMS_MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::doctor::finding::text;
    use fusefs_types::{
        ClusterId,
        cluster::{Fault, NodeFault, ProbeCheck, StoreKind},
    };

    fn info(faults: &[(&str, &str)], problems: &[&str]) -> ClusterInfo {
        let fault = |(key, text): &(&str, &str)| Fault {
            key: (*key).into(),
            subject: String::new(),
            text: (*text).into(),
            for_ms: 8_000,
            job: None,
        };
        let faults: Vec<NodeFault> =
            faults.iter().map(|f| NodeFault { who: "client a".into(), fault: fault(f) }).collect();
        let lines = faults.iter().map(|f| Problem { key: f.fault.key.clone(), ..f.fault.line(&f.who).into() });
        ClusterInfo {
            cluster: ClusterId(9),
            masters: vec![("a:1".into(), true, true), ("b:1".into(), false, false)],
            nodes: Vec::new(),
            volumes: Vec::new(),
            problems: problems.iter().map(|p| (*p).to_owned().into()).chain(lines).collect(),
            faults,
            removals: Vec::new(),
            moves: Vec::new(),
        }
    }

    #[test]
    fn problems_of_the_cluster_fail_unless_nothing_waits_for_them() {
        assert!(text(&problems(&info(&[], &[]))).starts_with("ok "));
        let said =
            text(&problems(&info(&[("edge", "cannot reach b"), ("store", "no answer")], &["partition 3: no leader"])));
        for line in [
            "FAIL  cluster  partition 3: no leader\n",
            "warn  cluster  client a: cannot reach b (for 8 s)\n      requests are relayed",
            "FAIL  cluster  client a: no answer (for 8 s)\n      check the object store",
        ] {
            assert!(said.contains(line), "{said}");
        }
        let many = problems(&info(&[], &["x"; PROBLEMS_MAX + 5]));
        assert_eq!(many.len(), PROBLEMS_MAX + 1);
        assert!(text(&many).contains("5 more"), "what is left out is said");
    }

    #[test]
    fn masters_that_are_typed_are_looked_at_beside_those_of_the_cluster() {
        let typed = ["b:1".to_owned(), "c:1".to_owned()];
        let addrs = |info| servers_of(&typed, info).into_iter().map(|s| (s.addr, s.lives)).collect::<Vec<_>>();
        assert_eq!(addrs(None), [("b:1".to_owned(), None), ("c:1".to_owned(), None)]);
        let known = [("a:1".to_owned(), Some(true)), ("b:1".to_owned(), Some(false)), ("c:1".to_owned(), None)];
        assert_eq!(addrs(Some(&info(&[], &[]))), known);
    }

    #[test]
    fn a_token_is_named_and_never_shown() {
        let token = Ok(Bytes::from_static(b"0123456789abcdef"));
        let said = text(&[entrance(&token, &Ok(info(&[], &[])))]);
        assert!(said.starts_with("ok  token  cluster token ") && !said.contains("0123456789"), "{said}");
        let refusal = |error| Err(MasterRefusal { error, message: "why".into(), leader: None, cause: None });
        assert!(text(&[entrance(&token, &refusal(FsError::Unauthenticated))]).starts_with("FAIL  token  why\n"));
        assert!(text(&[entrance(&token, &refusal(FsError::Unavailable))]).starts_with("FAIL  cluster  why\n"));
        let said = text(&[late(b"fedcba9876543210", b"0123456789abcdef")]);
        assert!(said.starts_with("warn  token  the masters do not know ") && !said.contains("0123456789"), "{said}");
        let unreadable = Err(anyhow::anyhow!("no such file"));
        assert!(text(&[entrance(&unreadable, &Ok(info(&[], &[])))]).starts_with("FAIL  token  no such file\n"));
    }

    #[test]
    fn the_token_of_a_node_plugin_is_no_fault() {
        let file = std::env::temp_dir().join(format!("fusefs-plugin-{}", std::process::id()));
        std::fs::write(&file, "eyJhbGciOiJ.eyJhdWQi.c2ln").unwrap();
        let said = of_plugin(Some(&file)).map(|finding| text(&[finding]));
        std::fs::remove_file(file).unwrap();
        assert!(said.is_some_and(|said| said.starts_with("warn  token  this is the node plugin's own")));
        assert!(of_plugin(None).is_none());
    }

    #[test]
    fn a_store_fails_only_for_a_check_that_it_needs() {
        let check =
            |required, ok| ProbeCheck { name: "write".into(), ok, required, detail: "denied".into(), fault: None };
        let store = |probe| StoreRecord {
            id: fusefs_types::StoreId(1),
            name: "main".into(),
            kind: StoreKind::Dir,
            endpoint: "/data".into(),
            region: String::new(),
            bucket: String::new(),
            prefix: String::new(),
            path_style: true,
            credential: String::new(),
            probe,
        };
        let said = |probe| text(&[judge_store(&store(probe))]);
        assert_eq!(
            said(vec![check(false, false), check(true, true)]),
            "ok  store main  passed the last probe; /data\n"
        );
        assert!(said(vec![check(true, false)]).starts_with("FAIL  store main  failed the last probe: write: denied\n"));
    }
}
