//! Every rule that the tree cites is in docs/design/PROTOCOL.md, and every rule there names the files that hold it and
//! the tests that would fail without it.

use crate::ops::{all_text, has_test};
use anyhow::Result;
use std::{collections::BTreeSet, path::Path};

/// Where the rules are.
const RULES: &str = "docs/design/PROTOCOL.md";
/// A citation is one of these words and a number.
const WORDS: &[&str] = &["PROTOCOL", "DELEGATIONS"];
/// Files that are read for citations.
const CITING: &[&str] = &["rs", "md", "proto", "toml"];

/// A rule that something holds: `### 13 Title`, and below it a list with an item for its files and one for its tests.
#[derive(Debug, PartialEq, Eq)]
struct Rule<'a> {
    number: u16,
    files: Vec<&'a str>,
    tests: Vec<&'a str>,
}

/// The number at the beginning of a text, and what follows it.
fn number(text: &str) -> Option<(u16, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    Some((digits.parse().ok()?, rest))
}

/// What stands in backticks in the list item that begins with `label`.
fn names<'a>(rule: &'a str, label: &str) -> Vec<&'a str> {
    let item = rule.split_once(label).map_or("", |(_, rest)| rest);
    let item = item.split("\n\n").next().unwrap_or_default();
    let item = item.split("\n- ").next().unwrap_or_default();
    item.split('`').skip(1).step_by(2).collect()
}

fn held(doc: &str) -> Vec<Rule<'_>> {
    let rule = |text| {
        let (number, _) = number(text)?;
        Some(Rule { number, files: names(text, "\n- Code:"), tests: names(text, "\n- Tests:") })
    };
    doc.split("\n### ").skip(1).filter_map(rule).collect()
}

/// Rules that are listed as not built: `| 27 | what it will say |`.
fn not_built(doc: &str) -> Vec<u16> {
    let rule = |line: &str| Some(number(line.strip_prefix("| ")?)?.0);
    doc.lines().filter_map(rule).collect()
}

/// Rules that a line cites: one number, `2, 17`, or `10-18 and 38` behind the word.
fn cited(line: &str) -> Vec<u16> {
    let mut out = Vec::new();
    for text in WORDS.iter().flat_map(|word| line.split(*word).skip(1)) {
        let mut next = text.strip_prefix(' ');
        while let Some((first, rest)) = next.and_then(number) {
            let (last, rest) = rest.strip_prefix('-').and_then(number).unwrap_or((first, rest));
            out.extend(first..=last);
            next = rest.strip_prefix(", ").or_else(|| rest.strip_prefix(" and "));
        }
    }
    out
}

/// What is wrong with the rules themselves.
fn judge(doc: &str, has_file: impl Fn(&str) -> bool, has_test: impl Fn(&str) -> bool) -> Vec<String> {
    let mut out = Vec::new();
    let mut seen: BTreeSet<u16> = BTreeSet::new();
    for number in held(doc).iter().map(|r| r.number).chain(not_built(doc)) {
        if !seen.insert(number) {
            out.push(format!("{RULES}: rule {number} is there twice"));
        }
    }
    for Rule { number, files, tests } in held(doc) {
        if files.is_empty() || tests.is_empty() {
            out.push(format!(
                "{RULES}: rule {number} names no file or no test: list it as not built, or say what holds it"
            ));
        }
        for file in files.into_iter().filter(|f| !has_file(f)) {
            out.push(format!("{RULES}: rule {number}: file `{file}` does not exist"));
        }
        for test in tests.into_iter().filter(|t| !has_test(t)) {
            out.push(format!("{RULES}: rule {number}: test `{test}` does not exist"));
        }
    }
    out
}

/// Problems in words.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let Ok(doc) = std::fs::read_to_string(root.join(RULES)) else { return Ok(vec![format!("{RULES} is missing")]) };
    let sources = all_text(root)?;
    let mut out = judge(&doc, |file| root.join(file).is_file(), |test| has_test(&sources, test));
    let known: BTreeSet<u16> = held(&doc).iter().map(|r| r.number).chain(not_built(&doc)).collect();
    for path in crate::files(root, CITING)? {
        let text = std::fs::read_to_string(&path)?;
        let name = path.strip_prefix(root)?.display();
        for (i, line) in text.lines().enumerate() {
            for rule in cited(line).into_iter().filter(|n| !known.contains(n)) {
                out.push(format!("{name}:{}: rule {rule} is not in {RULES}", i + 1));
            }
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOC: &str = "# Rules\n\n## 1 Part\n\n### 3 Held\nText with `code`.\n- Deviation: `none`.\n\
        - Code: `a.rs` `b.rs`\n- Tests: `one`\n  `two`\n\n## Not built\n\n| rule | what |\n|---|---|\n| 27 | later |\n";

    fn judged(doc: &str) -> Vec<String> {
        judge(doc, |file| file != "gone.rs", |test| test != "gone")
    }

    #[test]
    fn rules_are_read_with_what_holds_them() {
        assert_eq!(held(DOC), [Rule { number: 3, files: vec!["a.rs", "b.rs"], tests: vec!["one", "two"] }]);
        assert_eq!(not_built(DOC), [27]);
        assert_eq!(judged(DOC), [""; 0]);
    }

    #[test]
    fn rules_that_nothing_holds_are_noticed() {
        let one = |from: &str, to: &str| {
            let changed = DOC.replace(from, to);
            assert_ne!(changed, DOC, "nothing was changed");
            let problems = judged(&changed);
            assert_eq!(problems.len(), 1, "{problems:?}");
            problems.concat()
        };
        assert!(one("`b.rs`", "`gone.rs`").contains("rule 3: file `gone.rs`"));
        assert!(one("`two`", "`gone`").contains("rule 3: test `gone`"));
        assert!(one("- Code: `a.rs` `b.rs`\n", "").contains("not built"));
        assert!(one("`one`\n  `two`", "none").contains("not built"));
        assert!(one("| 27 |", "| 3 |").contains("twice"));
    }

    #[test]
    fn citations_are_single_numbers_lists_and_ranges() {
        assert_eq!(cited("/// The lease (PROTOCOL 13)."), [13]);
        assert_eq!(cited("PROTOCOL 2, 17: keys; PROTOCOL 24's transfer"), [2, 17, 24]);
        assert_eq!(cited("how PROTOCOL 10-12, 32 and 38 are done"), [10, 11, 12, 32, 38]);
        assert_eq!(cited("DELEGATIONS 53, and more"), [53]);
        assert_eq!(cited("PROTOCOL.md, PROTOCOL §6, a PROTOCOL"), [0u16; 0]);
    }
}
