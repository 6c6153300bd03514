//! `fusefs import`.

use super::externals;
use crate::{
    args::ImportArgs,
    cluster::ClusterClient,
    misuse::Misuse,
    progress::Progress,
    show::{self, json},
};
use anyhow::{Context, Result};
use fusefs_import::{ImportCounts, ImportNotice, ImportRequest, KeyOutcome};
use parking_lot::Mutex;
use serde_json::{Value, json as j};
use std::{process::ExitCode, time::Duration};
use tokio::time::{Instant, sleep_until};

/// How long the final count waits for a partition's failover.
const COUNT_WAIT: Duration = Duration::from_secs(60);
const COUNT_PAUSE: Duration = Duration::from_millis(250);

/// Exit code when keys were skipped.
const SKIPPED: u8 = 2;

/// For scripts.
pub(super) fn value(c: &ImportCounts, external_bytes: u64) -> Value {
    j!({
        "created": c.created, "replaced": c.replaced, "unchanged": c.unchanged, "deleted": c.deleted, "kept": c.kept,
        "skipped": c.skipped, "bytes": c.bytes, "memory_bytes": c.memory, "external_bytes": external_bytes,
    })
}

/// The counts as a line for users.
pub(super) fn line(c: &ImportCounts) -> String {
    let ImportCounts { created, replaced, unchanged, deleted, kept, skipped, .. } = c;
    let rest = format!("{unchanged} unchanged, {deleted} deleted, {kept} kept, {skipped} skipped");
    format!("{created} created and {replaced} replaced ({}), {rest}", show::bytes(c.bytes))
}

/// Imports, with progress and a line for each key that is not as in the source.
pub(super) async fn follow(cluster: &ClusterClient, request: &ImportRequest) -> Result<ImportCounts> {
    let state = Mutex::new((ImportCounts::default(), Progress::begin(("imported", "keys"), 0)));
    let observer = |key: &str, outcome: &KeyOutcome| {
        let (counts, progress) = &mut *state.lock();
        counts.add(key, outcome);
        match outcome {
            KeyOutcome::Skipped(why) => progress.say(&format!("skipped {key:?}: {why}")),
            KeyOutcome::Kept => {
                progress.say(&format!("kept {key:?}: it is edited, copied, linked or of another origin"))
            }
            _ => {}
        }
        progress.tell(|_| line(counts));
    };
    let notify = |notice: &ImportNotice| {
        state.lock().1.say(&format!("{}{notice}", if notice.is_warning() { "warning: " } else { "" }));
    };
    let done = cluster.importer().run(request, &observer, &notify).await;
    let (counts, progress) = state.into_inner();
    if done.is_err() && counts != ImportCounts::default() {
        progress.say(&format!("so far: {}", line(&counts)));
    }
    Ok(done.map(|()| counts)?)
}

async fn await_external_bytes(cluster: &ClusterClient, volume: &str) -> Result<u64> {
    let deadline = Instant::now() + COUNT_WAIT;
    loop {
        match externals::bytes_of(cluster, volume).await {
            Err(_) if Instant::now() < deadline => sleep_until(Instant::now() + COUNT_PAUSE).await,
            counted => return counted,
        }
    }
}

/// Executes the command.
pub async fn run(a: ImportArgs) -> Result<ExitCode> {
    let request = ImportRequest::parse(&a.source, &a.volume).map_err(Misuse::error)?;
    let request = ImportRequest { owner: a.owner, mode: a.mode, is_dry_run: a.dry_run, deletes: a.delete, ..request };
    let request = ImportRequest { applies_s3fs_metadata: a.s3fs_metadata, ..request };
    if a.copy_only && !request.directory.is_empty() {
        return Err(Misuse::error("--copy-only takes a whole volume; choose its files with SOURCE/PREFIX"));
    }
    let cluster = ClusterClient::new(&a.cluster)?;
    let mut counts = if a.copy_only { ImportCounts::default() } else { follow(&cluster, &request).await? };
    if a.copy || a.copy_only {
        counts.skipped += fusefs_admin::import_copy::run(&cluster, &request).await?;
    }
    let uncounted = || format!("{}; but what still depends on the source is not known", line(&counts));
    let external = await_external_bytes(&cluster, &request.volume).await.with_context(uncounted)?;
    if a.output.json {
        json(&value(&counts, external))?;
    } else if a.dry_run {
        println!("dry run: {}; about {} more memory for each replica", line(&counts), show::bytes(counts.memory));
    } else if !a.copy_only {
        println!("{}", line(&counts));
    }
    externals::warn(&crate::progress::Terminal, &format!("volume {}", request.volume), external);
    Ok(if counts.skipped == 0 { ExitCode::SUCCESS } else { ExitCode::from(SKIPPED) })
}
