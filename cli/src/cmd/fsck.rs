//! `fusefs fsck`.

use crate::{args::FsckArgs, cluster::ClusterClient, home, out::plain, show::json};
use anyhow::Result;
use fusefs_admin::fsck::{Correction, FsckFindings, FsckRequest, HurtFile, check_volume};
use serde_json::{Value, json as j};
use std::process::ExitCode;

/// Exit code when something is wrong with the data.
const DAMAGED: u8 = 4;

/// Exit code 0: clean, or all repaired (unreferenced objects only cost money); 4: metadata or data is damaged; 1: not
/// all could be checked.
pub async fn run(a: FsckArgs) -> Result<ExitCode> {
    let FsckArgs { repair, rate, read_data, restart, .. } = a;
    let request = FsckRequest { repair, rate, read_data, restart, state_dir: home::state() };
    let report = check_volume(&*ClusterClient::new(&a.cluster)?, &a.volume, &request).await?;
    if a.output.json {
        json(&value(&report))?;
    } else {
        print(&a.volume, &report);
    }
    Ok(if report.is_damaged() {
        ExitCode::from(DAMAGED)
    } else if report.bodies.unchecked.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// For scripts.
pub(super) fn value(r: &FsckFindings) -> Value {
    let problems: Vec<&String> = r.problems.iter().chain(r.open().map(|c| &c.problem)).collect();
    let file = |f: &HurtFile| j!({"path": f.path, "inode": f.ino.0, "objects": f.objects});
    let repair =
        |c: &Correction| j!({"problem": c.problem, "repair": c.repair, "repaired": c.repaired, "error": c.error});
    j!({
        "problems": problems, "objects": r.objects, "missing": r.bodies.missing,
        "unreferenced": r.unreferenced, "damaged": r.bodies.damaged, "unchecked": r.bodies.unchecked,
        "files": r.files.iter().map(file).collect::<Vec<_>>(),
        "repairs": r.corrections.iter().map(repair).collect::<Vec<_>>(),
    })
}

fn file_line(file: &HurtFile) -> String {
    let nameless = || format!("inode {} (in the trash, or deleted and still open)", file.ino);
    file.path.as_deref().map_or_else(nameless, plain)
}

/// Describes a correction that was not made.
fn correction_line(c: &Correction) -> String {
    match (&c.repair, &c.error) {
        (Some(repair), Some(error)) => format!("{}; cannot {repair}: {error}", c.problem),
        (Some(repair), None) => format!("{}; --repair would {repair}", c.problem),
        (None, _) => format!("{}; no program can tell what is right", c.problem),
    }
}

fn print(volume: &str, r: &FsckFindings) {
    println!("volume {volume}: {} objects", r.objects);
    let section = |title: &str, lines: &[String]| {
        if !lines.is_empty() {
            println!("{} {title}", lines.len());
            lines.iter().take(20).for_each(|l| println!("  {}", plain(l)));
        }
    };
    section("metadata problem(s): ALARM", &r.problems);
    section("contradiction(s) between partitions: ALARM", &r.open().map(correction_line).collect::<Vec<_>>());
    let repaired = r.corrections.iter().filter(|c| c.repaired).count();
    if repaired > 0 {
        println!("{repaired} contradiction(s) between partitions repaired");
    }
    section("object(s) missing although files use them: ALARM", &r.bodies.missing);
    section("damaged object(s): ALARM", &r.bodies.damaged);
    if !r.files.is_empty() {
        println!("{} file name(s) with missing or damaged data", r.files.len());
        r.files.iter().for_each(|file| println!("  {}", file_line(file)));
    }
    section("not checked; run it again", &r.bodies.unchecked);
    section(
        "object(s) in the store that no metadata names (uploads under way, or waiting to be swept; they only cost \
         space)",
        &r.unreferenced,
    );
    if !r.is_damaged() && r.bodies.unchecked.is_empty() {
        println!("clean: everything that metadata names is there");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_says_what_becomes_of_it() {
        let open = Correction { problem: "two names".into(), repair: None, repaired: false, error: None };
        assert_eq!(correction_line(&open), "two names; no program can tell what is right");
        let proposed = Correction { problem: "a name of nothing".into(), repair: Some("remove it".into()), ..open };
        assert_eq!(correction_line(&proposed), "a name of nothing; --repair would remove it");
        let refused = Correction { error: Some("it has changed".into()), ..proposed };
        assert_eq!(correction_line(&refused), "a name of nothing; cannot remove it: it has changed");
    }
}
