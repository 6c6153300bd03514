//! Masters come and go under applications that notice nothing: one becomes three, each of these loses its disk and is
//! replaced, three become five and three again, and the first one is not among them. Two of these get other addresses.
//! Real processes.

use crate::heal::{Load, SOON, measured, under_load};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::{Child, Shape, dir::free_ports};
use serde_json::Value;
use std::{collections::BTreeSet, fs, path::PathBuf};

const SHAPE: Shape = Shape { masters: 1, metanodes: 3 };
const ENV: &[(&str, &str)] = &[("FUSEFS_LEVEL_AFTER_MS", "1000")];
const MASTERS: usize = 5;

/// All masters that ever run. The first one is that of the stack.
struct Masters {
    addrs: Vec<String>,
    dirs: Vec<PathBuf>,
    children: Vec<Child>,
}

impl Masters {
    fn new(stack: &mut Stack) -> Result<Masters> {
        let mut addrs = stack.dir.master_addrs();
        addrs.extend(free_ports(MASTERS - 1)?.iter().map(|port| format!("127.0.0.1:{port}")));
        let new = (1..MASTERS).map(|n| stack.tmp().join(format!("master-{n}")));
        let dirs = [stack.dir.master_dir(0)].into_iter().chain(new).collect();
        Ok(Masters { addrs, dirs, children: stack.servers.masters.drain(..).collect() })
    }

    fn child(&self, stack: &Stack, n: usize, peers: &str, join: bool) -> Result<Child> {
        let (addr, dir) = (&self.addrs[n], self.dirs[n].display().to_string());
        let token = stack.dir.token_file().display().to_string();
        let mut args = vec!["master", "--exit-with-parent", "--listen", addr, "--data-dir", &dir];
        args.extend(["--token-file", &token, "--peers", peers]);
        args.extend(join.then_some("--join"));
        let args = args.into_iter().map(str::to_owned).collect();
        let log = stack.dir.root().join("log").join(format!("master-{n}.log"));
        let mut child = Child::new(&format!("master-{n}"), stack.program(), args, Some(addr), &log)?;
        let keys = [("AWS_ACCESS_KEY_ID", &stack.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &stack.s3.secret_key)];
        for (name, value) in ENV.iter().copied().chain(keys.map(|(name, value)| (name, value.as_str()))) {
            child = child.env(name, value);
        }
        Ok(child)
    }

    /// Starts master `n` with an empty disk, ready to join the masters at `peers`.
    fn start_new(&mut self, stack: &Stack, n: usize, peers: &str) -> Result<()> {
        let mut child = self.child(stack, n, peers, true)?;
        child.start()?;
        child.wait_http("/healthz")?;
        if n < self.children.len() {
            self.children[n] = child
        } else {
            self.children.push(child)
        }
        Ok(())
    }

    fn list(&self, numbers: &[usize]) -> String {
        numbers.iter().map(|n| self.addrs[*n].as_str()).collect::<Vec<_>>().join(",")
    }
}

/// Runs `fusefs ARGS` against these masters.
fn ask(stack: &Stack, masters: &str, args: &[&str]) -> Result<String> {
    stack.fusefs(&[args, &["--master", masters]].concat())
}

/// Ids of the masters, when these addresses are all of them, each votes, and nothing is wrong.
fn settled(stack: &Stack, masters: &str) -> Result<BTreeSet<String>> {
    let (mut ids, wanted) = (BTreeSet::new(), masters.split(',').collect::<BTreeSet<&str>>());
    eventually(SOON, || {
        ask(stack, masters, &["status"])?; // it fails while there are problems
        let all: Vec<Value> = serde_json::from_str(&ask(stack, masters, &["master", "list", "--json"])?)?;
        let found: BTreeSet<&str> = all.iter().filter_map(|m| m["addr"].as_str()).collect();
        ensure!(found == wanted && all.iter().all(|m| m["votes"] == true), "{all:?}");
        ids = all.iter().filter_map(|m| m["id"].as_str()).map(str::to_owned).collect();
        Ok(true)
    })?;
    Ok(ids)
}

fn grow(stack: &Stack, load: &Load, m: &mut Masters) -> Result<()> {
    let (first, three) = (m.addrs[0].clone(), m.list(&[0, 1, 2]));
    m.start_new(stack, 1, &first)?;
    m.start_new(stack, 2, &first)?;
    let refused = ask(stack, &first, &["master", "add", &m.addrs[1]]).unwrap_err().to_string();
    ensure!(refused.contains("would begin a second cluster"), "{refused}");
    measured(load, "the master gets other --peers", || {
        ensure!(m.children[0].stop().is_some_and(|ended| ended.success()), "{}", m.children[0].log_tail());
        m.children[0] = m.child(stack, 0, &three, false)?;
        m.children[0].start()?;
        m.children[0].wait_http("/readyz")
    })?;
    measured(load, "one master becomes three", || {
        ask(stack, &first, &["master", "add", &m.addrs[1]])?;
        ask(stack, &first, &["master", "add", &m.addrs[2]])?;
        settled(stack, &three).map(drop)
    })
}

fn replace_each(stack: &Stack, load: &Load, m: &mut Masters) -> Result<()> {
    let three = m.list(&[0, 1, 2]);
    for n in 0..3 {
        let before = settled(stack, &three)?;
        measured(load, &format!("master {n} loses its disk"), || {
            ensure!(m.children[n].kill(), "it was not running");
            fs::remove_dir_all(&m.dirs[n])?;
            m.start_new(stack, n, &three)?;
            ask(stack, &three, &["master", "replace", &m.addrs[n]])?;
            let after = settled(stack, &three)?;
            ensure!(before.intersection(&after).count() == 2, "not one was replaced: {before:?} {after:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Removes master `n`, which must end, and must not come back.
fn remove(stack: &Stack, m: &mut Masters, n: usize, left: &str) -> Result<()> {
    ask(stack, left, &["master", "remove", &m.addrs[n]])?;
    for again in [false, true] {
        if again {
            fs::remove_file(m.children[n].log())?; // it has the sentence already
            m.children[n] = m.child(stack, n, left, false)?;
            m.children[n].start()?;
        }
        let child = &mut m.children[n];
        eventually(SOON, || Ok(child.exited().is_some())).with_context(|| format!("{} goes on", child.name()))?;
        ensure!(child.log_tail().contains("was removed from its cluster"), "{}", child.log_tail());
    }
    let again = ask(stack, left, &["master", "remove", &m.addrs[n]])?;
    ensure!(again.contains("it is removed already"), "{again}");
    Ok(())
}

/// Starts master `n` again with its disk, at another address. The others are not told of it.
fn relocate(stack: &Stack, m: &mut Masters, n: usize, all: [usize; 3]) -> Result<()> {
    let before = settled(stack, &m.list(&all))?;
    // While it still has its port, so that it gets another one.
    m.addrs[n] = format!("127.0.0.1:{}", free_ports(1)?[0]);
    ensure!(m.children[n].stop().is_some_and(|ended| ended.success()), "{}", m.children[n].log_tail());
    m.children[n] = m.child(stack, n, &m.list(&all), false)?;
    m.children[n].start()?;
    m.children[n].wait_http("/readyz")?;
    let after = settled(stack, &m.list(&all))?;
    ensure!(before == after, "they are other masters now: {before:?} {after:?}");
    // What masters have only learned from messages about each other is gone with their next start.
    let other = &m.dirs[all[2]];
    eventually(SOON, || sh(other, "grep", &["-rqaF", &m.addrs[n], "raft/log"]).map(|_| true))
        .context("the new address is not in the log of the others")
}

fn phases(stack: &mut Stack, load: &Load) -> Result<Vec<String>> {
    let mut m = Masters::new(stack)?;
    grow(stack, load, &mut m)?;
    replace_each(stack, load, &mut m)?;
    let (three, five, left) = (m.list(&[0, 1, 2]), m.list(&[0, 1, 2, 3, 4]), m.list(&[2, 3, 4]));
    measured(load, "three masters become five", || {
        for n in [3, 4] {
            m.start_new(stack, n, &three)?;
            ask(stack, &three, &["master", "add", &m.addrs[n]])?;
        }
        settled(stack, &five).map(drop)
    })?;
    measured(load, "five masters become three", || {
        remove(stack, &mut m, 0, &left)?;
        remove(stack, &mut m, 1, &left)?;
        settled(stack, &left).map(drop)
    })?;
    // While the second one is away, the majority needs the first one at its new address.
    measured(load, "two masters change addresses", || {
        [2, 3].into_iter().try_for_each(|n| relocate(stack, &mut m, n, [2, 3, 4]))
    })?;
    let left = m.list(&[2, 3, 4]);
    // Each was started with the address of the first master alone, which is none any more.
    measured(load, "metanodes are restarted", || {
        for n in 0..SHAPE.metanodes {
            let metanode = &mut stack.servers.metanodes[n];
            ensure!(metanode.stop().is_some_and(|ended| ended.success()), "{}", metanode.log_tail());
            metanode.start()?;
            metanode.wait_http("/readyz")?;
            // It has caught up before the next one stops.
            eventually(SOON, || ask(stack, &left, &["status"]).map(|_| true))?;
        }
        settled(stack, &left).map(drop)
    })?;
    // They live as long as the stack.
    stack.servers.masters = m.children;
    Ok(vec!["--master".into(), left])
}

/// Checks: PROTOCOL 73.
#[test]
#[ignore = "full: changes the masters several times under load"]
fn masters_are_added_replaced_and_removed_and_applications_notice_nothing() -> Result<()> {
    let stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "work"])?;
    under_load(stack, phases)
}

#[test]
#[ignore = "full: waits for the replacement of a master"]
fn the_only_master_may_be_switched_off_as_soon_as_it_is_replaced() -> Result<()> {
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "work", "--capacity", "100MiB"])?;
    stack.mount("work", &[])?;
    let mut m = Masters::new(&mut stack)?;
    let (old, new) = (m.list(&[0]), m.list(&[1]));
    m.start_new(&stack, 1, &old)?;
    let said = ask(&stack, &old, &["master", "replace", &old, &new])?;
    m.children[0].kill();
    ensure!(said.contains("was paused or cut off"), "{said}");
    settled(&stack, &new)?;
    // Only a mount that renews its lease at the new master learns of this.
    ask(&stack, &new, &["volume", "expand", "work", "1GiB"])?;
    eventually(SOON, || Ok(sh(stack.at(0), "df", &["-k", "--output=size", "."])?.contains(" 1048576\n")))
}

#[test]
fn status_reports_an_interrupted_replacement_of_the_only_master() -> Result<()> {
    let mut stack = Stack::start(SHAPE)?;
    let mut m = Masters::new(&mut stack)?;
    let (old, new) = (m.list(&[0]), m.list(&[1]));
    m.start_new(&stack, 1, &old)?;
    let mut replace = std::process::Command::new(stack.program());
    let mut replace = replace.args(["master", "replace", &old, &new]).envs(stack.env()).spawn()?;
    let is_reported = eventually(SOON, || {
        let status = stack.fusefs_raw(&["status"])?;
        let text = String::from_utf8(status.stdout)?;
        Ok(status.status.code() == Some(2) && text.contains("is unfinished") && text.contains("one of 2 masters"))
    });
    replace.kill()?;
    replace.wait()?;
    is_reported?;
    ask(&stack, &format!("{old},{new}"), &["master", "replace", &old, &new])?;
    settled(&stack, &new).map(drop)
}
