//! Token files that have expired, were revoked or deleted, or lack the CA.

use super::*;
use fusefs_chaos_tests::{capture::Capture, secrets::replace, shell::sh};
use fusefs_local_cluster::ClusterDir;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

fn survives_a_kill(stack: &Stack, name: &str) -> Result<()> {
    let before = stack.clients[0].client()?;
    kill(Pid::from_raw(before as i32), Signal::SIGKILL)?;
    let write = format!("head -c 1000000 /dev/zero >{}/{name}", stack.at(0).display());
    sh(stack.tmp(), "timeout", &["-s", "KILL", "60", "sh", "-c", &write]).context("the mount hangs")?;
    ensure!(fs::read(stack.at(1).join(name))?.len() == 1_000_000 && stack.clients[0].client()? != before);
    Ok(())
}

/// Checks: SEMANTICS rotation.
#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn a_mount_outlives_its_token_and_says_so() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create home")?;
    let file = stack.tmp().join("home.token");
    let renew = |stack: &Stack, life: &str| {
        let made = json(stack, &format!("token create farm --role volume --volume home --expires {life}"))?;
        replace(&file, made["secret"].as_str().context("no secret")?)?;
        Ok::<_, anyhow::Error>(made["token"].as_str().context("no ID")?.to_owned())
    };
    let id = renew(&stack, "13d")?;
    stack.mount_supervised("home", &["--no-protect", "--token-file", &file.display().to_string()], &[])?;
    stack.mount("home", &[])?;
    stack.clients[0].serving()?;
    let upgrade = format!("upgrade {}", stack.at(0).display());
    for command in ["status", "doctor"] {
        soon_says(&stack, command, "token farm expires in 12 days")?;
        soon_says(&stack, command, "its access token expires in 12 days")?;
    }
    // The session keeps its token when the file gets one that the masters refuse.
    let [revoked, expired] = ["90d", "1s"]
        .map(|life| json(&stack, &format!("token create bad --role volume --volume home --expires {life}")));
    let (revoked, expired) = (revoked?, expired?);
    run(&stack, &format!("token revoke {}", revoked["token"].as_str().context("no ID")?))?;
    for (cause, made) in [("was revoked", revoked), ("expired", expired)] {
        replace(&file, made["secret"].as_str().context("no secret")?)?;
        soon_says(&stack, "status", &format!("needs a new token file: this access token {cause}"))?;
        let before = stack.clients[0].client()?;
        fails_with(&stack, &upgrade, &format!("home.token: this access token {cause}"))?;
        ensure!(stack.clients[0].client()? == before, "the upgrade has touched the mount");
        survives_a_kill(&stack, &cause.replace(' ', "-"))?;
    }
    fs::remove_file(&file)?;
    survives_a_kill(&stack, "deleted")?;
    renew(&stack, "90d")?;
    run(&stack, &upgrade)?;
    run(&stack, &format!("token revoke {id}"))?;
    eventually(SOON, || Ok(!run(&stack, "status")?.contains("token")))
}

/// Checks: SEMANTICS rotation.
#[test]
fn a_client_needs_no_ca_file_for_servers_with_certificate_files() -> Result<()> {
    let encrypt = |dir: &ClusterDir| Ok(fusefs_wire::init(dir.root())?);
    let stack = Stack::start_prepared(ONE, &[], encrypt, |s3| Ok(s3.to_owned()))?;
    let advice = run(&stack, "volume create home")?;
    let (token, file) = (run(&stack, "token create jane --role admin")?, stack.tmp().join("jane.token"));
    replace(&file, &token)?;
    let master = stack.dir.master_addrs()[0].parse()?;
    let capture = Capture::start(&[master], stack.tmp())?;
    for flag in ["", " --insecure"] {
        run(&stack, &format!("volume show home --token-file {}{flag}", file.display()))?;
    }
    let captured = capture.end()?;
    ensure!(captured.heard(master, b"426 Upgrade"), "the capture misses the attempts");
    ensure!(!captured.heard(master, token.trim().as_bytes()), "the token was sent in plain text");

    let flags = advice.split_once(" DIRECTORY ").context("no advice")?.1;
    sh(stack.tmp(), "sh", &["-c", &format!("{} volume show home {flags}", stack.program().display())]).map(drop)
}

#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn a_mount_is_not_upgraded_with_the_ca_of_another_cluster() -> Result<()> {
    let mut stack = Stack::start_prepared(ONE, &[], |dir| Ok(fusefs_wire::init(dir.root())?), |s3| Ok(s3.to_owned()))?;
    run(&stack, "volume create home")?;
    sh(stack.tmp(), "sh", &["-ec", "mkdir own; cp -p cluster/ca.crt own"])?;
    let (own, token) = (stack.tmp().join("own"), stack.tmp().join("own/token").display().to_string());
    fs::copy(stack.dir.token_file(), &token)?;
    stack.mount_supervised("home", &["--no-protect", "--token-file", &token], &[])?;
    let before = stack.clients[0].serving()?.client;
    fs::remove_file(own.join("ca.crt"))?;
    fusefs_wire::init(&own)?;
    fails_with(&stack, &format!("upgrade {}", stack.at(0).display()), "not valid under ca.crt")?;
    ensure!(stack.clients[0].processes().client == before);
    Ok(())
}

#[test]
fn a_token_file_below_the_mount_point_is_refused() -> Result<()> {
    let stack = Stack::start(ONE)?;
    run(&stack, "volume create home")?;
    sh(stack.tmp(), "sh", &["-ec", "mkdir -p home/jane; cp -p cluster/token home/jane"])?;
    let mount = format!(
        "{} mount home home --token-file home/jane/token --master {}",
        stack.program().display(),
        stack.env()[0].1
    );
    let said = sh(stack.tmp(), "sh", &["-c", &format!("timeout -s KILL 60 {mount} >log 2>&1; echo $?; cat log")])?;
    ensure!(said.starts_with("64") && said.contains("lies below the mount point"), "{said}");
    Ok(())
}
