//! Tests of meta-state name each operation, and CONTRIBUTING.md names each place that a new row in a table of `types`
//! touches.

use crate::source::is_product;
use anyhow::{Result, anyhow};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::path::Path;

/// The table of the operations.
const OPERATIONS: &str = "libs/types/src/ops/mod.rs";
/// Where contributors read what they must touch.
const GUIDE: &str = "CONTRIBUTING.md";
/// Parts of the guide that list all places.
const PARTS: &[&str] = &["How to add an operation", "How to add a call to the masters"];

/// The rows of a table: the words on the top level of the first braces behind the word `head`.
fn rows(tokens: TokenStream, head: &str) -> Option<Vec<String>> {
    let word = |token: TokenTree| match token {
        TokenTree::Ident(word) => Some(word.to_string()),
        _ => None,
    };
    let mut before = None;
    for token in tokens {
        if let TokenTree::Group(group) = &token {
            if group.delimiter() == Delimiter::Brace && before.as_deref() == Some(head) {
                return Some(group.stream().into_iter().filter_map(word).collect());
            }
            if let Some(found) = rows(group.stream(), head) {
                return Some(found);
            }
        }
        before = word(token);
    }
    None
}

/// All Rust sources below `dir`, one after the other.
fn all_text(dir: &Path) -> Result<String> {
    let mut out = String::new();
    if dir.exists() {
        for file in crate::rust_files(dir)? {
            out.push_str(&std::fs::read_to_string(file)?);
        }
    }
    Ok(out)
}

/// Problems in words.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let mut out = Vec::new();
    let table = std::fs::read_to_string(root.join(OPERATIONS))?;
    let table = table.parse::<TokenStream>().map_err(|e| anyhow!("{OPERATIONS}: {e}"))?;
    let tests = all_text(&root.join("libs/meta-state/tests"))?;
    for kind in ["Write", "Read"] {
        let Some(ops) = rows(table.clone(), kind) else {
            out.push(format!("{OPERATIONS}: there is no table of {kind}"));
            continue;
        };
        for op in ops {
            if !tests.contains(&format!("{kind}::{op}")) && !tests.contains(&format!("{op} {{")) {
                out.push(format!("{kind}::{op}: no test in libs/meta-state/tests names it"));
            }
        }
    }
    out.extend(guide(root)?);
    Ok(out)
}

/// A part of the guide: something to copy from, and the places that name it, each at the beginning of a numbered item.
#[derive(Debug, PartialEq, Eq)]
struct HowTo<'a> {
    example: &'a str,
    places: Vec<&'a str>,
}

impl<'a> HowTo<'a> {
    fn read(guide: &'a str, part: &str) -> Option<HowTo<'a>> {
        let (_, text) = guide.split_once(&format!("\n## {part}\n"))?;
        let text = text.split("\n## ").next()?;
        let place = |line: &'a str| {
            let (number, rest) = line.split_once(". `")?;
            number.parse::<u8>().ok()?;
            rest.split('`').next()
        };
        Some(HowTo { example: text.split('`').nth(1)?, places: text.lines().filter_map(place).collect() })
    }

    /// Whether code names the example; comments do not count.
    fn is_in(&self, text: &str) -> bool {
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_')).any(|word| word == self.example)
    }

    /// What is wrong with the places; `files` are those that name the example.
    fn judge(&self, files: &[String]) -> Vec<String> {
        let within = |file: &str, place: &str| {
            file.strip_prefix(place).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let missing = files.iter().filter(|f| is_product(f) && !self.places.iter().any(|place| within(f, place)));
        let missing = missing.map(|file| format!("it leaves out {file}, which names {}", self.example));
        let stale = self.places.iter().filter(|place| !files.iter().any(|f| within(f, place)));
        missing.chain(stale.map(|place| format!("nothing in {place} names {}", self.example))).collect()
    }
}

/// The guide names each place that a new row touches, and no other.
fn guide(root: &Path) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(root.join(GUIDE))?;
    let mut sources = Vec::new();
    for path in crate::files(root, &["rs", "proto"])? {
        sources.push((path.strip_prefix(root)?.to_string_lossy().into_owned(), std::fs::read_to_string(&path)?));
    }
    let judge = |part: &str| {
        let Some(how) = HowTo::read(&text, part) else { return vec!["it is missing".to_owned()] };
        let naming = sources.iter().filter(|(_, text)| how.is_in(text));
        how.judge(&naming.map(|(file, _)| file.clone()).collect::<Vec<_>>())
    };
    let problems = |part: &&str| judge(part).into_iter().map(|p| format!("{GUIDE}, {part}: {p}")).collect::<Vec<_>>();
    Ok(PARTS.iter().flat_map(problems).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUIDE: &str = "# Guide\n\n## Other\n1. `x`: y\n\n## Add\n\n`Small` is small.\n\n\
        1. `a/src/table.rs`: a row, and `more`\n2. `b/src`: code\n   `c`\n10. `b/tests`: a test\n\n\
        ## Last\n1. `z`: y\n";

    #[test]
    fn rows_are_the_words_on_the_top_level_of_a_table() {
        let text = "//! Write { Comment }\nmacro_rules! all { ($m:ident) => { $m! {\n\
            Write { /// One.\n0 One { name: \"one\", key: |x| x.key } 1 Two { name: \"two\" } }\n\
            Read { Three { fields: { /// F.\nfield: u8 } } } } } }\nimpl Write { fn four() {} }";
        let rows = |head: &str| rows(text.parse().unwrap(), head);
        assert_eq!(rows("Write").unwrap(), ["One", "Two"]);
        assert_eq!(rows("Read").unwrap(), ["Three"]);
        assert_eq!(rows("Other"), None);
    }

    #[test]
    fn a_guide_that_leaves_out_a_place_or_names_too_many_is_noticed() {
        let how = HowTo::read(GUIDE, "Add").unwrap();
        assert_eq!(how, HowTo { example: "Small", places: vec!["a/src/table.rs", "b/src", "b/tests"] });
        assert_eq!(HowTo::read(GUIDE, "Gone"), None);

        let judged = |files: &[&str]| how.judge(&files.iter().map(|f| (*f).to_owned()).collect::<Vec<_>>());
        let all = ["a/src/table.rs", "b/src/c.rs", "b/tests/it.rs"];
        assert_eq!(judged(&all), [""; 0]);
        assert_eq!(judged(&[&all[..], &["d/tests/it.rs"]].concat()), [""; 0], "tests may be left out");
        let more = judged(&[&all[..], &["b/src2/d.rs"]].concat());
        assert_eq!(more, ["it leaves out b/src2/d.rs, which names Small"]);
        assert_eq!(judged(&all[1..]), ["nothing in a/src/table.rs names Small"]);
    }

    #[test]
    fn only_code_that_names_the_example_counts() {
        let how = HowTo::read(GUIDE, "Add").unwrap();
        assert!(how.is_in("    X::Small(y) => 1,"));
        assert!(!how.is_in("    // Small\nSmaller, SMALL, small_Small"));
    }
}
