//! References to the manual lead somewhere: relative links, images and anchors in Markdown, and paths of pages in any
//! text file. No heading has a date. URLs are not checked, so that the result does not depend on a network.

use anyhow::Result;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// Text of each file by its path below the workspace root; empty for a binary file. Targets are looked up here and not
/// on the disk, because some file systems ignore case and GitHub does not.
type Tree = BTreeMap<String, String>;

/// Directory of the manual.
const MANUAL: &str = "docs/";
/// Hidden directories that have sources.
const HIDDEN: &[&str] = &[".cargo", ".ci", ".github"];
/// The unit tests in this directory name pages that do not exist.
const CHECKS: &str = "xtask/src/";

/// Problems in words.
pub fn check(root: &Path) -> Result<Vec<String>> {
    Ok(judge(&read_tree(root)?))
}

/// Reads the directories and not git's index: a source archive has none, and a new page counts before it is added.
fn read_tree(root: &Path) -> Result<Tree> {
    let (mut tree, mut stack) = (Tree::new(), vec![root.to_path_buf()]);
    while let Some(dir) = stack.pop() {
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if entry.file_type()?.is_dir() {
                if name != "target" && (HIDDEN.contains(&name.as_str()) || !name.starts_with('.')) {
                    stack.push(path);
                }
            } else if path.is_file() {
                let text = String::from_utf8(fs::read(&path)?).unwrap_or_default();
                tree.insert(path.strip_prefix(root)?.to_string_lossy().into_owned(), text);
            }
        }
    }
    Ok(tree)
}

fn judge(tree: &Tree) -> Vec<String> {
    let pages = tree.iter().filter(|(path, _)| path.ends_with(".md"));
    let anchors: BTreeMap<&str, _> = pages.map(|(path, text)| (path.as_str(), anchors(text))).collect();
    let fault = |file: &str, anchor: &str| {
        let directory = format!("{file}/");
        if !file.is_empty() && !tree.contains_key(file) && !tree.keys().any(|path| path.starts_with(&directory)) {
            return Some(format!("{file} does not exist"));
        }
        let missing = !anchor.is_empty() && anchors.get(file).is_some_and(|known| !known.contains(anchor));
        missing.then(|| format!("{file} has no anchor #{anchor}"))
    };
    let mut out = Vec::new();
    for (path, text) in tree {
        // A set, because a link into the manual is also a mention of its page.
        let mut found = BTreeSet::new();
        let checked = text.split("\n#[cfg(test)]").next().filter(|_| path.starts_with(CHECKS)).unwrap_or(text);
        for (line, number) in checked.lines().zip(1_usize..) {
            found.extend(mentions(line).filter_map(|(file, anchor)| fault(file, anchor)).map(|f| (number, f)));
        }
        if path.ends_with(".md") {
            for (number, target) in links(text).into_iter().filter(|(_, target)| !is_url(target)) {
                let (file, anchor) = target.split_once('#').unwrap_or((&target, ""));
                let outside = || Some(format!("{target} is outside the repository"));
                found.extend(resolve(path, file).map_or_else(outside, |f| fault(&f, anchor)).map(|f| (number, f)));
            }
            let dated = headings(text).into_iter().filter(|(_, heading)| has_date(heading));
            found.extend(dated.map(|(number, _)| (number, "dated heading; history belongs in commits".to_owned())));
        }
        out.extend(found.into_iter().map(|(number, fault)| format!("{path}:{number}: {fault}")));
    }
    out
}

/// Pages of the manual that a line names by their path from the root, each with its anchor or "".
fn mentions(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let words = line.split(|c: char| !c.is_alphanumeric() && !"-_./#:".contains(c)).filter(|w| !w.contains("://"));
    words.filter_map(|word| {
        let (before, path) = word.split_at(word.find(MANUAL)?);
        if before.ends_with(|c: char| c.is_alphanumeric() || "-_".contains(c)) {
            return None;
        }
        let (file, rest) = path.split_at(path.find(".md")? + ".md".len());
        let anchor = rest.strip_prefix('#').and_then(|anchor| anchor.split(['.', ':', '/']).next());
        Some((file, anchor.unwrap_or_default()))
    })
}

fn is_url(target: &str) -> bool {
    let is_scheme = |word: &str| word.chars().all(|c| c.is_ascii_alphabetic());
    target.starts_with("//") || target.split_once(':').is_some_and(|(scheme, _)| is_scheme(scheme))
}

/// Path from the root of what `page` links to as `target`; `None` above the root.
fn resolve(page: &str, target: &str) -> Option<String> {
    if target.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts: Vec<&str> = if target.starts_with('/') { Vec::new() } else { page.split('/').collect() };
    parts.pop();
    for part in target.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    Some(parts.join("/").replace("%20", " "))
}

/// The lines of a page, with those of fenced code blocks left empty.
pub fn prose(text: &str) -> Vec<&str> {
    let (mut out, mut open) = (Vec::new(), None);
    for line in text.lines() {
        let trimmed = line.trim();
        let rest = trimmed.trim_start_matches(if trimmed.starts_with('~') { '~' } else { '`' });
        let fence = &trimmed[..trimmed.len() - rest.len()];
        match open {
            Some(opening) if fence.starts_with(opening) && rest.is_empty() => open = None,
            None if fence.len() >= 3 && !rest.contains('`') => open = Some(fence),
            _ => {}
        }
        out.push(if open.is_some() || fence.len() >= 3 && rest.is_empty() { "" } else { line });
    }
    out
}

/// A page without its code blocks and code spans. Line numbers stay.
fn without_code(text: &str) -> String {
    let prose = prose(text).join("\n");
    let (mut out, mut rest) = (String::new(), prose.as_str());
    while let Some(start) = rest.find('`') {
        out.push_str(&rest[..start]);
        let after = rest[start..].trim_start_matches('`');
        let ticks = &rest[start..rest.len() - after.len()];
        rest = match after.split_once(ticks) {
            // A span ends within its paragraph.
            Some((code, behind)) if !code.contains("\n\n") => {
                out.extend(code.chars().map(|c| if c == '\n' { c } else { 'x' }));
                behind
            }
            _ => after,
        };
    }
    out + rest
}

/// Values of an HTML attribute in a line.
fn attributes<'a>(line: &'a str, name: &str) -> Vec<&'a str> {
    line.split(&format!(" {name}=\"")).skip(1).filter_map(|rest| rest.split('"').next()).collect()
}

/// Targets of the links, images and link definitions of a page, with their line numbers.
fn links(text: &str) -> Vec<(usize, String)> {
    let mut out = Vec::new();
    for (line, number) in without_code(text).lines().zip(1_usize..) {
        let definition = line.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
        let definition = definition.filter(|(label, _)| !label.starts_with('^') && !label.contains(']'));
        let markdown = line.split("](").skip(1).chain(definition.map(|(_, rest)| rest)).filter_map(|rest| {
            let rest = rest.trim_start();
            rest.strip_prefix('<').map_or_else(|| rest.split([')', ' ']).next(), |inner| inner.split('>').next())
        });
        let html = ["href", "src", "srcset"].into_iter().flat_map(|name| attributes(line, name));
        out.extend(markdown.chain(html).map(|target| (number, target.to_owned())));
    }
    out
}

/// Headings of a page, with their line numbers.
fn headings(text: &str) -> Vec<(usize, &str)> {
    let lines = prose(text).into_iter().zip(1_usize..).filter(|(line, _)| line.starts_with('#'));
    lines.filter_map(|(line, number)| Some((number, line.trim_start_matches('#').strip_prefix(' ')?.trim()))).collect()
}

/// The anchors that GitHub gives a page: its headings, a repeated one with `-1`, `-2`, and those set in HTML.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut out = BTreeSet::new();
    for (_, heading) in headings(text) {
        let slug = slug(heading);
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !out.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    for line in without_code(text).lines() {
        out.extend(["id", "name"].into_iter().flat_map(|name| attributes(line, name)).map(str::to_owned));
    }
    out
}

/// A heading's visible text in lower case, with a hyphen for each space and without other punctuation.
pub fn slug(heading: &str) -> String {
    let mut parts = heading.split("](");
    let first = parts.next();
    let visible = first.into_iter().chain(parts.map(|part| part.split_once(')').map_or(part, |(_, behind)| behind)));
    let kept = visible.flat_map(str::chars).filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Whether a text has a date of the form YYYY-MM-DD.
fn has_date(text: &str) -> bool {
    let fits = |(byte, form): (&u8, &u8)| if *form == b'-' { byte == form } else { byte.is_ascii_digit() };
    let form = b"YYYY-MM-DD";
    text.as_bytes().windows(form.len()).any(|window| window.iter().zip(form).all(fits))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Problems of a small tree with one more file.
    fn judged(path: &str, text: &str) -> Vec<String> {
        let files = [("docs/a.md", "# A\n\n## Set up\n"), ("docs/img/b.png", ""), ("src/lib.rs", ""), (path, text)];
        judge(&files.into_iter().map(|(path, text)| (path.to_owned(), text.to_owned())).collect())
    }

    #[test]
    fn links_that_lead_somewhere_pass() {
        let text = "# Own\n[a](../a.md) [b](../a.md#set-up \"title\") [c](#own) ![d](./../img/b.png) [e](../img/)\n\
            [f](/src/lib.rs#L3) [g](../..) [h](https://example.com/docs/x.md#y) [i](mailto:a@b) [j](<../a.md>)\n\
            [^note]: some words\n";
        assert_eq!(judged("docs/k/c.md", text), [""; 0]);
    }

    #[test]
    fn each_kind_of_broken_link_is_named_once_with_its_line() {
        for (link, problem) in [
            ("[x](gone.md)", "docs/gone.md does not exist"),
            ("[`x`](A.md)", "docs/A.md does not exist"),
            ("[x](im)", "docs/im does not exist"),
            ("[x](../docs/gone.md)", "docs/gone.md does not exist"),
            ("![x](img/gone.png)", "docs/img/gone.png does not exist"),
            ("<img src=\"gone.svg\">", "docs/gone.svg does not exist"),
            ("[x]: gone.md", "docs/gone.md does not exist"),
            ("[ok](a.md) [x](a.md#setup)", "docs/a.md has no anchor #setup"),
            ("[x](#set-up)", "docs/c.md has no anchor #set-up"),
            ("[x](../../a.md)", "../../a.md is outside the repository"),
        ] {
            let text = format!("# C\n```\ncode\n```\n`a span\nof two lines`, a stray `\n\n{link} `code`\n");
            assert_eq!(judged("docs/c.md", &text), [format!("docs/c.md:8: {problem}")], "{link}");
        }
    }

    #[test]
    fn code_has_neither_links_nor_headings() {
        let text = "`[x](gone.md)` ``a ` [x](gone.md)``\n````md\n```\n# Comment 2020-01-02\n[x](gone.md)\n````\n\
            ~~~\n[x](gone.md)\n~~~\n[x](#comment-2020-01-02)\n";
        assert_eq!(judged("c.md", text), ["c.md:10: c.md has no anchor #comment-2020-01-02"]);
    }

    #[test]
    fn anchors_are_those_of_github() {
        let text = "# `fusefs mount --uid`\n## What's new? A & B\n## Größe_1\n## See [this](a.md) page\n\
            ## Twice\n### Twice\n## Twice\n#none\n<a id=\"Own\"></a>\n";
        let expected =
            ["fusefs-mount---uid", "whats-new-a--b", "größe_1", "see-this-page", "twice", "twice-1", "twice-2", "Own"];
        assert_eq!(anchors(text), expected.into_iter().map(str::to_owned).collect());
    }

    #[test]
    fn pages_named_in_sources_scripts_and_charts_must_exist() {
        let text = "see docs/a.md#set-up. (`docs/a.md`), \"../docs/a.md#{}\", docs/$page.md, mydocs/x.md\n\
            runbook: docs/a.md#gone\n(docs/k/gone.md).\n";
        for path in ["src/main.rs", "scripts/check", "deploy/NOTES.txt", "README.md"] {
            let expected = [
                format!("{path}:2: docs/a.md has no anchor #gone"),
                format!("{path}:3: docs/k/gone.md does not exist"),
            ];
            assert_eq!(judged(path, text), expected);
        }
    }

    #[test]
    fn only_the_tests_of_these_checks_may_name_pages_that_do_not_exist() {
        let text = "// docs/x.md\n#[cfg(test)]\n// docs/y.md\n";
        assert_eq!(judged("xtask/src/a.rs", text), ["xtask/src/a.rs:1: docs/x.md does not exist"]);
        assert_eq!(judged("cli/src/a.rs", text).len(), 2);
    }

    #[test]
    fn a_heading_with_a_date_is_refused() {
        let text = "# Runs\n\nExpires 2031-01-02.\n\n## Second run (2031-01-02)\n## Ports 7000-7002\n";
        assert_eq!(judged("c.md", text), ["c.md:5: dated heading; history belongs in commits"]);
    }

    #[test]
    fn the_tree_has_scripts_and_images_but_no_build_output() {
        let root = std::env::temp_dir().join(format!("fusefs-links-{}", std::process::id()));
        for dir in [".ci", ".git", "docs", "target"] {
            fs::create_dir_all(root.join(dir)).unwrap();
            fs::write(root.join(dir).join("run"), "docs/gone.md").unwrap();
        }
        fs::write(root.join("docs/run"), [0xff, 0xfe]).unwrap();
        fs::write(root.join("README.md"), "![binary](docs/run)").unwrap();
        let problems = check(&root).unwrap();
        fs::remove_dir_all(root).unwrap();
        assert_eq!(problems, [".ci/run:1: docs/gone.md does not exist"]);
    }
}
