//! How sources and documents read (CONTRIBUTING.md): no comment leaves open who acts, and no line is too wide.

use crate::source::is_product;
use anyhow::Result;
use std::path::Path;

/// Widest line of a Rust file. rustfmt leaves comments and texts as they are.
pub const COLUMNS_MAX: usize = 120;
/// Widest line of a document.
const DOCUMENT_COLUMNS_MAX: usize = 140;
/// In documents that a test writes. Their rows are as wide as the texts in the code make them.
const WRITTEN: &str = "\n<!-- Written from the code by: ";

const PRONOUNS: &[&str] = &["somebody", "nobody", "whoever", "anybody", "everybody", "none is", "that one"];

/// Comments of the product.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Comments {
    /// Lines that are nothing else.
    pub lines: usize,
    /// Indefinite pronouns in them.
    pub pronouns: usize,
}

impl Comments {
    /// Adds those of a file, by its path below the workspace root.
    pub fn add(&mut self, path: &str, text: &str) {
        for line in text.lines().filter(|l| is_product(path) && is_comment(l)) {
            self.lines += 1;
            self.pronouns += pronouns(line);
        }
    }
    /// Pronouns in 1,000 lines.
    pub fn pronouns_per_thousand(self) -> f64 {
        self.pronouns as f64 * 1000.0 / self.lines.max(1) as f64
    }
}

fn pronouns(line: &str) -> usize {
    let line = line.to_lowercase();
    PRONOUNS.iter().map(|p| line.matches(*p).count()).sum()
}

/// Whether a line is a comment and nothing else.
pub fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with("//")
}

/// Whether a line is too wide.
pub fn is_wide(line: &str) -> bool {
    line.chars().count() > COLUMNS_MAX
}

/// Problems of a file, by its path below the workspace root.
fn judge(path: &str, text: &str) -> Vec<String> {
    let mut out = Vec::new();
    for (line, number) in text.lines().zip(1_usize..) {
        if is_wide(line) {
            out.push(format!("{path}:{number}: wider than {COLUMNS_MAX} columns"));
        }
        if is_product(path) && is_comment(line) && pronouns(line) > 0 {
            out.push(format!("{path}:{number}: name who acts, without any of {PRONOUNS:?}"));
        }
    }
    out
}

/// Whether a line of a document is too wide. A single word may be, such as a link: nothing could break it.
fn is_wide_text(line: &str) -> bool {
    let words = line.trim_start().trim_start_matches("- ");
    line.chars().count() > DOCUMENT_COLUMNS_MAX && words.contains(' ')
}

/// Problems of a document. Rows of tables may have any width: Markdown cannot wrap them.
fn judge_document(path: &str, text: &str) -> Vec<String> {
    let is_row = |prose: &str| prose.trim_start().starts_with('|');
    let lines = text.lines().zip(crate::links::prose(text)).zip(1_usize..);
    let wide = lines.filter(|((line, prose), _)| is_wide_text(line) && !is_row(prose) && !text.contains(WRITTEN));
    wide.map(|(_, number)| format!("{path}:{number}: wider than {DOCUMENT_COLUMNS_MAX} columns")).collect()
}

/// Problems in words.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let mut out = Vec::new();
    for path in crate::files(root, &["md", "rs"])? {
        let (name, text) = (path.strip_prefix(root)?.to_string_lossy(), std::fs::read_to_string(&path)?);
        out.extend(if name.ends_with(".md") { judge_document(&name, &text) } else { judge(&name, &text) });
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pronouns_count_in_comments_of_the_product() {
        let text = "//! Somebody told nobody.\nlet nobody = 1; // whoever\n    // The kernel waits: none is left.\n";
        let mut comments = Comments::default();
        comments.add("master/src/lib.rs", text);
        assert_eq!(comments, Comments { lines: 2, pronouns: 3 });
        comments.add("master/tests/it/main.rs", text);
        comments.add("chaos-tests/src/lib.rs", text);
        assert_eq!(comments.lines, 2);
        assert_eq!(comments.pronouns_per_thousand(), 1500.0);
    }

    #[test]
    fn columns_are_characters() {
        assert!(!is_wide(&"ä".repeat(COLUMNS_MAX)));
        assert!(is_wide(&"ä".repeat(COLUMNS_MAX + 1)));
    }

    #[test]
    fn each_line_that_breaks_a_rule_is_named() {
        let wide = "x".repeat(COLUMNS_MAX + 1);
        let text = format!("// The kernel waits.\n// Whoever comes next waits.\n{wide}\nlet nobody = 1;\n");
        let problems = judge("master/src/lib.rs", &text);
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(problems[0].starts_with("master/src/lib.rs:2: name who acts"), "{problems:?}");
        assert!(problems[1].starts_with("master/src/lib.rs:3: wider"), "{problems:?}");
        assert_eq!(judge("master/tests/it/main.rs", &text).len(), 1, "comments of tests do not count");
    }

    #[test]
    fn wide_lines_of_documents_are_named_unless_nothing_can_break_them() {
        let (fits, wide) = ("ä ".repeat(DOCUMENT_COLUMNS_MAX / 2), "ä ".repeat(DOCUMENT_COLUMNS_MAX / 2) + "b");
        let link = format!("[a](https://example.com/{})", "x".repeat(DOCUMENT_COLUMNS_MAX));
        let text = format!("# A\n\n{fits}\n{wide}\n- {link}\n- See {link}\n\n| {wide} |\n\n```\n| {wide}\n```\n");
        let problems = judge_document("docs/A.md", &text);
        let places: Vec<&str> = problems.iter().filter_map(|p| p.split(": ").next()).collect();
        assert_eq!(places, ["docs/A.md:4", "docs/A.md:6", "docs/A.md:11"]);
        assert_eq!(judge_document("docs/A.md", &format!("# A\n{WRITTEN}x -->\n\n{wide}\n")), [""; 0]);
    }
}
