//! `fusefs top` and `fusefs trace` as users see them: on a terminal, while applications work. The terminal is `tmux`,
//! which reports what is on it.

use crate::looks::while_busy;
use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::stack::{Stack, eventually};
use fusefs_local_cluster::Shape;
use fusefs_mount_host::counts::MountOperation;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

const TWO: Shape = Shape { masters: 1, metanodes: 2 };
const SOON: Duration = Duration::from_secs(30);
/// The shell is killed after so many seconds, whatever happens to the test, and tmux ends with it.
const LIFE_S: &str = "300";
/// The last line of `fusefs top`.
const KEYS: &str = "o b c: sort by operations, bytes, CPU   up, down: scroll   q: quit";
/// The titles of its table about a mount.
const TITLES: &str = "OPERATION PER S P50 MS P99 MS ERRORS";

/// A terminal with a shell.
struct Terminal {
    socket: PathBuf,
    env: [(&'static str, String); 2],
}

impl Terminal {
    /// Opens one, and has the shell run a command of fusefs.
    fn start(stack: &Stack, name: &str, command: &str) -> Result<Terminal> {
        let terminal = Terminal { socket: stack.tmp().join(format!("tmux-{name}")), env: stack.env() };
        let shell = ["timeout", "--foreground", "--signal=KILL", LIFE_S, "sh"];
        terminal.tmux(&[&["new-session", "-d", "-x", "120", "-y", "40"][..], &shell].concat())?;
        terminal.types(&format!("m=$(stty -g); {} {command}", stack.program().display()))?;
        Ok(terminal)
    }

    fn tmux(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new("tmux");
        command.arg("-S").arg(&self.socket).args(["-f", "/dev/null"]).args(args);
        let out = command.envs(self.env.clone()).env_remove("TMUX").output();
        let out = out.context("running tmux. Is it installed? apt install tmux")?;
        ensure!(out.status.success(), "tmux {args:?}: {}", String::from_utf8_lossy(&out.stderr));
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    fn press(&self, key: &str) -> Result<()> {
        self.tmux(&["send-keys", key]).map(drop)
    }

    fn types(&self, line: &str) -> Result<()> {
        self.tmux(&["send-keys", "-l", line])?;
        self.press("Enter")
    }

    /// Waits for a screen that passes, and returns it.
    fn shows(&self, check: impl Fn(&str) -> Result<()>) -> Result<String> {
        let mut screen = String::new();
        eventually(SOON, || {
            screen = self.tmux(&["capture-pane", "-p"])?;
            check(&screen).with_context(|| format!("the terminal shows:\n{screen}"))?;
            Ok(true)
        })?;
        Ok(screen)
    }

    /// Waits until the shell has the terminal back as it was, with its cursor. Returns the status of the command.
    fn given_back(&self) -> Result<String> {
        let modes = ["display-message", "-p", "#{alternate_on}#{cursor_flag}"];
        eventually(SOON, || Ok(self.tmux(&modes)?.trim() == "01")).context("the shell's screen is not back")?;
        // On a line of its own, also if this is typed before the prompt is there.
        self.types(r#"printf '\nended %s, %s\n' $? "$([ "$m" = "$(stty -g)" ] && echo whole || echo broken)""#)?;
        let screen = self.shows(|screen| status(screen).map(drop))?;
        Ok(status(&screen)?.to_owned())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.tmux(&["kill-server"]); // it may have ended
    }
}

/// What the shell says about the command that has ended.
fn status(screen: &str) -> Result<&str> {
    let said = screen.lines().find_map(|line| line.strip_prefix("ended ")).context("the shell does not answer")?;
    said.strip_suffix(", whole").context("the terminal has other modes than before")
}

/// What `fusefs top MOUNT` shows: how often a second the mount does what. An error if a line is missing or broken, or
/// if there is another one.
fn operations(screen: &str) -> Result<BTreeMap<String, f64>> {
    let lines: Vec<&str> = screen.trim_end().lines().collect();
    let [volume, waits, speeds, memory, "", titles, rows @ .., "", KEYS] = &lines[..] else {
        bail!("there are other lines than there should be");
    };
    ensure!(volume.ends_with("(volume home)") && waits.contains(" requests wait, "), "{volume}\n{waits}");
    ensure!(speeds.starts_with("read ") && memory.starts_with("from memory: "), "{speeds}\n{memory}");
    ensure!(titles.split_whitespace().eq(TITLES.split(' ')), "{titles}");
    let row = |row: &&str| -> Result<(String, f64)> {
        let cells: Vec<&str> = row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
        let [name, numbers @ ..] = &cells[..] else { bail!("a row is empty") };
        ensure!(MountOperation::NAMES.contains(name) || ["store get", "store put"].contains(name), "{row}");
        let numbers = numbers.iter().map(|n| n.parse::<f64>()).collect::<Result<Vec<_>, _>>().context("a number")?;
        ensure!(numbers.len() == 4, "{row}");
        Ok(((*name).to_owned(), numbers[0]))
    };
    rows.iter().map(row).collect()
}

fn a_mount(stack: &Stack) -> Result<()> {
    let terminal = Terminal::start(stack, "mount", &format!("top {}", stack.at(0).display()))?;
    let screen = terminal.shows(|screen| {
        let seen = operations(screen)?;
        for made in ["create", "write", "close", "remove"] {
            ensure!(seen.get(made) > Some(&0.0), "applications {made} files");
        }
        ensure!(!seen.contains_key("rename") && !seen.contains_key("lock"), "no application does that");
        Ok(())
    })?;
    println!("{screen}");

    terminal.press("Down")?;
    terminal.shows(|screen| {
        let first = screen.lines().next().unwrap_or_default();
        ensure!(first.contains(" requests wait, "), "the first line is still there");
        Ok(())
    })?;
    terminal.press("Up")?;

    terminal.tmux(&["resize-window", "-x", "80", "-y", "24"])?;
    let mut last = String::new();
    // The program may learn the new size after its next picture, but not after three of them.
    for _ in 0..3 {
        last = terminal.shows(|screen| {
            ensure!(screen != last, "nothing changes");
            operations(screen).map(drop)
        })?;
    }
    let size = terminal.tmux(&["display-message", "-p", "#{pane_width}x#{pane_height}"])?;
    ensure!(size.trim() == "80x24", "the terminal has {size}");

    terminal.press("q")?;
    let status = terminal.given_back()?;
    ensure!(status == "0", "top ended with {status}");
    Ok(())
}

/// Whether the mount at `point` is the first session in the tables of `fusefs top`.
fn is_first(screen: &str, point: &Path) -> Result<()> {
    for title in ["PARTITION ", "SESSION ", "METANODE ", KEYS] {
        ensure!(screen.lines().filter(|line| line.starts_with(title)).count() == 1, "there is not one line {title}");
    }
    let first = screen.lines().skip_while(|line| !line.starts_with("SESSION ")).nth(1).unwrap_or_default();
    ensure!(first.contains(&point.display().to_string()), "{} is not the first session", point.display());
    Ok(())
}

fn the_cluster(stack: &Stack) -> Result<()> {
    let terminal = Terminal::start(stack, "cluster", "top")?;
    let first = |mount: usize| terminal.shows(|screen| is_first(screen, stack.at(mount)));
    println!("{}", first(0)?);
    for (key, mount) in [("b", 1), ("c", 0), ("b", 1), ("o", 0)] {
        terminal.press(key)?;
        first(mount).with_context(|| format!("after the key {key}"))?;
    }
    terminal.press("q")?;
    let status = terminal.given_back()?;
    ensure!(status == "0", "top ended with {status}");
    Ok(())
}

fn single_calls(stack: &Stack) -> Result<()> {
    let command = format!("trace {} --op create,unlink", stack.at(0).display());
    let terminal = Terminal::start(stack, "trace", &command)?;
    let screen = terminal.shows(|screen| {
        for call in ["create", "unlink"] {
            let told = format!("({}) {call} small-", std::process::id());
            ensure!(screen.lines().any(|line| line.contains(" ms  ") && line.contains(&told)), "{told} is missing");
        }
        Ok(())
    })?;
    println!("{screen}");
    terminal.press("C-c")?;
    terminal.given_back().map(drop)
}

#[test]
fn people_see_who_does_what_and_get_their_terminal_back() -> Result<()> {
    let mut stack = Stack::start(TWO)?;
    stack.fusefs(&["volume", "create", "home"])?;
    for _ in 0..2 {
        stack.mount("home", &[])?;
    }
    let point = stack.at(0).display().to_string();
    // The volume is mounted before its client listens.
    eventually(SOON, || Ok(stack.fusefs_raw(&["stats", &point])?.status.success()))?;
    let (small, large) = (stack.at(0), stack.at(1).join("large"));
    // Many changes in one mount, and most bytes in the other one.
    let round = |n: u64| -> Result<()> {
        let file = small.join(format!("small-{}", n % 50));
        fs::write(&file, "small")?;
        ensure!(fs::read(&file)? == b"small");
        fs::remove_file(&file)?;
        if n.is_multiple_of(20) {
            fs::write(&large, vec![7; 1 << 20])?;
        }
        Ok(())
    };
    while_busy(round, || {
        a_mount(&stack)?;
        the_cluster(&stack)?;
        single_calls(&stack)
    })
}

#[test]
#[ignore = "full: repeats the confirmation for backups, in tmux"]
fn a_snapshot_is_deleted_only_when_its_name_is_typed() -> Result<()> {
    let stack = Stack::start(TWO)?;
    stack.fusefs(&["volume", "create", "home"])?;
    stack.fusefs(&["snapshot", "create", "home", "monday", "--now"])?;
    for (reply, pipe, outcome) in [("no", " | cat", "nothing was done"), ("monday", "", "is deleted")] {
        let terminal = Terminal::start(&stack, reply, &format!("snapshot delete monday{pipe}"))?;
        let shows = |text| terminal.shows(|screen| screen.find(text).map(drop).context(text));
        shows("Type `monday`")?;
        terminal.types(reply)?;
        shows(outcome)?;
        ensure!(stack.fusefs(&["snapshot", "list"])?.contains("monday") == (reply == "no"));
    }
    Ok(())
}

#[test]
#[ignore = "full: repeats the confirmation for backups, in tmux"]
fn backups_are_dropped_only_when_the_name_of_their_volume_is_typed() -> Result<()> {
    let stack = Stack::start(TWO)?;
    stack.fusefs(&["volume", "create", "home"])?;
    stack.fusefs(&["snapshot", "create", "home", "monday", "--now"])?;
    stack.fusefs(&["snapshot", "create", "home", "monday", "--now", "--replace"])?;
    fusefs_chaos_tests::replay::nemesis::pause(Duration::from_millis(1100));
    for (name, option, query) in [
        ("off", "--backup off", "Drop the 1 backup(s) of home?"),
        ("short", "--backup-keep 1s", "Drop the 1 backup(s) of home that are older than 1 s?"),
    ] {
        let terminal = Terminal::start(&stack, name, &format!("volume set home {option}"))?;
        let shows = |text| terminal.shows(|screen| screen.find(text).map(drop).context(text));
        shows(query)?;
        terminal.types("no")?;
        shows("nothing was done")?;
        ensure!(stack.fusefs(&["backup", "list"])?.contains("home@1"));
    }
    let terminal = Terminal::start(&stack, "long", "volume set home --backup-keep 1h")?;
    terminal.shows(|screen| screen.find("backup of home: ").map(drop).context("it asks although no backup goes"))?;
    stack.fusefs(&["volume", "set", "home", "--backup-keep", "1s"]).context("a script is asked").map(drop)
}

#[test]
#[ignore = "full: waits until a file is old enough for the trash"]
fn a_shorter_retention_purges_the_trash_only_after_a_question() -> Result<()> {
    let mut stack = Stack::start(TWO)?;
    stack.fusefs(&["volume", "create", "home", "--trash", "24h"])?;
    stack.mount("home", &[])?;
    fs::write(stack.at(0).join("file"), "data")?;
    fusefs_chaos_tests::replay::nemesis::pause(Duration::from_secs(11));
    fs::remove_file(stack.at(0).join("file"))?;
    let is_kept = || Ok(stack.fusefs(&["volume", "show", "home"])?.contains(" in 1 inodes"));
    eventually(SOON, is_kept)?;
    for (keep, query) in [("off", "has 1 file(s). Purge them?"), ("6m", "Purge those deleted more than 6 min ago?")] {
        let terminal = Terminal::start(&stack, keep, &format!("volume set home --trash {keep}"))?;
        let shows = |text| terminal.shows(|screen| screen.find(text).map(drop).context(text));
        shows(query)?;
        terminal.types("no")?;
        shows("nothing was done")?;
    }
    stack.fusefs(&["volume", "set", "home", "--trash", "off"]).context("a script is asked").map(drop)
}
