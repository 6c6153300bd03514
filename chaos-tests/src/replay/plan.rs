//! What a workload does, and how its processes pass that to each other on their command lines.

use super::inject::Injection;
use anyhow::{Context, Result, bail};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

/// What to run.
#[derive(Clone, Debug)]
pub struct WorkPlan {
    /// An existing empty directory of the file system under test.
    pub dir: PathBuf,
    /// Outside of it: report, expected tree, copies of contents.
    pub out: PathBuf,
    /// Everything but the scheduling follows from it.
    pub seed: u64,
    /// Steps of each thread; None = until `stop` is set.
    pub steps: Option<u64>,
    /// Only these jobs; empty = all.
    pub only: Vec<String>,
    /// Processes of the fcntl job.
    pub lockers: u64,
    /// A call that takes longer than this is a hang and ends the process.
    pub hang: Duration,
    /// Injected corruption.
    pub inject: Option<Injection>,
    /// Pause between two steps of a thread, for machines where other things have to run, too.
    pub pace: Duration,
}

impl WorkPlan {
    /// All jobs, without a limit.
    pub fn new(dir: &Path, out: &Path, seed: u64) -> WorkPlan {
        WorkPlan {
            dir: dir.into(),
            out: out.into(),
            seed,
            steps: None,
            only: Vec::new(),
            lockers: 3,
            hang: Duration::from_secs(180),
            inject: None,
            pace: Duration::ZERO,
        }
    }
    /// Where the report is written.
    pub fn report(&self) -> PathBuf {
        self.out.join("report.json")
    }
    /// Where the expected tree is written.
    pub fn shadow(&self) -> PathBuf {
        self.out.join("shadow.json")
    }
    /// Where copies of contents are.
    pub fn copies(&self) -> PathBuf {
        self.out.join("copies")
    }
    /// Whether a job is to run.
    pub fn wants(&self, job: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|o| o == job)
    }
}

/// Words that give the same plan again.
pub fn words(plan: &WorkPlan) -> Vec<String> {
    let mut out = vec![
        "--dir".into(),
        plan.dir.display().to_string(),
        "--out".into(),
        plan.out.display().to_string(),
        "--seed".into(),
        plan.seed.to_string(),
        "--lockers".into(),
        plan.lockers.to_string(),
        "--hang-ms".into(),
        plan.hang.as_millis().to_string(),
    ];
    if !plan.pace.is_zero() {
        out.extend(["--pace-ms".into(), plan.pace.as_millis().to_string()]);
    }
    if let Some(steps) = plan.steps {
        out.extend(["--steps".into(), steps.to_string()]);
    }
    if !plan.only.is_empty() {
        out.extend(["--only".into(), plan.only.join(",")]);
    }
    if let Some(inject) = plan.inject {
        out.extend(["--plant".into(), inject.name().into()]);
    }
    out
}

/// Options of a workload process, by name.
pub struct Args(pub BTreeMap<String, String>);

impl Args {
    /// From `--KEY VALUE ...`.
    pub fn parse(words: &[String]) -> Result<Args> {
        let mut out = BTreeMap::new();
        for pair in words.chunks(2) {
            match pair {
                [key, value] if key.starts_with("--") => out.insert(key[2..].to_owned(), value.clone()),
                _ => bail!("{pair:?}: options are --KEY VALUE"),
            };
        }
        Ok(Args(out))
    }
    /// An option that must be there.
    pub fn text(&self, key: &str) -> Result<&str> {
        self.0.get(key).map(String::as_str).with_context(|| format!("--{key} is missing"))
    }
    /// An option that is a number.
    pub fn number(&self, key: &str) -> Result<Option<u64>> {
        self.0.get(key).map(|v| v.parse().with_context(|| format!("--{key} {v}"))).transpose()
    }
    /// The plan that they describe, see [`words`].
    pub fn plan(&self) -> Result<WorkPlan> {
        let (dir, out) = (PathBuf::from(self.text("dir")?), PathBuf::from(self.text("out")?));
        let mut plan = WorkPlan::new(&dir, &out, self.number("seed")?.context("--seed is missing")?);
        plan.steps = self.number("steps")?;
        plan.lockers = self.number("lockers")?.unwrap_or(plan.lockers);
        plan.pace = self.number("pace-ms")?.map_or(plan.pace, Duration::from_millis);
        plan.hang = self.number("hang-ms")?.map_or(plan.hang, Duration::from_millis);
        if let Some(only) = self.0.get("only") {
            plan.only = only.split(',').map(str::to_owned).collect();
        }
        plan.inject = self.0.get("plant").map(|p| p.parse::<Injection>()).transpose().map_err(anyhow::Error::msg)?;
        Ok(plan)
    }
}
