//! `fusefs backup export`.

mod archive;
mod attributes;
mod directory;
mod sparse;
mod staging;
mod tree;

use super::{DAMAGED, choice::PointWish, pin::PinLease};
use crate::{args::PointArgs, misuse::Misuse, show};
use anyhow::{Context, Result, ensure};
use staging::ExportId;
use std::{io::IsTerminal, process::ExitCode, time::Duration};
use tokio::task::block_in_place;
use tree::PointTree;

/// A store that answers no read for so long ends the export.
const IO_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn run(a: &PointArgs) -> Result<ExitCode> {
    let mut wish = PointWish::new(a)?;
    let is_stream = wish.target.as_os_str() == "-";
    if is_stream && std::io::stdout().is_terminal() {
        return Err(Misuse::error("a tar stream is not written to a terminal; redirect it"));
    }
    wish.resumed = ExportId::unfinished(wish.target).map(|id| (id.family, id.point));
    let point = wish.find().await?;
    // After an error the pin stays for its lease, so that the same command can continue.
    let pin = point.pin().await?;
    let reader = point.open(wish.path, Some(IO_TIMEOUT)).await?;
    let id = ExportId { family: point.family.id, point: point.status.number, top: reader.top.ino };
    let tree = PointTree::new(&point, reader, wish.path);
    block_in_place(|| match is_stream {
        true => archive::write(&tree).context("the tar stream is incomplete"),
        false => directory::write(&tree, wish.target, id).with_context(|| wish.target.display().to_string()),
    })?;
    let counts = tree.finish();
    if counts.damaged > 0 {
        point.ensure_kept().await?;
    }
    PinLease::end(pin).await;
    let written = show::bytes(counts.bytes.saturating_sub(counts.compared));
    eprintln!("{} entries of {} exported, {written} written", counts.entries, point.name);
    if counts.lessened > 0 {
        eprintln!("warning: the target does not hold {} attribute(s) or special file(s)", counts.lessened);
    }
    if counts.damaged > 0 {
        eprintln!(
            "{} damaged file(s) are missing{}",
            counts.damaged,
            if is_stream { ", and all that follows" } else { "" }
        );
        return Ok(ExitCode::from(DAMAGED));
    }
    ensure!(counts.refused == 0, "{} entries could not be created; the same command tries again", counts.refused);
    Ok(ExitCode::SUCCESS)
}
