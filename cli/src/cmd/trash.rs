//! `fusefs trash`: what was removed from a directory and is still kept.

use crate::{
    args::{TrashArgs, TrashCommand},
    out::plain,
    progress::Terminal,
    show::{bytes, json},
    table::Table,
};
use anyhow::{Result, bail};
use fusefs_admin::files::trash::{Row, Trash, TrashOutcome, TrashScope, removed_s};
use fusefs_local_cluster::SystemClock;
use fusefs_types::{Clock, FileKind, problems::lasting};
use serde_json::{Value, json as j};
use std::path::Path;

/// Executes the command.
pub fn run(command: TrashCommand) -> Result<()> {
    let now_s = || SystemClock.wall_ns() / 1_000_000_000;
    let read = |a: &TrashArgs| {
        let scope = TrashScope { dir: &a.dir, recursive: a.recursive, newer: a.newer, older: a.older };
        Trash::read(&Terminal, scope, now_s())
    };
    match command {
        TrashCommand::List { from, names, output } => {
            let trash = read(&from)?;
            let rows = trash.rows(&names, from.recursive);
            if output.json {
                return json(&rows.iter().map(in_list).collect::<Vec<_>>());
            }
            print_list(&rows, now_s());
            Ok(())
        }
        TrashCommand::Restore { from, names, suffix, dry_run, output } => {
            let back = read(&from)?.restore(&names, &suffix.unwrap_or_default(), dry_run);
            if back.is_empty() || back.iter().any(|outcome| outcome.error.is_some()) {
                eprintln!("see what is left, and restore it by name: fusefs trash list --recursive DIRECTORY");
            }
            report(&back, "restored", dry_run, output.json)
        }
        TrashCommand::Empty { from, names, dry_run, output } => {
            report(&read(&from)?.empty(&names, dry_run), "freed", dry_run, output.json)
        }
    }
}

fn print_list(rows: &[Row<'_>], now_s: u64) {
    let mut table = Table::new(&[">REMOVED", ">KEPT FOR", ">USER", ">SIZE", "PATH"]);
    for row in rows {
        let ago = format!("{} ago", lasting(now_s.saturating_sub(removed_s(row.name)).saturating_mul(1000)));
        let slash = if row.name.kind == FileKind::Directory { "/" } else { "" };
        let path = format!("{}{slash}", row.path.display());
        table.row([&ago, &lasting(row.name.left_ms), &row.name.uid, &bytes(row.name.size), &path]);
    }
    table.print();
}

/// For scripts.
pub(super) fn in_list(row: &Row<'_>) -> Value {
    let kind = match row.name.kind {
        FileKind::Regular => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        _ => "special",
    };
    j!({"path": row.path.display().to_string(), "kind": kind, "uid": row.name.uid, "bytes": row.name.size,
        "removed_s": removed_s(row.name), "left_ms": row.name.left_ms})
}

/// For scripts.
pub(super) fn outcome(o: &TrashOutcome, dry_run: bool) -> Value {
    let to = o.to.as_ref().map(|to| to.display().to_string());
    j!({"path": o.path.display().to_string(), "to": to, "done": o.error.is_none() && !dry_run, "error": o.error})
}

/// Any user chooses these names, and root may be the one who reads them.
fn shown(path: &Path) -> String {
    plain(&path.display().to_string())
}

fn report(all: &[TrashOutcome], done: &str, dry_run: bool, as_json: bool) -> Result<()> {
    let failed = all.iter().filter(|o| o.error.is_some()).count();
    if as_json {
        json(&all.iter().map(|o| outcome(o, dry_run)).collect::<Vec<_>>())?;
    } else {
        for o in all {
            match (&o.error, &o.to) {
                (Some(e), _) => eprintln!("{}: {e}", shown(&o.path)),
                (None, Some(to)) if *to != o.path => println!("{} as {}", shown(&o.path), shown(to)),
                (None, _) if dry_run => println!("{}", shown(&o.path)),
                (None, _) => {}
            }
        }
        let would = if dry_run { "would be " } else { "" };
        println!("{} {would}{done}", all.len() - failed);
    }
    match failed {
        0 if all.is_empty() => bail!("the trash has no such name of yours; see: fusefs trash list"),
        0 => Ok(()),
        n => bail!("{n} of {} could not be {done}", all.len()),
    }
}
