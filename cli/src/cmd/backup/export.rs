//! `fusefs backup export`.

use super::{DAMAGED, PointWords, read_settings, source};
use crate::{args::PointArgs, misuse::Misuse, out::plain, show};
use anyhow::{Result, ensure};
use fusefs_admin::backup::{ExportReport, ExportTarget, export};
use std::{
    io::{IsTerminal, stdout},
    os::fd::AsFd,
    process::ExitCode,
};

pub(super) async fn run(a: &PointArgs) -> Result<ExitCode> {
    let PointWords { url, wish, path, target } = PointWords::parse(a)?;
    let is_stream = target.as_os_str() == "-";
    if is_stream && stdout().is_terminal() {
        return Err(Misuse::error("a tar stream is not written to a terminal; redirect it"));
    }
    let target = match is_stream {
        true => ExportTarget::Stream(stdout().as_fd().try_clone_to_owned()?.into()),
        false => ExportTarget::Directory(target),
    };
    let source = source(url, &a.bucket, &a.cluster).await?;
    let ExportReport { point, counts } = export(&source, (&wish, path), target, read_settings()).await?;
    let written = show::bytes(counts.bytes.saturating_sub(counts.compared));
    eprintln!("{} entries of {} exported, {written} written", counts.entries, plain(&point));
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
