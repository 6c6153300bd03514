//! What the checks have found: for users, for scripts, and as the end of the command. No check is in here.

use crate::{out::plain, table::Table};
use anyhow::{Result, ensure};
use serde::Serialize;
use serde_json::{Value, json as j};

/// Stands before a remedy: as wide as the column of the verdicts.
const INDENT: &str = "      ";

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// All is well.
    Ok,
    /// It works, and may hurt.
    Warn,
    /// It does not work.
    Fail,
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Warn => "warn",
            Verdict::Fail => "FAIL",
        }
    }
}

/// What one check has found. Scripts rely on the names of the fields and of the checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Name of the check.
    check: &'static str,
    /// What was looked at, where there may be several: an address, a mount point, a directory.
    subject: String,
    pub(super) verdict: Verdict,
    /// What was seen.
    detail: String,
    /// What to do; empty when all is well.
    remedy: String,
}

impl Finding {
    /// All is well.
    pub fn ok(check: &'static str, subject: impl Into<String>, detail: impl Into<String>) -> Finding {
        let (subject, detail) = (subject.into(), detail.into());
        Finding { check, subject, verdict: Verdict::Ok, detail, remedy: String::new() }
    }

    /// It works, and may hurt.
    pub fn warn(
        check: &'static str,
        subject: impl Into<String>,
        detail: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding { verdict: Verdict::Warn, remedy: remedy.into(), ..Finding::ok(check, subject, detail) }
    }

    /// It does not work.
    pub fn fail(
        check: &'static str,
        subject: impl Into<String>,
        detail: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding { verdict: Verdict::Fail, remedy: remedy.into(), ..Finding::ok(check, subject, detail) }
    }
}

/// The text for users: a line for each finding, with the remedy below it.
pub fn text(findings: &[Finding]) -> String {
    let mut table = Table::default();
    for f in findings {
        table.row([&f.verdict.word(), &format!("{} {}", f.check, f.subject).trim_end(), &f.detail]);
    }
    let table = table.to_string();
    let with_remedy = |(line, f): (&str, &Finding)| match f.remedy.as_str() {
        "" => format!("{line}\n"),
        remedy => format!("{line}\n{INDENT}{}\n", plain(remedy)),
    };
    table.lines().zip(findings).map(with_remedy).collect()
}

/// For scripts.
pub fn value(findings: &[Finding]) -> Value {
    j!({"ok": failed(findings) == 0, "findings": findings})
}

/// The end of the command. Warnings are no error.
///
/// # Errors
/// A check has failed.
pub fn end(findings: &[Finding]) -> Result<()> {
    let failed = failed(findings);
    ensure!(failed == 0, "{failed} of {} checks failed", findings.len());
    Ok(())
}

fn failed(findings: &[Finding]) -> usize {
    findings.iter().filter(|f| f.verdict == Verdict::Fail).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_aligned_and_each_that_is_not_ok_has_its_remedy_below() {
        let all = [
            Finding::ok("fuse-device", "", "/dev/fuse can be opened"),
            Finding::warn("mount", "/mnt/home", "its client: it waits", "see: fusefs status"),
            Finding::fail("master", "10.0.0.1:7000", "Connection\nrefused", "start\x1b[2J it"),
        ];
        let expected = "ok    fuse-device           /dev/fuse can be opened\n\
                        warn  mount /mnt/home       its client: it waits\n      see: fusefs status\n\
                        FAIL  master 10.0.0.1:7000  Connection\\nrefused\n      start\\u{1b}[2J it\n";
        assert_eq!(text(&all), expected);
        assert_eq!(text(&[]), "");
    }

    #[test]
    fn only_a_failed_check_is_an_error() {
        let (ok, warn) = (Finding::ok("a", "", ""), Finding::warn("b", "", "", "c"));
        assert!(end(&[ok.clone(), warn.clone()]).is_ok());
        assert_eq!(value(std::slice::from_ref(&warn))["ok"], true);
        let failed = [ok, warn, Finding::fail("c", "", "", "d")];
        assert_eq!(end(&failed).unwrap_err().to_string(), "1 of 3 checks failed");
        assert_eq!(value(&failed)["ok"], false);
    }
}
