//! Mounts of ordinary users, as such a user makes them: no root, no account tool, nothing left on the machine. The test
//! itself needs root, because it makes the users.

#![cfg(target_os = "linux")]

#[path = "users/dev.rs"]
mod dev;
#[path = "users/privacy.rs"]
mod privacy;

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    stack::{Stack, eventually},
    users::{Running, User, UserMachine, guards_supervisor},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Gid, Pid, Uid, chown},
};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    time::Duration,
};

const ONE: Shape = Shape { masters: 1, metanodes: 1 };
const SOON: Duration = Duration::from_secs(20);

/// Starts `fusefs dev` and waits until it serves.
fn dev(machine: &UserMachine, user: &User<'_>, args: &[&str]) -> Result<Running> {
    let mut dev = user.start(machine.program()?, &[&["dev", "m"], args].concat(), &[])?;
    dev.wait_for("Ctrl-C unmounts")?;
    Ok(dev)
}

fn stop(dev: Running) -> Result<String> {
    dev.signal(Signal::SIGINT)?;
    let (status, said) = dev.end()?;
    ensure!(status.success(), "{status}: {said}");
    Ok(said)
}

/// Checks: SEMANTICS permissions.
#[test]
fn whoever_runs_dev_works_in_it() -> Result<()> {
    let machine = UserMachine::new(&["ann"])?;
    let (ann, program) = (machine.user(0), machine.program()?.display().to_string());
    for (data, args) in [("a", &[][..]), ("b", &["--processes"])] {
        let args = [&["--data-dir", data], args].concat();
        let first = dev(&machine, &ann, &args)?;
        ensure!(!first.said().contains("note:"), "{}", first.said());
        let root = ann.sh("stat -c '%u:%g %a %Y' m && echo hello >m/f && mkdir m/d && cp /etc/passwd m/d")?;
        let (owner, born) = root.trim().rsplit_once(' ').context("three words")?;
        ensure!(owner == format!("{0}:{0} 755", ann.uid), "{root}");
        ensure!(born.parse::<u64>()? > 1_600_000_000, "the root says it is of {born}");
        // In another terminal, without a variable: `fusefs dev` is the current context while it runs.
        ensure!(ann.sh(&format!("{program} volume list"))?.contains("dev"));
        stop(first)?;
        ensure!(ann.sh_fails(&format!("{program} volume list"))?.contains("which cluster?"));
        let second = dev(&machine, &ann, &args)?;
        ann.sh("grep -qx hello m/f && cmp /etc/passwd m/d/passwd")?;
        // Volumes of earlier versions belong to root.
        let admin = second.said().lines().find_map(|l| l.split_once("export ")).map(|(_, env)| env.to_owned());
        let admin = format!("export {}; {program}", admin.context("how to administrate it")?);
        for volume in ["old", "older"] {
            ann.sh(&format!("{admin} volume create {volume}"))?;
        }
        if args.len() == 2 {
            root_is_changed_by_its_remedy(&ann, &admin)?;
        }
        stop(second)?;
        let old = dev(&machine, &ann, &[&args[..], &["--volume", "older"]].concat())?;
        ensure!(old.said().contains("belongs to you now"), "{}", old.said());
        ann.sh("echo hello >m/f")?;
        stop(old)?;
    }
    machine.is_clean()
}

/// A mount by a user who cannot write says so and names a command that helps. The command must help.
fn root_is_changed_by_its_remedy(ann: &User<'_>, admin: &str) -> Result<()> {
    let said = ann.sh(&format!("mkdir n && {admin} mount old n --background --journal-mib 16"))?;
    let (uid, note) = (ann.uid, said.lines().find(|l| l.starts_with("note: ")).context(said.clone())?);
    let remedy = format!("volume chown old {uid}:{uid}");
    ensure!(note.contains(&remedy) && note.contains("belongs to 0:0 and has mode 0755"), "{note}");
    ensure!(ann.sh_fails("touch n/f")?.contains("Permission denied"));
    ann.sh(&format!("{admin} {remedy}"))?;
    eventually(SOON, || Ok(ann.try_sh("touch n/f")?.status.success()))?;
    ann.sh(&format!("{admin} umount n")).map(drop)
}

/// A cluster that belongs to root, with a volume, and users who have the cluster's token.
struct Shared {
    machine: UserMachine,
    stack: Stack,
    program: PathBuf,
}

impl Shared {
    fn start(names: &[&str], volume: &[&str]) -> Result<Shared> {
        let machine = UserMachine::new(names)?;
        let stack = Stack::start(ONE)?;
        let owner = machine.user(0).uid.to_string();
        stack.fusefs(&[&["volume", "create", "team", "--owner", &owner], volume].concat())?;
        for i in 0..names.len() {
            let user = machine.user(i);
            let token = user.home.join("token");
            fs::copy(stack.dir.token_file(), &token)?;
            fs::set_permissions(&token, Permissions::from_mode(0o600))?;
            chown(&token, Some(Uid::from_raw(user.uid)), Some(Gid::from_raw(user.uid)))?;
        }
        let program = machine.program()?;
        Ok(Shared { machine, stack, program })
    }
    /// `fusefs` with the cluster's address, for a user's shell.
    fn fusefs(&self) -> String {
        let master = self.stack.dir.master_addrs().join(",");
        format!("FUSEFS_MASTER={master} FUSEFS_TOKEN_FILE=$HOME/token {}", self.program.display())
    }
    fn mount(&self, volume: &str, point: &str, options: &str) -> String {
        format!("mkdir -p {point} && {} mount {volume} {point} --background --journal-mib 16 {options}", self.fusefs())
    }
}

/// Checks: SEMANTICS client-kills.
#[test]
fn two_users_have_a_mount_each_and_permissions_between_them() -> Result<()> {
    let world = Shared::start(&["ann", "bob"], &["--mode", "1777"])?;
    let (ann, bob, machine) = (world.machine.user(0), world.machine.user(1), &world.machine);
    let shown = world.stack.fusefs(&["volume", "show", "team"])?;
    ensure!(shown.contains(&format!("{0}:{0}, mode 1777", ann.uid)), "{shown}");
    for user in [&ann, &bob] {
        ensure!(!user.sh(&world.mount("team", "m", ""))?.contains("note:"));
    }
    ann.sh("cd m && echo open >open && chmod 644 open && echo secret >secret && chmod 600 secret")?;
    let rights = |at: &str| -> Result<()> {
        eventually(SOON, || Ok(bob.try_sh(&format!("test -e {at}/secret"))?.status.success()))?;
        ensure!(bob.sh(&format!("cat {at}/open"))? == "open\n");
        for refused in ["cat {}/secret", "echo x >>{}/open", "rm -f {}/open", "chmod 666 {}/open"] {
            let said = bob.sh_fails(&refused.replace("{}", at))?;
            ensure!(said.contains("denied") || said.contains("not permitted"), "{refused}: {said}");
        }
        bob.sh(&format!("echo mine >{at}/bob && test $(stat -c %u {at}/bob) = {} && rm {at}/bob", bob.uid)).map(drop)
    };
    rights("m")?;
    // Another user's mount is closed, unless its owner and root open it.
    let (foreign, other) = (ann.home.join("m").display().to_string(), ann.home.join("m2").display().to_string());
    ensure!(bob.sh_fails(&format!("ls {foreign}"))?.contains("denied"));
    let said = ann.sh_fails(&world.mount("team", "m2", "--allow-other"))?;
    ensure!(said.contains("echo user_allow_other >>/etc/fuse.conf"), "{said}");
    machine.root("echo user_allow_other >>/etc/fuse.conf")?;
    ann.sh(&world.mount("team", "m2", "--allow-other"))?;
    rights(&other)?;
    what_is_missing_is_said_with_its_remedy(&world, &bob)?;
    ann.sh(&format!("{0} umount m && {0} umount m2", world.fusefs()))?;
    bob.sh(&format!("{} umount m", world.fusefs()))?;
    machine.is_clean()
}

#[test]
fn a_user_mounts_one_volume_with_its_token_and_may_do_nothing_else() -> Result<()> {
    let world = Shared::start(&["ann"], &[])?;
    let ann = world.machine.user(0);
    world.stack.fusefs(&["volume", "create", "other", "--owner", &ann.uid.to_string()])?;
    let token = world.stack.fusefs(&["token", "create", "ann", "--role", "volume", "--volume", "team"])?;
    fs::write(ann.home.join("token"), token)?;
    ann.sh(&world.mount("team", "m", ""))?;
    ann.sh("seq 100000 >numbers && cp numbers m/ && sync m/numbers && cmp numbers m/numbers")?;
    ann.sh_fails(&world.mount("other", "o", ""))?;
    ann.sh_fails(&format!("{} volume create more", world.fusefs()))?;
    ann.sh(&format!("{} umount m", world.fusefs()))?;
    world.machine.is_clean()
}

fn what_is_missing_is_said_with_its_remedy(world: &Shared, bob: &User<'_>) -> Result<()> {
    let machine = &world.machine;
    let fails = |script: String, helps: &str| -> Result<()> {
        let said = bob.sh_fails(&script)?;
        ensure!(said.contains(helps), "{script}: {said}");
        Ok(())
    };
    let roots = machine.tmp().join("roots");
    fs::create_dir_all(roots.join("closed/point"))?;
    fs::set_permissions(roots.join("closed"), Permissions::from_mode(0o700))?;
    let at = |dir: &str| format!("{} mount team {}/{dir}", world.fusefs(), roots.display());
    fails(at(""), &format!("chown {}", bob.uid))?;
    fails(at("closed/point"), "closed to this user")?;
    let (path, fusefs) = ("PATH=/nowhere", world.fusefs());
    fails(format!("mkdir -p p; {path} {fusefs} mount team p"), "apt install fuse3")?;
    machine.root("chmod 600 /dev/fuse")?;
    fails(world.mount("team", "p", ""), "chmod 666 /dev/fuse")?;
    machine.root("chmod 666 /dev/fuse")?;
    fails(format!("{fusefs} dev p --data-dir {}/x", roots.display()), "data directory")?;
    // A directory as the store of a volume that belongs to root.
    let store = roots.join("store").display().to_string();
    fs::create_dir(&store)?;
    world.stack.fusefs(&["store", "add", "local", &store])?;
    world.stack.fusefs(&["volume", "create", "local", "--store", "local", "--owner", &bob.uid.to_string()])?;
    fails(world.mount("local", "p", ""), "need an S3 store")?;
    let said = bob.sh(&format!("chmod 644 token && {fusefs} volume list; chmod 600 token"))?;
    ensure!(said.contains("warning: ") && said.contains("chmod o= "), "{said}");
    Ok(())
}

/// What an application does while everything around it dies: a file held open, copies, a repository.
const JOB: &str = "set -e; exec 3<>m/held; mkdir src; cp -r /etc/init.d src; seq 20000 >src/numbers; i=0
    while [ ! -e stop ]; do
        i=$((i+1)); echo $i >&3; cp -a src m/copy; diff -r src m/copy; rm -r m/copy
        [ \"$(tail -n 1 m/held)\" = $i ]
        [ -d m/repo ] || git init -q m/repo
        cp -r src m/repo/$i; git -C m/repo add -A
        git -C m/repo -c user.name=a -c user.email=a@b commit -qm $i; git -C m/repo fsck --strict
    done; echo $i rounds without an error";

/// Checks: SEMANTICS client-kills.
#[test]
fn a_users_mount_survives_kills_an_upgrade_and_the_logout() -> Result<()> {
    let world = Shared::start(&["ann"], &[])?;
    let ann = world.machine.user(0);
    ann.sh(&world.mount("team", "m", ""))?;
    let job = ann.start("sh", &["-c", JOB], &[])?;
    let kill_each = || -> Result<()> {
        for part in ["client", "keeper", "supervisor"] {
            let pid = || match part {
                "supervisor" => ann.process("fusefs mount ").or_else(|| ann.process("fusefs adopt ")),
                part => ann.process(&format!("fusefs {part} ")),
            };
            eventually(SOON, || Ok(pid().is_some())).with_context(|| format!("no {part}"))?;
            let victim = pid().context("gone again")?;
            kill(Pid::from_raw(victim as i32), Signal::SIGKILL)?;
            eventually(SOON, || Ok(pid().is_some_and(|p| p != victim))).with_context(|| format!("no new {part}"))?;
            eventually(SOON, || Ok(ann.process("fusefs keeper ").is_some_and(guards_supervisor)))?;
        }
        Ok(())
    };
    kill_each()?;
    // The user's last login session ends.
    fs::remove_dir_all(ann.runtime())?;
    kill_each()?;
    ann.sh(&format!("{0} upgrade m --binary {1}", world.fusefs(), world.program.display()))?;
    kill_each()?;
    ann.sh("touch stop")?;
    let (status, said) = job.end()?;
    ensure!(status.success() && said.contains("rounds without an error"), "{status}: {said}");
    println!("{}", said.trim());
    ann.sh(&format!("cat m/held && {} umount m", world.fusefs()))?;
    ensure!(ann.sh("ls .local/state/fusefs/run")?.is_empty(), "sockets are left");
    world.machine.is_clean()
}

/// A small run of the suite `kill_replay`, whose processes all belong to an ordinary user.
/// Checks: SEMANTICS client-kills.
#[test]
#[ignore = "full: repeats the kills of kill_replay as a user"]
fn kills_are_pauses_for_ordinary_users() -> Result<()> {
    const TEST: &str = "a_hundred_kills_are_pauses_when_the_kernel_resends";
    const KILLS: &str = "15";
    let machine = UserMachine::new(&["ann"])?;
    let deps = std::env::current_exe()?.parent().context("a directory")?.to_owned();
    let suites = fs::read_dir(&deps)?.flatten().filter(|e| {
        let name = e.file_name().to_string_lossy().into_owned();
        name.starts_with("kill_replay-") && !name.contains('.')
    });
    let newest = suites.max_by_key(|e| e.metadata().and_then(|m| m.modified()).ok());
    let suite = newest.context("kill_replay is not built; run this test through scripts/test")?;
    let (ann, bin) = (machine.user(0), machine.tmp().join("bin"));
    let (server, program) = (machine.tmp().join("versitygw"), machine.program()?);
    let home = ann.home.display().to_string();
    let env = [
        ("FUSEFS_REPLAY_KILLS", KILLS),
        ("FUSEFS_TEST_DIR", &home),
        ("FUSEFS_BIN", program.to_str().context("path")?),
        ("FUSEFS_VERSITYGW", server.to_str().context("path")?),
    ];
    let out = ann.command(bin.join("deps").join(suite.file_name()), &[TEST], &env).output()?;
    let said = fusefs_chaos_tests::users::text(&out);
    ensure!(out.status.success() && said.contains("1 passed"), "{said}");
    println!("{said}");
    machine.is_clean()
}
