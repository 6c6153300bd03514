//! `measure`: the tree's size, shape and words in figures, to compare it with its own past and with other projects.
//!
//! Tests are counted apart: `tests`, `benches`, `examples`, `fuzz` and `testing` folders, files named `*tests.rs` or
//! `*_test.rs`, and items under `#[cfg(test)]`.

use crate::{
    edges,
    sizes::{FILE_LINES_MAX, FUNCTION_LINES_MAX},
    source::{Function, code_lines, functions, is_code, is_product, is_test_item},
    style::{COLUMNS_MAX, Comments, is_comment, is_wide},
};
use anyhow::{Context, Result, anyhow};
use proc_macro2::{TokenStream, TokenTree};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// A file longer than this is on its way to the limit.
const FILE_LINES_LONG: usize = 400;
/// A function with so many parameters wants a struct.
const PARAMETERS_MANY: usize = 6;
/// A doc comment of so few words only repeats a name.
const DOC_WORDS_FEW: usize = 3;
/// Types of one name that do not count as shared yet.
const NAMESAKES_MAX: usize = 2;
/// Public items that `fuse-client` may have: others use little of it.
const CLIENT_ITEMS_MAX: usize = 299;
/// Shared names that are listed.
const NAMES_LISTED: usize = 8;
/// Counted in the code, as words and signs that follow each other.
const PHRASES: [(&str, &[&str]); 4] = [
    ("`unwrap()`", &[".", "unwrap"]),
    ("`expect()`", &[".", "expect"]),
    ("`unsafe`", &["unsafe"]),
    ("`Arc<Mutex<`", &["Arc", "<", "Mutex", "<"]),
];

/// What was counted so far.
#[derive(Default)]
struct Figures {
    test_lines: usize,
    /// Words in the name of each test.
    tests: Vec<usize>,
    /// Lines of each file that is no test.
    files: Vec<usize>,
    /// Files that begin with a comment about themselves.
    introduced: usize,
    functions: Vec<Function>,
    /// Lines that are comments, and lines of code.
    comments: usize,
    code: usize,
    /// Lines that are too wide, without tests and with them.
    wide: usize,
    wide_everywhere: usize,
    product_comments: Comments,
    /// Words of each doc comment.
    docs: Vec<usize>,
    /// How often each of [`PHRASES`] was found.
    phrases: [usize; PHRASES.len()],
    /// Public items of each crate, and how many of all have a doc comment.
    public: BTreeMap<String, usize>,
    documented: usize,
    /// Top-level types and traits of each name.
    types: BTreeMap<String, usize>,
}

impl Figures {
    /// Adds a file of the crate in `folder`.
    fn add(&mut self, folder: &str, path: &str, text: &str) -> Result<()> {
        let all = text.lines().count();
        self.tests.extend(test_names(text).iter().map(|name| name.split('_').count()));
        self.wide_everywhere += text.lines().filter(|l| is_wide(l)).count();
        self.product_comments.add(path, text);
        if !is_code(path) {
            self.test_lines += all;
            return Ok(());
        }
        let ast = syn::parse_file(text).with_context(|| format!("parsing {path}"))?;
        let lines = code_lines(text, &ast);
        self.test_lines += all - lines.len();
        self.files.push(lines.len());
        self.introduced += usize::from(text.starts_with("//!"));
        self.functions.extend(functions(&ast));
        self.add_lines(folder, &lines);
        self.add_phrases(&lines.join("\n")).with_context(|| format!("parsing {path}"))?;
        if is_product(path) {
            for name in ast.items.iter().filter(|i| !is_test_item(i)).filter_map(type_name) {
                *self.types.entry(name).or_default() += 1;
            }
        }
        Ok(())
    }

    fn add_lines(&mut self, folder: &str, lines: &[&str]) {
        let comments = lines.iter().filter(|l| is_comment(l)).count();
        self.comments += comments;
        self.code += lines.iter().filter(|l| !l.trim().is_empty()).count() - comments;
        self.wide += lines.iter().filter(|l| is_wide(l)).count();
        self.docs.extend(doc_words(lines));
        let (public, documented) = public_items(lines);
        *self.public.entry(folder.to_owned()).or_default() += public;
        self.documented += documented;
    }

    fn add_phrases(&mut self, code: &str) -> Result<()> {
        let words = words(code.parse::<TokenStream>().map_err(|e| anyhow!("{e}"))?);
        for (count, (_, phrase)) in self.phrases.iter_mut().zip(PHRASES) {
            *count += words.windows(phrase.len()).filter(|w| *w == phrase).count();
        }
        Ok(())
    }

    fn problems(&self) -> Vec<String> {
        let shared = self.types.iter().filter(|(_, n)| **n > NAMESAKES_MAX);
        let mut out: Vec<String> =
            shared.map(|(name, n)| format!("{n} types are called `{name}`: say in the name whose each is")).collect();
        if let Some(n) = self.public.get("fuse-client").filter(|n| **n > CLIENT_ITEMS_MAX) {
            out.push(format!("fuse-client has {n} public items, at most {CLIENT_ITEMS_MAX}: make some `pub(crate)`"));
        }
        out
    }

    /// Size and shape.
    fn shape(&self) -> Vec<(String, String)> {
        let lines: usize = self.files.iter().sum();
        let above = |limit: usize| self.files.iter().filter(|n| **n > limit).count();
        let long = self.functions.iter().filter(|f| f.lines > FUNCTION_LINES_MAX).count();
        let many = self.functions.iter().filter(|f| f.parameters >= PARAMETERS_MANY).count();
        let function_lines = percentiles(self.functions.iter().map(|f| f.lines), &[50, 90, 99, 100]);
        let nesting = percentiles(self.functions.iter().map(|f| f.nesting), &[50, 99, 100]);
        let parameters = percentiles(self.functions.iter().map(|f| f.parameters), &[99, 100]);
        let files = percentiles(self.files.iter().copied(), &[50, 90, 100]);
        vec![
            ("lines, not test / test".into(), format!("{lines} / {}", self.test_lines)),
            ("test : code".into(), format!("{:.2}", ratio(self.test_lines, lines))),
            ("function p50 / p90 / p99 / max, lines".into(), function_lines),
            (format!("functions above {FUNCTION_LINES_MAX} lines"), format!("{long} of {}", self.functions.len())),
            ("file p50 / p90 / max, lines".into(), files),
            (
                format!("files above {FILE_LINES_LONG} / {FILE_LINES_MAX} lines"),
                format!("{} of {} / {}", above(FILE_LINES_LONG), self.files.len(), above(FILE_LINES_MAX)),
            ),
            ("nesting p50 / p99 / max, braces".into(), nesting),
            ("parameters without self, p99 / max".into(), parameters),
            (format!("functions with {PARAMETERS_MANY} parameters or more"), many.to_string()),
        ]
    }

    /// What is written, and how.
    fn wording(&self) -> Vec<(String, String)> {
        let public: usize = self.public.values().sum();
        let short = self.docs.iter().filter(|n| **n <= DOC_WORDS_FEW).count();
        let shared = self.types.iter().filter(|(_, n)| **n > NAMESAKES_MAX).map(|(name, n)| (name.as_str(), *n));
        let namesakes: usize = shared.clone().map(|(_, n)| n).sum();
        let phrases = PHRASES.into_iter().zip(self.phrases).map(|((name, _), n)| (name.to_owned(), n.to_string()));
        let mut out: Vec<(String, String)> = phrases.collect();
        out.extend([
            ("comment lines / (comment + code)".into(), percent(self.comments, self.comments + self.code)),
            (
                "public items (per 1,000 code lines)".into(),
                format!("{public} ({:.0})", ratio(public * 1000, self.code)),
            ),
            ("public items documented".into(), percent(self.documented, public)),
            (format!("doc comments of at most {DOC_WORDS_FEW} words"), percent(short, self.docs.len())),
            ("files with a first-page comment".into(), format!("{} of {}", self.introduced, self.files.len())),
            (
                format!("lines above {COLUMNS_MAX} columns, without / with tests"),
                format!("{} / {}", self.wide, self.wide_everywhere),
            ),
            (
                "indefinite pronouns per 1,000 comment lines".into(),
                format!("{:.1}", self.product_comments.pronouns_per_thousand()),
            ),
            ("types that share their name with two or more".into(), percent(namesakes, self.types.values().sum())),
            ("names shared most".into(), largest(shared, NAMES_LISTED)),
            ("tests".into(), self.tests.len().to_string()),
            ("words in the name of a test, p50".into(), percentiles(self.tests.iter().copied(), &[50])),
            ("public items by crate".into(), largest(self.public.iter().map(|(f, n)| (f.as_str(), *n)), usize::MAX)),
        ]);
        out
    }
}

/// `a / b`, and 0 for nothing of nothing.
fn ratio(a: usize, b: usize) -> f64 {
    a as f64 / b.max(1) as f64
}

fn percent(part: usize, all: usize) -> String {
    format!("{:.1} %", 100.0 * ratio(part, all))
}

/// The values above so many percent of all; 100 is the largest one.
fn percentiles(values: impl Iterator<Item = usize>, percents: &[usize]) -> String {
    let mut sorted: Vec<usize> = values.collect();
    sorted.sort_unstable();
    let at = |percent: &usize| sorted.get(sorted.len() * percent / 100).or(sorted.last()).copied().unwrap_or(0);
    percents.iter().map(|p| at(p).to_string()).collect::<Vec<_>>().join(" / ")
}

/// The `n` largest counts with their names, largest first.
fn largest<'a>(counts: impl Iterator<Item = (&'a str, usize)>, n: usize) -> String {
    let mut counts: Vec<(&str, usize)> = counts.collect();
    counts.sort_by_key(|(name, count)| (Reverse(*count), *name));
    counts.iter().take(n).map(|(name, count)| format!("{name} {count}")).collect::<Vec<_>>().join(", ")
}

/// Names of the tests in a file.
fn test_names(text: &str) -> Vec<&str> {
    let (mut out, mut marked) = (Vec::new(), false);
    for line in text.lines().map(str::trim_start) {
        marked |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        if let Some((_, name)) = line.split_once("fn ").filter(|_| marked) {
            out.extend(name.split('(').next());
            marked = false;
        }
    }
    out
}

/// Name of a type or trait.
fn type_name(item: &syn::Item) -> Option<String> {
    let name = match item {
        syn::Item::Struct(i) => &i.ident,
        syn::Item::Enum(i) => &i.ident,
        syn::Item::Trait(i) => &i.ident,
        _ => return None,
    };
    Some(name.to_string())
}

/// Words and signs of code, without its literals and comments.
fn words(tokens: TokenStream) -> Vec<String> {
    let flat = |token: TokenTree| match token {
        TokenTree::Group(group) => words(group.stream()),
        TokenTree::Literal(_) => Vec::new(),
        word => vec![word.to_string()],
    };
    tokens.into_iter().flat_map(flat).collect()
}

/// Words of each doc comment.
fn doc_words(lines: &[&str]) -> Vec<usize> {
    let is_doc = |line: &str| line.trim_start().starts_with("///");
    let words = |line: &&str| line.split_whitespace().filter(|word| *word != "///").count();
    let blocks = lines.chunk_by(|a, b| is_doc(a) == is_doc(b));
    blocks.filter(|block| is_doc(block[0])).map(|block| block.iter().map(words).sum::<usize>()).collect()
}

/// Kind of the public item that begins in a line.
fn public_item(line: &str) -> Option<&str> {
    const KINDS: &[&str] = &["fn", "struct", "enum", "trait", "type", "const", "static", "mod"];
    let mut words = line.strip_prefix("pub ")?.split(' ');
    words.find(|word| !matches!(*word, "async" | "unsafe")).filter(|word| KINDS.contains(word))
}

/// Public items that begin in these lines, and how many have a doc comment or an attribute directly above. The first
/// page of a module's own file counts as one.
fn public_items(lines: &[&str]) -> (usize, usize) {
    let (mut all, mut documented, mut above) = (0, 0, "");
    for line in lines.iter().map(|l| l.trim()) {
        if let Some(kind) = public_item(line) {
            let elsewhere = kind == "mod" && line.ends_with(';');
            all += 1;
            documented += usize::from(elsewhere || above.starts_with("///") || above.starts_with("#["));
        }
        above = line;
    }
    (all, documented)
}

/// How the crates hang together.
fn crates(uses: &BTreeMap<String, BTreeSet<String>>) -> String {
    let mut used: BTreeMap<&str, usize> = BTreeMap::new();
    for name in uses.values().flatten() {
        *used.entry(name).or_default() += 1;
    }
    let edges: usize = used.values().sum();
    let users = uses.iter().map(|(folder, used)| (folder.as_str(), used.len()));
    format!("{} / {edges} / {} / {}", uses.len(), largest(used.into_iter(), 1), largest(users, 1))
}

fn count(root: &Path) -> Result<Figures> {
    let mut figures = Figures::default();
    for folder in edges::members(root)? {
        for path in crate::rust_files(&root.join(&folder))? {
            let name = path.strip_prefix(root)?.to_string_lossy();
            figures.add(&folder, &name, &std::fs::read_to_string(&path)?)?;
        }
    }
    Ok(figures)
}

/// The figures that have a limit, where they are beyond it.
pub fn check(root: &Path) -> Result<Vec<String>> {
    Ok(count(root)?.problems())
}

/// Prints the table.
pub fn print(root: &Path) -> Result<()> {
    let figures = count(root)?;
    let crates = ("crates / inner edges / most used / most using".into(), crates(&edges::uses(root)?));
    println!("| what | count |\n|---|---|");
    for (what, count) in figures.shape().into_iter().chain(figures.wording()).chain([crates]) {
        println!("| {what} | {count} |");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_type_of_one_name_and_too_many_public_items_are_problems() {
        let mut figures = Figures::default();
        for _ in 0..NAMESAKES_MAX {
            figures.add("cli", "cli/src/a.rs", "struct State;").unwrap();
        }
        figures.add("fuse-client", "fuse-client/src/a.rs", &"pub fn a() {}\n".repeat(CLIENT_ITEMS_MAX)).unwrap();
        assert_eq!(figures.problems(), [""; 0]);
        figures.add("fuse-client", "fuse-client/src/b.rs", "pub struct State;").unwrap();
        assert_eq!(figures.problems().len(), 2);
    }

    #[test]
    fn percentiles_are_values_that_exist() {
        assert_eq!(percentiles((1..=100).rev(), &[0, 50, 99, 100]), "1 / 51 / 100 / 100");
        assert_eq!(percentiles([].into_iter(), &[50]), "0");
    }

    #[test]
    fn the_largest_come_first_and_equal_ones_by_name() {
        assert_eq!(largest([("b", 1), ("a", 1), ("c", 2), ("d", 0)].into_iter(), 3), "c 2, a 1, b 1");
    }

    #[test]
    fn tests_are_found_by_their_attribute() {
        let text = "fn no() {}\n#[test]\nfn it_works() {}\n #[tokio::test]\n #[cfg(x)]\n async fn it_waits() {}\n";
        assert_eq!(test_names(text), ["it_works", "it_waits"]);
    }

    #[test]
    fn phrases_count_in_code_only() {
        let mut figures = Figures::default();
        let code = "fn f(a: Arc<Mutex<u8>>) { g(a.b().unwrap(), \"unsafe\"); unsafe { h.expect(/* unsafe */ 1) } }";
        figures.add_phrases(code).unwrap();
        assert_eq!(figures.phrases, [1, 1, 1, 1]);
    }

    #[test]
    fn doc_comments_are_measured_as_blocks() {
        assert_eq!(doc_words(&["/// One", "    /// two three.", "pub x", "", "// no", "/// Four.", "y"]), [3, 1]);
    }

    #[test]
    fn public_items_are_documented_directly_above() {
        let text = "/// Doc.\npub async fn a() {\npub mod b;\npub mod c {\n#[x]\npub const D\npub use e;\npub f: u8";
        assert_eq!(public_items(&text.lines().collect::<Vec<_>>()), (4, 3));
    }

    #[test]
    fn crates_are_counted_with_what_they_use() {
        let set = |used: &[&str]| used.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let uses = [("cli", set(&["types", "proto"])), ("proto", set(&["types"])), ("libs/types", set(&[]))];
        let uses = uses.map(|(folder, used)| (folder.to_owned(), used));
        assert_eq!(crates(&BTreeMap::from(uses)), "3 / 3 / types 2 / cli 2");
    }

    #[test]
    fn a_file_is_counted_without_its_tests() {
        let text = "//! Page.\n\n/// A type.\npub struct A;\n\n#[cfg(test)]\nmod tests {\n    struct B;\n}\n";
        let mut figures = Figures::default();
        figures.add("master", "master/src/a.rs", text).unwrap();
        figures.add("master", "master/tests/it/a.rs", text).unwrap();
        assert_eq!((figures.files.as_slice(), figures.test_lines), (&[5][..], 4 + 9));
        assert_eq!((figures.comments, figures.code, figures.introduced), (2, 1, 1));
        assert_eq!((figures.public["master"], figures.documented), (1, 1));
        assert_eq!(figures.docs, [2]);
        assert_eq!(figures.types.into_keys().collect::<Vec<_>>(), ["A"]);
    }
}
