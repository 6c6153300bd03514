//! `fusefs backup copy`.

use super::{DAMAGED, place, source};
use crate::{
    args::CopyArgs,
    cluster::environment,
    cmd::store::parse_new_url,
    misuse::Misuse,
    out::plain,
    show::{self, json},
};
use anyhow::{Context, Result};
use fusefs_admin::backup::{BackupBucket, CopyReport, CopyRequest, copy};
use fusefs_types::cluster::StoreCredentials;
use std::process::ExitCode;

pub(super) async fn run(a: &CopyArgs) -> Result<ExitCode> {
    let (from, to) = match &a.urls[..] {
        [to] => (None, to),
        [from, to] => (Some(from.as_str()), to),
        _ => return Err(Misuse::error("give [SOURCE] DESTINATION")),
    };
    a.bucket.check(from.is_some())?;
    parse_new_url(to)?;
    // A directory gets the files of all users.
    nix::sys::stat::umask(nix::sys::stat::Mode::S_IRWXG | nix::sys::stat::Mode::S_IRWXO);
    let (to, generation) = (a.sse.apply(place(to, &a.bucket)?)?, a.bucket.generation);
    let to = BackupBucket::raw(&environment(), to, destination_keys()?, generation).await.context("the destination")?;
    let request = CopyRequest { volumes: a.volume.clone(), skip_damaged: a.skip_damaged, generation };
    let print = |report: &CopyReport| {
        if !a.output.json {
            println!("{}", line(report));
        }
    };
    let reports = copy(&source(from, &a.bucket, &a.cluster).await?, &to, &request, print).await?;
    if a.output.json {
        json(&reports)?;
    }
    let is_whole = reports.iter().all(|report| report.problems.is_empty());
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::from(DAMAGED) })
}

fn destination_keys() -> Result<Option<StoreCredentials>> {
    match ["DESTINATION_ACCESS_KEY_ID", "DESTINATION_SECRET_ACCESS_KEY"].map(|name| std::env::var(name).ok()) {
        [Some(access_key), Some(secret_key)] => {
            Ok(Some(StoreCredentials { access_key, secret_key, ..Default::default() }))
        }
        [None, None] => Ok(None),
        _ => Err(Misuse::error("set both DESTINATION_ACCESS_KEY_ID and DESTINATION_SECRET_ACCESS_KEY")),
    }
}

fn line(report: &CopyReport) -> String {
    let CopyReport { volumes, points, incomplete_points, objects, bytes, deleted, problems, .. } = report;
    let failed = if problems.is_empty() { String::new() } else { format!("; FAILED: {}", problems.join("; ")) };
    let (volumes, bytes) = (volumes.join(", "), show::bytes(*bytes));
    let points = match incomplete_points {
        0 => format!("{points} point(s)"),
        _ => format!("{} point(s), {incomplete_points} incomplete", points + incomplete_points),
    };
    plain(&format!("{volumes}: {points}; {objects} object(s) sent ({bytes}), {deleted} deleted{failed}"))
}
