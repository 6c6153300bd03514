//! Programs on two mounts that map one file. Apart from SQLite, they are imitated by their locks and stores.

use super::{SOON, two_mounts};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Lines, Write},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

/// Executes each line of its input, and prints the value of `out` or the error.
const INTERPRETER: &str = r#"
import errno, fcntl, mmap, os, sqlite3, sys
from fcntl import LOCK_EX as EX, LOCK_NB as NB, LOCK_SH as SH, LOCK_UN as UN, flock, lockf

def mapped(name):
    global f, m
    f = os.open(name, os.O_RDWR)
    m = mmap.mmap(f, 0)

def close():
    m.close()
    os.close(f)

def probe_lmdb():
    global f
    f = os.open("lock.mdb", os.O_RDWR | os.O_CREAT)
    lockf(f, EX | NB, 1)

def join_lmdb():
    global m
    lockf(f, SH, 1)
    m = mmap.mmap(f, 0)

def open_lmdb():
    global m
    try:
        probe_lmdb()
    except BlockingIOError:
        try:
            return join_lmdb()
        except OSError:
            os.close(f)
            raise
    os.ftruncate(f, 8192)
    m = mmap.mmap(f, 0)
    m[:4] = b"lmdb"
    lockf(f, SH, 1)

for line in sys.stdin:
    out = "ok"
    try:
        exec(line)
    except OSError as error:
        out = errno.errorcode[error.errno]
    except sqlite3.Error as error:
        out = error
    print(out, flush=True)
"#;

/// A Python process in a mount. It is killed when it is dropped.
struct Program(Child, Lines<BufReader<ChildStdout>>);

impl Program {
    fn start(dir: &Path) -> Result<Program> {
        let mut python = Command::new("python3");
        python.args(["-I", "-c", INTERPRETER]).current_dir(dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = python.spawn()?;
        let output = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Program(child, output))
    }

    fn begin(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.0.stdin.as_mut().context("no input")?, "{line}")?)
    }

    fn outcome(&mut self) -> Result<String> {
        Ok(self.1.next().context("the program has ended")??)
    }

    fn gives(&mut self, line: &str, expected: &str) -> Result<()> {
        self.begin(line)?;
        let outcome = self.outcome()?;
        ensure!(outcome == expected, "`{line}` gave {outcome}, not {expected}");
        Ok(())
    }

    fn run(&mut self, line: &str) -> Result<()> {
        self.gives(line, "ok")
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait()); // it may have ended
    }
}

/// Two mounts with a program in each, and an empty file `data` of 10,000 bytes.
fn two_programs() -> Result<(Stack, Program, Program)> {
    let (stack, a, b) = two_mounts()?;
    File::create(a.join("data"))?.set_len(10_000)?;
    Ok((stack, Program::start(&a)?, Program::start(&b)?))
}

fn kill_client(stack: &Stack, mount: usize) -> Result<()> {
    let client = stack.clients[mount].client()?;
    kill(Pid::from_raw(client as i32), Signal::SIGKILL)?;
    eventually(SOON, || Ok(stack.clients[mount].client()? != client))
}

/// Checks: SEMANTICS shared-memory.
#[test]
fn a_second_mount_gets_a_wal_database_only_when_the_first_has_closed_it() -> Result<()> {
    const CONNECT: &str = "db = sqlite3.connect('app/db', isolation_level=None)";
    const INSERT: &str = "db.execute('INSERT INTO t VALUES (1)')";
    let (stack, mut a, mut b) = two_programs()?;
    fs::create_dir(stack.at(0).join("app"))?;
    a.run(&format!("{CONNECT}; db.executescript('PRAGMA journal_mode = WAL; CREATE TABLE t(n)'); {INSERT}"))?;
    kill_client(&stack, 0)?;
    b.run(CONNECT)?;
    b.begin(INSERT)?;
    for _ in 0..20 {
        a.run(INSERT)?;
    }
    ensure!(sh(stack.at(0), "sqlite3", &["app/db", "SELECT count(*) FROM t"])?.trim() == "21", "a second process");
    assert_eq!(b.outcome()?, "locking protocol");
    let holder = format!(" at {}: it cannot lock", stack.at(0).display());
    let names_both = |line: &str| line.contains(&holder) && line.contains("\"app/db-shm\"");
    eventually(SOON, || Ok(stack.status()?.lines().any(names_both))).context(stack.status()?)?;
    a.run("db.close()")?;
    b.run(INSERT)?;
    b.gives("out = db.execute('SELECT count(*) FROM t').fetchone()[0]", "22")
}

/// Checks: SEMANTICS shared-memory.
#[test]
#[ignore = "full: SQLite retries a refused database for 10 s"]
fn mounts_that_race_for_a_database_keep_every_committed_row_while_clients_are_killed() -> Result<()> {
    const ROUNDS: usize = 3;
    let (stack, a, b) = two_programs()?;
    let mut programs = [a, b];
    for (mode, rows) in [("WAL", 40), ("DELETE", 5)] {
        sh(stack.at(0), "sqlite3", &[mode, &format!("PRAGMA journal_mode = {mode}; CREATE TABLE t(n)")])?;
        let connect = format!("db = sqlite3.connect('{mode}', 60, isolation_level=None)");
        let work =
            format!("{connect}; [db.execute('INSERT INTO t VALUES (1)') and rows.append(n) for n in range({rows})]");
        programs.iter_mut().try_for_each(|program| program.run("rows = []"))?;
        for round in 0..ROUNDS {
            programs.iter_mut().try_for_each(|program| program.begin(&format!("{work}\ndb.close()")))?;
            if round > 0 {
                kill_client(&stack, round % 2)?;
            }
            for program in &mut programs {
                let (outcome, closed) = (program.outcome()?, program.outcome()?);
                ensure!(outcome == "ok" || (mode, &*outcome) == ("WAL", "locking protocol"), "{mode}: {outcome}");
                assert_eq!(closed, "ok");
            }
        }
        let mut committed = 0;
        for program in &mut programs {
            program.begin("out = len(rows)")?;
            committed += program.outcome()?.parse::<usize>()?;
        }
        let found = sh(stack.at(1), "sqlite3", &[mode, "PRAGMA integrity_check", "SELECT count(*) FROM t"])?;
        ensure!(committed >= rows * ROUNDS && found == format!("ok\n{committed}\n"), "{mode}: {found} of {committed}");
    }
    Ok(())
}

/// Checks: SEMANTICS shared-memory.
#[test]
fn an_lmdb_environment_is_open_on_one_mount_at_a_time_and_others_do_not_hang() -> Result<()> {
    let (stack, mut a, mut b) = two_programs()?;
    a.run("open_lmdb()")?;
    kill_client(&stack, 0)?;
    b.gives("open_lmdb()", "ENOLCK")?;
    eventually(SOON, || Ok(stack.status()?.contains("\"lock.mdb\"")))?;
    Program::start(stack.at(0))?.run("open_lmdb(); m[100] = 1; close()")?;

    // A process that has found the environment in use does not initialize it, even if its users have left since.
    for is_killed in [false, true] {
        b.gives("probe_lmdb()", "EAGAIN")?;
        if is_killed {
            kill_client(&stack, 1)?;
        }
        a.run("m[200] += 1; close()")?;
        b.gives("join_lmdb(); out = m[200]", if is_killed { "2" } else { "1" })?;
        a.gives("probe_lmdb()", "EAGAIN")?;
        a.gives("lockf(f, SH | NB, 1)", "EAGAIN")?;
        b.run("close()")?;
        a.run("os.close(f); open_lmdb()")?;
    }
    Ok(())
}

/// Checks: SEMANTICS shared-memory.
#[test]
fn only_stores_under_a_shared_lock_keep_other_mounts_out_and_only_while_it_lasts() -> Result<()> {
    let (_stack, mut a, mut b) = two_programs()?;
    a.run("mapped('data')")?;
    b.run("mapped('data')")?;
    for (lock, value) in [("lockf", 1), ("flock", 2)] {
        a.run(&format!("{lock}(f, EX); m[0] = {value}; {lock}(f, SH); m[0]; lockf(f, SH, 1, 20000)"))?;
        b.gives(&format!("{lock}(f, SH | NB); out = m[0]; {lock}(f, UN)"), &value.to_string())?;
        a.run(&format!("m[1] = {value}; m.flush()"))?;
        b.gives(&format!("{lock}(f, SH | NB)"), "EAGAIN")?;
        a.run(&format!("{lock}(f, UN); lockf(f, UN); {lock}(f, SH)"))?;
        b.gives(&format!("{lock}(f, SH | NB); out = m[1]; {lock}(f, UN)"), &value.to_string())?;
    }
    // The next lock call finds stores that were not flushed.
    a.run("flock(f, EX); m[0] = 3; flock(f, SH); m[1] = 3; lockf(f, EX, 10, 20000)")?;
    b.gives("flock(f, SH | NB)", "EAGAIN")
}

/// Checks: SEMANTICS shared-memory.
#[test]
fn programs_that_do_not_share_memory_share_their_locks() -> Result<()> {
    let (_stack, mut a, mut b) = two_programs()?;
    // DuckDB and HDF5 write under an exclusive lock, and read under a shared one. Lucene maps for reading.
    let read = "r = mmap.mmap(f, 0, prot=mmap.PROT_READ); out = r[:4].decode(); r.close()";
    for (lock, text) in [("lockf", "duck"), ("flock", "hdf5")] {
        let open = "f = os.open('data', os.O_RDWR)";
        a.run(&format!("{open}; {lock}(f, EX | NB); os.pwrite(f, b'{text}', 0); {lock}(f, SH | NB)"))?;
        b.gives(&format!("{open}; {lock}(f, EX | NB)"), "EAGAIN")?;
        b.gives(&format!("{lock}(f, SH | NB); {read}; os.close(f)"), text)?;
        a.gives(&format!("{read}; os.close(f)"), text)?;
    }
    // Each changes a record of its own, while it reads the header under a shared lock.
    a.run("mapped('data'); lockf(f, SH, 100); lockf(f, EX, 100, 5000); m[5000] = 1; m.flush()")?;
    b.run("mapped('data'); lockf(f, SH | NB, 100); lockf(f, EX | NB, 100, 9000); m[9000] = 2; lockf(f, UN)")?;
    a.gives("lockf(f, SH | NB, 100, 9000); out = m[5000] + m[9000]", "3")
}

/// Checks: SEMANTICS mappings.
#[test]
fn two_mounts_fill_parts_of_a_new_file_that_meet_inside_a_page() -> Result<()> {
    let (stack, mut a, mut b) = two_programs()?;
    for (header, middle, len) in
        [(0, 5000, 10_000), (128, 1500, 3000), (0, 8193, 3_000_000), (128, 1_500_001, 2_000_000)]
    {
        for is_a_first in [true, false] {
            let name = format!("array{middle}{is_a_first}");
            fs::write(stack.at(0).join(&name), vec![b'h'; header])?;
            File::options().write(true).open(stack.at(0).join(&name))?.set_len(len as u64)?;
            a.run(&format!("mapped('{name}'); m[{header}:{middle}] = b'a' * {}", middle - header))?;
            b.run(&format!("open('{name}', 'rb').read(1); mapped('{name}'); m[{middle}:] = b'b' * {}", len - middle))?;
            let order = if is_a_first { [&mut a, &mut b] } else { [&mut b, &mut a] };
            order.into_iter().try_for_each(|program| program.run("m.flush(); close()"))?;
            let expected = [vec![b'h'; header], vec![b'a'; middle - header], vec![b'b'; len - middle]].concat();
            for mount in 0..2 {
                let found = fs::read(stack.at(mount).join(&name))?;
                ensure!(found == expected, "{name} has {} zeroes", found.iter().filter(|byte| **byte == 0).count());
            }
        }
    }
    a.run("mapped('data'); m[10:20] = b'x' * 10; m.flush(); m[10:15] = bytes(5); m.flush()")?;
    b.gives("mapped('data'); out = m[:].count(b'x')", "5")
}
