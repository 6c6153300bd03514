//! `fusefs backup verify`.

use super::{DAMAGED, source};
use crate::{args::BackupSourceArgs, out::plain, show::json};
use anyhow::Result;
use fusefs_admin::backup::{PointVerdict, verify};
use serde_json::{Value, json as j};
use std::process::ExitCode;

pub(super) async fn run(a: &BackupSourceArgs) -> Result<ExitCode> {
    let verdicts = verify(&source(a.url.as_deref(), &a.bucket, &a.cluster).await?, a.volume.as_deref()).await?;
    let damaged = verdicts.iter().filter(|verdict| !verdict.problems.is_empty()).count();
    if a.output.json {
        json(&verdicts.iter().map(value).collect::<Vec<_>>())?;
    } else {
        verdicts.iter().for_each(|verdict| println!("{}", plain(&line(verdict))));
        println!("{} checked, {damaged} damaged", verdicts.len());
    }
    Ok(if damaged == 0 { ExitCode::SUCCESS } else { ExitCode::from(DAMAGED) })
}

/// For scripts.
pub(in crate::cmd) fn value(v: &PointVerdict) -> Value {
    j!({"volume": v.volume, "point": v.point, "problems": v.problems, "sound_before": v.before,
        "external_bytes": v.external_bytes})
}

fn line(v: &PointVerdict) -> String {
    let Some(point) = v.point else { return v.problems.join("; ") };
    let verdict = if v.problems.is_empty() { "ok".into() } else { format!("DAMAGED: {}", v.problems.join("; ")) };
    let offer = v.before.map(|before| format!("; the point before it, {}@{before}, is sound", v.volume));
    let needs = (v.external_bytes > 0)
        .then(|| format!("; it depends on its source for {}", crate::show::bytes(v.external_bytes)));
    format!("{}@{point}: {verdict}{}{}", v.volume, needs.unwrap_or_default(), offer.unwrap_or_default())
}
