//! Every promise of the docs has a test, and every citation names a promise.
//!
//! There are two kinds of promise. A protocol rule is a heading `### 13 Title` on a page of the design. A guarantee is
//! a list item that begins with a bold name, `- **Close-to-open.** ...`, on one of the [`GUARANTEES`] pages. A test
//! cites the promises that it checks in its doc comment:
//!
//! ```text
//! /// Checks: PROTOCOL 13, 14; SEMANTICS close-to-open.
//! ```
//!
//! Any other text may cite rules as `PROTOCOL 13`. Those rules must exist too, but the citation is not a test.

use crate::{
    links::{prose, slug},
    source::is_test_path,
};
use anyhow::Result;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// Directory of the pages that state the rules.
const RULES: &str = "docs/design/";
/// Pages that state the guarantees.
const GUARANTEES: &[&str] = &["docs/SEMANTICS.md", "docs/reference/EDGE-CASES.md"];
/// The words that precede the number of a rule and the name of a guarantee.
const RULE: &str = "PROTOCOL";
const GUARANTEE: &str = "SEMANTICS";
/// Start of the line on which a test cites promises.
const CHECKS: &str = "/// Checks:";
/// Extensions of the files that are read for citations.
const CITING: &[&str] = &["rs", "md", "proto", "toml"];
/// The citations in this file are examples.
const EXAMPLES: &str = "xtask/src/promises.rs";

/// Text of each file by its path below the workspace root.
type Tree = BTreeMap<String, String>;

/// Problems in words.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let mut tree = Tree::new();
    for path in crate::files(root, CITING)? {
        tree.insert(path.strip_prefix(root)?.to_string_lossy().into_owned(), std::fs::read_to_string(&path)?);
    }
    tree.remove(EXAMPLES);
    Ok(judge(&tree))
}

fn judge(tree: &Tree) -> Vec<String> {
    let (mut out, mut promises, mut tested) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for (path, text) in tree {
        for (line, promise) in stated(path, text) {
            if let Some(first) = promises.insert(promise.clone(), format!("{path}:{line}")) {
                out.push(format!("{path}:{line}: {promise} is also at {first}"));
            }
        }
    }
    for (path, text) in tree {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (index, line) in lines.iter().enumerate() {
            let mut problem = |text: &str| out.push(format!("{path}:{}: {text}", index + 1));
            let cited = match line.strip_prefix(CHECKS).filter(|_| path.ends_with(".rs")) {
                None => cited_rules(line),
                Some(list) => {
                    let cited = checked(list);
                    if cited.is_empty() {
                        problem(&format!("write \"{CHECKS} {RULE} NUMBER, ...; {GUARANTEE} NAME, ...\""));
                    } else if is_above_a_test(path, &lines[index..]) {
                        tested.extend(cited.iter().cloned());
                    } else {
                        problem("this line belongs directly above a test");
                    }
                    cited
                }
            };
            for promise in cited.iter().filter(|promise| !promises.contains_key(*promise)) {
                problem(&format!("the docs have no {promise}"));
            }
        }
    }
    for (promise, place) in promises.iter().filter(|(promise, _)| !tested.contains(*promise)) {
        out.push(format!("{place}: no test has \"{CHECKS} {promise}.\""));
    }
    out
}

/// The promises that a file states, each with its line number and in the form in which it is cited.
fn stated(path: &str, text: &str) -> Vec<(usize, String)> {
    let promise: fn(&str) -> Option<String> = if GUARANTEES.contains(&path) {
        |line| Some(format!("{GUARANTEE} {}", slug(line.strip_prefix("- **")?.split_once("**")?.0)))
    } else if path.starts_with(RULES) && path.ends_with(".md") {
        |line| Some(format!("{RULE} {}", line.strip_prefix("### ")?.split_once(' ')?.0.parse::<u16>().ok()?))
    } else {
        return Vec::new();
    };
    (1..).zip(prose(text)).filter_map(|(number, line)| Some((number, promise(line)?))).collect()
}

/// The promises in the list after [`CHECKS`]; none if it does not begin with a kind of promise.
fn checked(list: &str) -> Vec<String> {
    let (mut out, mut kind) = (Vec::new(), None);
    for word in list.split([' ', ',', ';', '.']).filter(|word| !word.is_empty()) {
        match kind {
            _ if [RULE, GUARANTEE].contains(&word) => kind = Some(word),
            Some(kind) => out.push(format!("{kind} {word}")),
            None => break,
        }
    }
    out
}

/// Whether these lines begin with the comments and attributes of a test. In a test file any function counts, because
/// the suites with their own `main` have no `#[test]`.
fn is_above_a_test(path: &str, lines: &[&str]) -> bool {
    let is_header = |line: &str| line.starts_with("//") || line.starts_with("#[");
    let (header, item) = lines.split_at(lines.iter().take_while(|line| is_header(line)).count());
    let is_function = item.first().is_some_and(|line| line.split(' ').any(|word| word == "fn"));
    let is_test = header.iter().any(|line| line.starts_with("#[test]") || line.starts_with("#[tokio::test"));
    is_function && (is_test || is_test_path(path))
}

/// The number at the beginning of a text, and what follows it.
fn number(text: &str) -> Option<(u16, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    Some((digits.parse().ok()?, rest))
}

/// The rules that a line of text cites: one number, `2, 17`, or `10-18 and 38` after [`RULE`].
fn cited_rules(line: &str) -> Vec<String> {
    let mut out = Vec::new();
    for text in line.split(RULE).skip(1) {
        let mut next = text.strip_prefix(' ');
        while let Some((first, rest)) = next.and_then(number) {
            let (last, rest) = rest.strip_prefix('-').and_then(number).unwrap_or((first, rest));
            out.extend((first..=last).map(|rule| format!("{RULE} {rule}")));
            next = rest.strip_prefix(", ").or_else(|| rest.strip_prefix(" and "));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [(&str, &str); 5] = [
        ("docs/SEMANTICS.md", "# S\n\n- **Close-to-open.** Text.\n  - **Nested.** No.\n- Plain **bold**.\n"),
        ("docs/reference/EDGE-CASES.md", "- **`O_APPEND` writes.** Text.\n"),
        ("docs/design/a.md", "## 2 Part\n### 3 Rule\n### 64-bit cookies\n```\n### 4 Example\n```\n"),
        ("a/src/lib.rs", "// See PROTOCOL 3.\n/// Checks: PROTOCOL 3; SEMANTICS close-to-open.\n#[test]\nfn a() {}\n"),
        ("a/tests/it.rs", "/// Checks: SEMANTICS o_append-writes.\n/// More.\npub async fn b() {}\n"),
    ];

    /// Problems of the tree after one replacement in all its files.
    fn judged(from: &str, to: &str) -> Vec<String> {
        assert!(FILES.iter().any(|(_, text)| text.contains(from)), "no file has {from}");
        judge(&FILES.iter().map(|(path, text)| ((*path).to_owned(), text.replace(from, to))).collect())
    }

    #[test]
    fn promises_with_tests_pass() {
        assert_eq!(judged("Text", "Words"), [""; 0]);
        assert_eq!(judged("3; SEMANTICS", "3, SEMANTICS"), [""; 0]);
        assert_eq!(judged("#[test]", "#[tokio::test(start_paused = true)]\n#[ignore]"), [""; 0]);
    }

    #[test]
    fn a_promise_without_a_test_is_reported() {
        assert_eq!(judged("PROTOCOL 3; ", ""), ["docs/design/a.md:2: no test has \"/// Checks: PROTOCOL 3.\""]);
        assert_eq!(
            judged("- Plain **bold**.", "- **New names.** Text."),
            ["docs/SEMANTICS.md:5: no test has \"/// Checks: SEMANTICS new-names.\""]
        );
    }

    #[test]
    fn a_citation_of_no_promise_is_reported() {
        assert_eq!(judged("See PROTOCOL 3", "See PROTOCOL 4"), ["a/src/lib.rs:1: the docs have no PROTOCOL 4"]);
        assert_eq!(judged("3; ", "3, 2; "), ["a/src/lib.rs:2: the docs have no PROTOCOL 2"]);
        assert_eq!(judged("-writes.", "-writes, nested."), ["a/tests/it.rs:1: the docs have no SEMANTICS nested"]);
    }

    #[test]
    fn a_promise_is_stated_once() {
        assert_eq!(judged("64-bit", "3 Other"), ["docs/design/a.md:3: PROTOCOL 3 is also at docs/design/a.md:2"]);
    }

    #[test]
    fn a_citation_counts_only_above_a_test() {
        for (from, to) in [("#[test]\n", ""), ("#[test]\n", "\n#[test]\n"), ("fn a() {}", "struct A;")] {
            let problems = judged(from, to);
            assert_eq!(problems[0], "a/src/lib.rs:2: this line belongs directly above a test");
            assert_eq!(problems.len(), 3, "both promises have lost their test: {problems:?}");
        }
    }

    #[test]
    fn a_list_without_a_kind_of_promise_is_reported() {
        let problems = judged("SEMANTICS o_append", "o_append");
        assert!(problems[0].starts_with("a/tests/it.rs:1: write "), "{problems:?}");
    }

    #[test]
    fn text_cites_single_rules_lists_and_ranges() {
        let numbers = |line: &str| cited_rules(line).join(",").replace("PROTOCOL ", "");
        assert_eq!(numbers("/// The lease (PROTOCOL 13)."), "13");
        assert_eq!(numbers("PROTOCOL 2, 17: keys; PROTOCOL 24's transfer"), "2,17,24");
        assert_eq!(numbers("how PROTOCOL 10-12, 32 and 38 are done"), "10,11,12,32,38");
        assert_eq!(numbers("PROTOCOL.md, a PROTOCOL"), "");
    }
}
