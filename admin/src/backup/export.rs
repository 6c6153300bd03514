//! Writes the files of a restore point to a directory or a tar stream.

mod archive;
mod attributes;
mod directory;
mod path;
mod sparse;
mod staging;
mod tree;

pub use tree::ExportCounts;

use super::{choice::PointWish, pin::PinLease, source::PointSource};
use anyhow::{Context, Result};
use fusefs_data_path::DataSettings;
use staging::ExportId;
use std::{fs::File, path::Path, time::Duration};
use tokio::task::block_in_place;
use tree::PointTree;

/// A store that serves no read for this long ends the export.
const IO_TIMEOUT: Duration = Duration::from_secs(300);

/// Where an export goes.
pub enum ExportTarget<'a> {
    /// An empty directory, or one with an unfinished export, which continues.
    Directory(&'a Path),
    /// A tar stream, which ends inside the first damaged file.
    Stream(File),
}

/// What an export has done.
pub struct ExportReport {
    /// `VOLUME@NUMBER`.
    pub point: String,
    /// What was written, and what was not.
    pub counts: ExportCounts,
}

/// Exports what `path` names inside a point. It blocks its thread, so it needs a runtime with several.
pub async fn export(
    source: &PointSource,
    (wish, path): (&PointWish<'_>, &[u8]),
    target: ExportTarget<'_>,
    data: DataSettings,
) -> Result<ExportReport> {
    let resumed = match target {
        ExportTarget::Directory(dir) => ExportId::unfinished(dir).map(|id| (id.family, id.point)),
        ExportTarget::Stream(_) => None,
    };
    let point = wish.find_resumed(source, resumed).await?;
    // After an error the pin stays for its lease, so that the same command can continue.
    let pin = point.pin().await?;
    let reader = point.open(path, DataSettings { io_timeout: Some(IO_TIMEOUT), ..data }).await?;
    let id = ExportId { family: point.family.id, point: point.status.number, top: reader.top.ino };
    let tree = PointTree::new(&point, reader, path);
    block_in_place(|| match target {
        ExportTarget::Stream(out) => archive::write(&tree, out).context("the tar stream is incomplete"),
        ExportTarget::Directory(dir) => directory::write(&tree, dir, id).with_context(|| dir.display().to_string()),
    })?;
    let counts = tree.finish();
    if counts.damaged > 0 {
        point.ensure_kept().await?;
    }
    PinLease::end(pin).await;
    Ok(ExportReport { point: point.name, counts })
}
