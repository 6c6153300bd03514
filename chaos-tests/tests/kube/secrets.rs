//! Secrets that change while applications work: an operator gives the chart other values, and starts nothing again.

use super::suite::{PATIENCE, Run};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    App, AppJob, NodePart, Release, Use,
    apps::{claim, of_step},
    cluster::until,
    deploy::s3_admin,
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

const STEP: &str = "secrets";
/// The next cluster token.
const TOKEN: &str = "another-long-token-for-tests-only";
/// How the token of a ServiceAccount begins, which node plugins have in place of the cluster's.
const OF_SERVICE_ACCOUNT: &str = "eyJ";
/// Users of the S3 server that take turns.
const USERS: [&str; 2] = ["first-user", "second-user"];
/// Size of the blocks that only the object store can take.
const BLOCK_MIB: u64 = 4;
/// Node plugins look at their mounts each 10 s, and hand them new tokens and authorities.
const HANDED: Duration = Duration::from_secs(25);

/// The cluster token, the keys of the store and, with TLS, the authority: each is another one in the end.
pub fn run<'a>(run: &mut Run<'a>, release: &mut Release<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    run.fault("new secrets through helm upgrade", &[a, b], |r| r.tidy(STEP, |r| change(r, release, &b.node)))
}

fn change(r: &mut Run<'_>, release: &mut Release<'_>, node: &str) -> Result<String> {
    let c = r.cluster;
    c.apply_json(&of_step(claim(STEP, "fusefs", "ReadWriteOnce", "1Gi"), STEP))?;
    let volume = Use { claim: STEP.into(), ..Use::default() };
    let job = AppJob { task: "blocks", amounts: &[("MIB", BLOCK_MIB)], step: STEP, ..AppJob::default() };
    let blocks = App::with(c, STEP, node, &volume, &job)?;
    blocks.works(PATIENCE)?;
    let (mark, began) = (blocks.mark()?, Instant::now());

    // All have to trust the next authority before it signs anything.
    let authorities = release.replace_authority()?;
    keys(r, release, USERS[0])?;
    shown(r, release, "token/token", Some(TOKEN))?;
    shown(r, release, "token/ca.crt", authorities.as_deref())?;
    known(release)?;
    if release.speaks_tls() {
        std::thread::sleep(HANDED);
    }
    let certificate = release.renew_certificate()?;
    keys(r, release, USERS[1])?;
    shown(r, release, "token/tls.crt", certificate.as_deref())?;
    s3_admin(c, &["delete-user", "--access", USERS[0]])?;

    // The next client shows and checks everything anew.
    let worker = [NodePart::Client];
    let killed = r.agent.kill(node, &worker)?;
    r.agent.back(node, &worker, &killed, PATIENCE)?;
    blocks.progress(&mark, 10, PATIENCE).with_context(|| blocks.trouble(&mark))?;
    let said = blocks.since(&mark)?;
    ensure!(said.errors.is_empty(), "{:?}", said.errors);
    let tls = if release.speaks_tls() { ", authority and certificate" } else { "" };
    Ok(format!(
        "cluster token, keys of the store twice{tls} within {:.0} s; a pod with blocks of {BLOCK_MIB} MiB waited \
         {:.1} s at most",
        began.elapsed().as_secs_f64(),
        said.longest.0.as_secs_f64()
    ))
}

/// Gives the release the keys of a new user of the S3 server, with whatever else was changed.
fn keys(r: &Run<'_>, release: &mut Release<'_>, user: &str) -> Result<()> {
    let secret = format!("secret-of-{user}");
    let _ = s3_admin(r.cluster, &["delete-user", "--access", user]); // of a run before this one
    s3_admin(r.cluster, &["create-user", "--access", user, "--secret", &secret, "--role", "admin"])?;
    release.upgrade_with_helm(|values| {
        values["token"]["value"] = json!(TOKEN);
        values["stores"][0]["accessKey"] = json!(user);
        values["stores"][0]["secretKey"] = json!(secret);
    })?;
    shown(r, release, "credentials/main/access_key", Some(user))
}

/// Waits until all processes that have such a file have this text in it. None = the release has no such file.
fn shown(r: &Run<'_>, release: &Release<'_>, file: &str, text: Option<&str>) -> Result<()> {
    let Some(text) = text else { return Ok(()) };
    // In one line. Clients have none of these files, and processes of other names.
    let script = format!(
        "for p in /proc/[0-9]*; do
            f=$p/root/etc/fusefs/{file}
            {{ read -r c <$p/comm && [ \"$c\" = fusefs ] && [ -e $f ] && echo \"$(tr -d '\\n' <$f)\"; }} 2>/dev/null
        done; true"
    );
    let wanted = BTreeSet::from([text.replace('\n', "")]);
    let mut found = BTreeSet::new();
    let took = until(&format!("{file} in all processes"), PATIENCE * 2, || {
        let lines = r.agent.everywhere(&script)?;
        found = lines.lines().filter_map(|l| Some(l.split_once(": ")?.1.to_owned())).collect();
        found.retain(|text| !text.starts_with(OF_SERVICE_ACCOUNT));
        if found != wanted {
            release.hand_out()?;
        }
        Ok(found == wanted)
    });
    took.map(drop).with_context(|| format!("{} different texts", found.len()))
}

/// Waits until no server says of another one that it does not know the newest token.
fn known(release: &Release<'_>) -> Result<()> {
    let look = || Ok(!release.ask(&["status"])?.to_string().contains("newest cluster token"));
    until("the newest cluster token everywhere", PATIENCE, look).map(drop)
}
