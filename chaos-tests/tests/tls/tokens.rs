//! TLS without certificate files, with servers that are not on loopback.

use super::{EACH, SOON, VOLUME, addresses, ask_in_plain_text, curl, restart};
use crate::{backup::run, rotation::Load};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    capture::Capture,
    replay::{mounted::http_get, nemesis::pause},
    secrets::replace,
    stack::{METRICS_TOKEN, REMOTE, Stack, eventually, last_release, program},
};
use fusefs_local_cluster::{Child, Shape, send_signal};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{fs, path::Path, time::Duration};

const ONE: Shape = Shape { masters: 1, metanodes: 1 };
const THREE: Shape = Shape { masters: EACH, metanodes: EACH };
const INSECURE: &str = "FUSEFS_INSECURE";

fn refusal(stack: &Stack, line: &str) -> Result<String> {
    Ok(format!("{:#}", run(stack, line).err().with_context(|| format!("`{line}` succeeds"))?))
}

fn refuse_plain_text(stack: &Stack) -> Result<bool> {
    let replies = addresses(&stack.dir)?.into_iter().map(|server| ask_in_plain_text(&server.to_string()));
    Ok(replies.collect::<Result<Vec<_>>>()?.iter().all(|reply| reply.contains("426")))
}

/// For their next start.
fn set_variable(stack: &mut Stack, name: &str, value: &str) {
    for servers in [&mut stack.servers.masters, &mut stack.servers.metanodes] {
        *servers = std::mem::take(servers).into_iter().map(|server| server.env(name, value)).collect();
    }
}

/// Checks: SEMANTICS authentication.
#[test]
fn a_new_cluster_refuses_plain_text_and_needs_only_a_token_on_its_clients() -> Result<()> {
    let mut stack = Stack::start_remote(&program()?, ONE, &[])?;
    run(&stack, &format!("volume create {VOLUME}"))?;
    let file = stack.tmp().join("volume.token");
    replace(&file, &run(&stack, &format!("token create farm --role volume --volume {VOLUME}"))?)?;
    let token = file.display().to_string();
    stack.mount(VOLUME, &["--token-file", &token])?;
    ensure!(run(&stack, &format!("tls ca --token-file {token}"))? == run(&stack, "tls ca")?);
    stack.servers.kill_all();
    stack.servers.start()?;
    fs::write(stack.at(0).join("file"), "written")?;
    ensure!(refuse_plain_text(&stack)? && !stack.status()?.contains("plain text"), "{}", stack.status()?);

    // A restarted client goes on with its session's secret.
    fs::remove_file(&file)?;
    send_signal(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
    let write = format!("echo again >{0}/later && sync {0}/later", stack.at(0).display());
    fusefs_chaos_tests::shell::sh(stack.tmp(), "timeout", &["-s", "KILL", "60", "sh", "-c", &write])?;

    replace(&file, "the-token-of-another-cluster-which-is-as-long")?;
    let said = refusal(&stack, &format!("volume list --token-file {token}"))?;
    ensure!(said.contains("so it was not sent: use the token file of this cluster"), "{said}");
    Ok(())
}

/// Whoever can impersonate a server could also pretend to be an old one. Checks: PROTOCOL 110.
#[test]
fn no_token_goes_to_a_server_without_tls_on_another_machine_unless_that_is_allowed() -> Result<()> {
    let mut stack = Stack::start_remote(&last_release()?, ONE, &[(INSECURE, "true")])?;
    let (master, file) = (addresses(&stack.dir)?[0], stack.tmp().join("admin.token"));
    let mut token = String::new();
    eventually(SOON, || run(&stack, "token create jane --role admin").map(|made| token = made).map(|()| true))?;
    replace(&file, &token)?;
    stack.set_program(&program()?);
    let line = format!("volume list --token-file {}", file.display());
    // Requests have it in their head in hex, and in their body as it is.
    let overhear = |line: &str| {
        let capture = Capture::start(&[master], stack.tmp())?;
        let ended = run(&stack, line).map_err(|error| format!("{error:#}"));
        anyhow::Ok((ended, capture.end()?.heard(master, token.trim().as_bytes())))
    };
    let (ended, is_heard) = overhear(&line)?;
    ensure!(!is_heard && ended.as_ref().is_err_and(|said| said.contains("speaks no TLS")), "{is_heard} {ended:?}");
    let (ended, is_heard) = overhear(&format!("{line} --insecure"))?;
    ensure!(is_heard && ended.is_ok(), "{is_heard} {ended:?}");
    Ok(())
}

/// Checks: SEMANTICS rotation.
#[test]
#[ignore = "full: restarts each server twice"]
fn a_sleeping_mount_and_a_scraper_outlast_two_rotations_with_restarts() -> Result<()> {
    let mut stack = Stack::start_remote(&program()?, THREE, &[("FUSEFS_LOG", "info")])?;
    run(&stack, &format!("volume create {VOLUME}"))?;
    let own = stack.tmp().join("own.token");
    replace(&own, &run(&stack, &format!("token create laptop --role volume --volume {VOLUME}"))?)?;
    stack.mount(VOLUME, &[])?;
    stack.mount(VOLUME, &[])?;
    // It stays awake, and its token file is never replaced.
    stack.mount(VOLUME, &["--token-file", &own.display().to_string()])?;
    let scrape = |stack: &Stack| {
        addresses(&stack.dir)?.into_iter().try_for_each(|server| curl(stack, true, server, "/metrics", METRICS_TOKEN))
    };
    scrape(&stack)?;
    let sleeper = Pid::from_raw(stack.clients[1].serving()?.client.context("no client")? as i32);
    let supervisor = stack.clients[1].child.pid().context("no supervisor")?;
    let both = [Pid::from_raw(supervisor as i32), sleeper];
    both.iter().try_for_each(|pid| send_signal(*pid, Signal::SIGSTOP))?;
    let busy = stack.at(0).to_owned();
    Load::under(&busy, |load| {
        for round in ["first", "second"] {
            let before = fs::read_to_string(stack.dir.token_file())?;
            let next = format!("{round}-{}\n", "x".repeat(40));
            replace(&stack.dir.token_file(), &format!("{next}{}\n", before.lines().next().unwrap_or_default()))?;
            let learnt =
                |server: &mut Child| fs::read_to_string(server.log()).map(|log| log.matches("new token file").count());
            let count = if round == "first" { 1 } else { 2 };
            stack.servers.all().try_for_each(|server| eventually(SOON, || Ok(learnt(server)? >= count)))?;
            restart(&mut stack, load)?;
            scrape(&stack).context(round)?;
            fs::write(stack.at(2).join(round), round)?;
        }
        Ok(())
    })?;
    both.iter().try_for_each(|pid| send_signal(*pid, Signal::SIGCONT))?;
    ensure!(fs::read(stack.at(1).join("second"))? == b"second");
    Ok(fs::write(stack.at(1).join("awake"), "again")?)
}

/// Upgrades the servers of a cluster in plain text, and takes `--insecure` from them, as the chart does.
fn upgrade_servers(stack: &mut Stack, load: &Load, new: &Path) -> Result<()> {
    set_variable(stack, INSECURE, "false");
    set_variable(stack, "FUSEFS_LEVEL_AFTER_MS", "1000");
    // In the manual's order, and with its check.
    for n in (0..2 * EACH).rev() {
        let server = stack.servers.all().nth(n).context("no such server")?;
        server.stop();
        server.set_program(new);
        server.start()?;
        server.wait_http("/readyz")?;
        load.goes_on()?;
        pause(Duration::from_secs(2)); // for its notices
        eventually(SOON, || run(stack, "status").map(|_| true))?;
    }
    stack.set_program(new);
    Ok(())
}

/// Checks: PROTOCOL 110; SEMANTICS earlier-releases.
#[test]
#[ignore = "full: restarts each server"]
fn a_cluster_of_the_last_release_in_plain_text_gets_to_tls_alone_under_load() -> Result<()> {
    let (mut stack, new) = (Stack::start_remote(&last_release()?, THREE, &[(INSECURE, "true")])?, program()?);
    run(&stack, &format!("volume create {VOLUME}"))?;
    stack.mount(VOLUME, &[])?;
    let (busy, metanode) = (stack.at(0).to_owned(), stack.dir.metanode_addrs().remove(0));
    Load::under(&busy, |load| {
        upgrade_servers(&mut stack, load, &new)?;
        http_get(&metanode, "/metrics")?;
        let names =
            |text: &str| ["a mount", "a scraper"].iter().all(|kind| text.contains(&format!("{REMOTE}, by {kind}")));
        eventually(SOON, || Ok(names(&stack.status()?))).with_context(|| stack.status().unwrap_or_default())?;
        eventually(SOON, || Ok(names(&refusal(&stack, "tls require")?)))?;
        stack.fusefs(&["upgrade", &busy.display().to_string(), "--binary", &new.display().to_string()])?;
        // A caller that stays connected is cut off too.
        let mut lingering = std::net::TcpStream::connect(&metanode)?;
        let token = fs::read_to_string(stack.dir.token_file())?;
        std::io::Write::write_all(
            &mut lingering,
            format!("GET /x HTTP/1.1\r\nauthorization: Bearer {token}\r\n\r\n").as_bytes(),
        )?;
        run(&stack, "tls require --force")?;
        ensure!(refuse_plain_text(&stack)? && !stack.status()?.contains("plain text"), "{}", stack.status()?);
        lingering.set_read_timeout(Some(SOON))?;
        std::io::read_to_string(lingering).context("a connection in plain text stays")?;
        load.goes_on()
    })?;
    stack.servers.kill_all();
    // Without the masters, too.
    stack.servers.metanodes[0].start()?;
    eventually(SOON, || Ok(ask_in_plain_text(&metanode)?.contains("426")))
}

/// Checks: PROTOCOL 110.
#[test]
fn plain_text_ends_by_itself_when_every_server_has_counted_a_week() -> Result<()> {
    let mut stack = Stack::start_remote(&program()?, ONE, &[(INSECURE, "true"), ("FUSEFS_LEVEL_AFTER_MS", "200")])?;
    eventually(SOON, || Ok(refusal(&stack, "tls require")?.matches("because it has --insecure").count() == 2))?;
    set_variable(&mut stack, INSECURE, "false");
    let mut has_counted = |dir: &dyn Fn(&Stack) -> std::path::PathBuf| {
        stack.servers.kill_all();
        fs::write(dir(&stack).join("plain-text"), "quiet 604800\n")?;
        stack.servers.start()?;
        eventually(SOON, || {
            Ok(run(&stack, "status")?.contains("until nobody has used it") || refuse_plain_text(&stack)?)
        })?;
        refuse_plain_text(&stack)
    };
    ensure!(!has_counted(&|stack| stack.dir.master_dir(0))?, "the metanode has not agreed");
    has_counted(&|stack| stack.dir.metanode_dir(0))?;
    eventually(SOON, || refuse_plain_text(&stack))
}
