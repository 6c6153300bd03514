//! Which modules of a crate know each other, read from the paths in its sources. Modules side by side must have no
//! loops, so that each can be read before those that use it, and some must not know others. A module and those inside
//! of it may know each other.

use crate::{
    edges::members,
    source::{is_code, is_test_item},
};
use anyhow::{Context, Result};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};
use syn::{UseTree, visit::Visit};

/// A crate, a module of it, and which of the modules beside it this module may name.
const RULES: &[(&str, &str, Names)] = &[
    ("fuse-client", "vfs", Names::AllBut(&["fuse"])),
    ("fuse-client", "delegations", Names::Only(&["meta"])),
    ("libs/mount-host", "keeper", Names::Only(&["sys"])),
    ("libs/data-path", "layout", Names::AllBut(DATA_PATH_ABOVE)),
    ("libs/data-path", "object", Names::AllBut(DATA_PATH_ABOVE)),
    ("libs/data-path", "journal", Names::AllBut(DATA_PATH_ABOVE)),
];

const DATA_PATH_ABOVE: &[&str] = &["writer", "reader", "path"];

/// Which modules may be named.
#[derive(Clone, Copy)]
enum Names {
    Only(&'static [&'static str]),
    AllBut(&'static [&'static str]),
}

/// How often the search for the origin of a name goes on to another module.
const ORIGINS_MAX: usize = 8;

/// A path from the root of the crate, without `crate`.
type ModulePath = Vec<String>;

/// For each module the modules beside it that it names, with one of the places.
type Edges = BTreeMap<String, BTreeMap<String, String>>;

/// What the files of a crate say about its modules.
#[derive(Default)]
struct Sources {
    modules: BTreeSet<ModulePath>,
    /// Functions, types and the like.
    items: BTreeSet<ModulePath>,
    /// What a module has from elsewhere: the name that it has there, and the place where it is from.
    imports: BTreeMap<ModulePath, ModulePath>,
    /// Modules of which a module has everything.
    globs: BTreeMap<ModulePath, Vec<ModulePath>>,
    /// Each path in a module.
    paths: Vec<(ModulePath, ModulePath)>,
    /// The module that is being read.
    at: ModulePath,
}

impl Sources {
    /// Reads a file, by its path below `src`.
    fn add(&mut self, file: &str, text: &str) -> Result<()> {
        let names = file.strip_suffix(".rs").unwrap_or(file).split('/');
        self.at = names.filter(|name| !matches!(*name, "lib" | "main" | "mod")).map(str::to_owned).collect();
        self.modules.insert(self.at.clone());
        self.visit_file(&syn::parse_file(text)?);
        Ok(())
    }

    /// The place that a path means in the module that is being read.
    fn place(&self, path: &[String]) -> ModulePath {
        let mut out =
            if path.first().is_some_and(|name| name == "crate") { ModulePath::new() } else { self.at.clone() };
        for name in path {
            match name.as_str() {
                "crate" | "self" => {}
                "super" => _ = out.pop(),
                _ => out.push(name.clone()),
            }
        }
        out
    }

    /// Notes a path in code. Other paths than these begin with a name that a `use` has brought.
    fn add_path(&mut self, path: &[String]) {
        if path.first().is_some_and(|name| name == "crate" || name == "super") {
            self.paths.push((self.at.clone(), self.place(path)));
        }
    }

    /// Notes what a `use` brings; `path` is what stands before `tree`.
    fn add_use(&mut self, tree: &UseTree, mut path: ModulePath) {
        let name = match tree {
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.add_use(tree, path.clone())),
            UseTree::Path(tree) => {
                path.push(tree.ident.to_string());
                return self.add_use(&tree.tree, path);
            }
            UseTree::Glob(_) => None,
            UseTree::Name(tree) => Some((&tree.ident, None)),
            UseTree::Rename(tree) => Some((&tree.ident, Some(tree.rename.to_string()))),
        };
        path.extend(name.iter().map(|(ident, _)| ident.to_string()));
        let from = self.place(&path);
        match name {
            None => self.globs.entry(self.at.clone()).or_default().push(from.clone()),
            Some((_, renamed)) => {
                let here = renamed.or_else(|| from.last().cloned());
                self.imports.insert(self.at.iter().cloned().chain(here).collect(), from.clone());
            }
        }
        self.paths.push((self.at.clone(), from));
    }

    /// Where a name is from, if the module has it from elsewhere.
    fn origin(&self, module: &[String], name: &str) -> Option<ModulePath> {
        let of = |module: &[String]| [module, &[name.to_owned()]].concat();
        let glob = || self.globs.get(module)?.iter().map(|from| of(from)).find(|place| self.items.contains(place));
        self.imports.get(&of(module)).cloned().or_else(glob)
    }

    /// The module that a path names, and where this module has the rest of the path from.
    fn behind(&self, path: &[String]) -> BTreeSet<ModulePath> {
        let (mut out, mut path) = (BTreeSet::new(), path.to_vec());
        for _ in 0..ORIGINS_MAX {
            let depth = (0..=path.len()).rev().find(|n| self.modules.contains(&path[..*n])).unwrap_or(0);
            let (module, rest) = path.split_at(depth);
            out.insert(module.to_vec());
            let Some((name, rest)) = rest.split_first() else { break };
            let Some(origin) = self.origin(module, name) else { break };
            path = [origin.as_slice(), rest].concat();
        }
        out
    }

    fn edges(&self) -> Edges {
        let mut out = Edges::new();
        for (from, path) in &self.paths {
            for to in self.behind(path) {
                let shared = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
                // Else one of them is inside of the other.
                if shared < from.len() && shared < to.len() {
                    let [a, b] = [from, &to].map(|module| module[..=shared].join("::"));
                    let place = || format!("{} names {}", from.join("::"), path.join("::"));
                    out.entry(a).or_default().entry(b).or_insert_with(place);
                }
            }
        }
        out
    }
}

impl<'ast> Visit<'ast> for Sources {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        if is_test_item(item) {
            return;
        }
        let name = match item {
            syn::Item::Const(i) => Some(&i.ident),
            syn::Item::Enum(i) => Some(&i.ident),
            syn::Item::Fn(i) => Some(&i.sig.ident),
            syn::Item::Static(i) => Some(&i.ident),
            syn::Item::Struct(i) => Some(&i.ident),
            syn::Item::Trait(i) => Some(&i.ident),
            syn::Item::Type(i) => Some(&i.ident),
            _ => None,
        };
        let place = name.map(|name| self.place(&[name.to_string()]));
        self.items.extend(place);
        syn::visit::visit_item(self, item);
    }
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        self.at.push(item.ident.to_string());
        if item.content.is_some() {
            self.modules.insert(self.at.clone());
        }
        syn::visit::visit_item_mod(self, item);
        self.at.pop();
    }
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.add_use(&item.tree, ModulePath::new());
    }
    fn visit_path(&mut self, path: &'ast syn::Path) {
        self.add_path(&path.segments.iter().map(|s| s.ident.to_string()).collect::<Vec<_>>());
        syn::visit::visit_path(self, path);
    }
    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        let text = call.tokens.to_string().replace(" :: ", "::");
        for path in text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':') {
            self.add_path(&path.split("::").map(str::to_owned).collect::<Vec<_>>());
        }
        syn::visit::visit_macro(self, call);
    }
}

/// Modules that a module needs, directly or through others.
fn needed<'a>(edges: &'a Edges, module: &str) -> BTreeSet<&'a str> {
    let (mut out, mut open) = (BTreeSet::new(), vec![module]);
    while let Some(next) = open.pop() {
        for to in edges.get(next).into_iter().flat_map(BTreeMap::keys) {
            if out.insert(to.as_str()) {
                open.push(to);
            }
        }
    }
    out
}

/// Sets of modules that all need each other.
fn loops(edges: &Edges) -> BTreeSet<BTreeSet<&str>> {
    let all: BTreeMap<&str, BTreeSet<&str>> = edges.keys().map(|m| (m.as_str(), needed(edges, m))).collect();
    let mut out = BTreeSet::new();
    for (module, others) in &all {
        let needs_it = |other: &str| all.get(other).is_some_and(|needed| needed.contains(module));
        let modules: BTreeSet<&str> = others.iter().copied().filter(|other| needs_it(other)).collect();
        if !modules.is_empty() {
            out.insert(modules);
        }
    }
    out
}

/// The loops of a crate, with the places that make them.
fn judge_loops(folder: &str, edges: &Edges) -> Vec<String> {
    let mut out = Vec::new();
    for modules in loops(edges) {
        let names = modules.iter().copied().collect::<Vec<_>>().join(", ");
        out.push(format!("{folder}: a loop of modules, move what they share to one below: {names}"));
        for (from, named) in edges.iter().filter(|(from, _)| modules.contains(from.as_str())) {
            let inside = named.iter().filter(|(to, _)| modules.contains(to.as_str()));
            out.extend(inside.map(|(to, place)| format!("    {from} -> {to}: {place}")));
        }
    }
    out
}

/// What a module names against its rule.
fn judge_rule(sources: &Sources, edges: &Edges, module: &str, names: Names) -> Vec<String> {
    let (Names::Only(listed) | Names::AllBut(listed)) = names;
    let exists =
        |module: &str| sources.modules.contains(&module.split("::").map(str::to_owned).collect::<ModulePath>());
    let missing = listed.iter().chain([&module]).filter(|m| !exists(m));
    let missing = missing.map(|m| format!("a rule names the module {m}, which does not exist"));
    let may = |to: &str| match names {
        Names::Only(listed) => listed.contains(&to),
        Names::AllBut(listed) => !listed.contains(&to),
    };
    let wrong = edges.get(module).into_iter().flatten().filter(|(to, _)| !may(to));
    missing.chain(wrong.map(|(to, place)| format!("{module} must not know {to}: {place}"))).collect()
}

/// Problems in words.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let members = members(root)?;
    let mut out = Vec::new();
    for folder in &members {
        let mut sources = Sources::default();
        let src = root.join(folder).join("src");
        for path in crate::rust_files(&src)? {
            let name = path.strip_prefix(root)?.to_string_lossy();
            if is_code(&name) {
                let text = std::fs::read_to_string(&path)?;
                let added = sources.add(&path.strip_prefix(&src)?.to_string_lossy(), &text);
                added.with_context(|| format!("parsing {name}"))?;
            }
        }
        let edges = sources.edges();
        out.extend(judge_loops(folder, &edges));
        for (_, module, names) in RULES.iter().filter(|(f, ..)| f == folder) {
            out.extend(judge_rule(&sources, &edges, module, *names).iter().map(|text| format!("{folder}: {text}")));
        }
    }
    let named = RULES.iter().map(|(folder, ..)| *folder);
    let gone: BTreeSet<&str> = named.filter(|folder| !members.iter().any(|m| m == folder)).collect();
    out.extend(gone.iter().map(|folder| format!("{folder}: no such crate, but xtask/src/modules.rs names it")));
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(files: &[(&str, &str)]) -> Sources {
        let mut out = Sources::default();
        files.iter().for_each(|(file, text)| out.add(file, text).unwrap());
        out
    }

    /// The modules of each loop, with spaces between them.
    fn found(files: &[(&str, &str)]) -> Vec<String> {
        let edges = sources(files).edges();
        loops(&edges).into_iter().map(|modules| modules.into_iter().collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn modules_that_need_each_other_are_a_loop() {
        let (lib, a) = (("lib.rs", "mod a; mod b; mod c; mod d;"), ("a.rs", "use crate::b::B;"));
        let (b, d) = (("b/mod.rs", "fn f() -> super::c::C { C }"), ("d.rs", ""));
        assert_eq!(found(&[lib, a, b, ("c.rs", "use crate::{a::A, d};"), d]), ["a b c"]);
        assert_eq!(found(&[lib, a, b, ("c.rs", "use crate::d;"), d]), [""; 0]);
    }

    #[test]
    fn a_module_and_those_inside_of_it_may_know_each_other() {
        let (a, b) = (("a/mod.rs", "use b::B; use crate::c::C;"), ("a/b.rs", "use super::A;"));
        assert_eq!(found(&[a, b, ("c.rs", "")]), [""; 0]);
        assert_eq!(found(&[a, b, ("c.rs", "use crate::a::b::B;")]), ["a c"]);
    }

    #[test]
    fn exports_of_the_module_around_hide_no_loop() {
        let device = ("fuse/device.rs", "use super::Settings; pub fn open() {}");
        let mount = ("fuse/mount.rs", "pub struct Settings; fn f() { super::open() }");
        let loops = ["fuse::device fuse::mount"];
        assert_eq!(found(&[("fuse/mod.rs", "pub use device::open; pub use mount::Settings;"), device, mount]), loops);
        assert_eq!(found(&[("fuse/mod.rs", "pub use {device::*, mount::*};"), device, mount]), loops);
        assert_eq!(found(&[("fuse/mod.rs", "pub struct Settings; fn open() {}"), device, mount]), [""; 0]);
    }

    #[test]
    fn tests_texts_and_other_crates_do_not_count_but_macros_do() {
        let b = ("b.rs", "use crate::a::A;");
        let others = "//! See [`crate::b`].\nuse std::b::B;\nconst TEXT: &str = \"crate::b::B\";\n\
            #[cfg(test)]\nmod tests { use crate::b::B; }";
        assert_eq!(found(&[("a.rs", others), b]), [""; 0]);
        assert_eq!(found(&[("a.rs", "fn f() { println!(\"{}\", crate::b::name()); }"), b]), ["a b"]);
    }

    #[test]
    fn a_loop_is_refused_with_the_places_that_make_it() {
        let (a, b) = (("a.rs", "use crate::{b::B, c::C};"), ("b.rs", "use crate::a::A;"));
        let judged = |files: &[(&str, &str)]| judge_loops("x", &sources(files).edges());
        let refused = judged(&[a, b, ("c.rs", "")]);
        assert!(refused[0].starts_with("x: a loop of modules") && refused[0].ends_with(": a, b"), "{refused:?}");
        assert_eq!(refused[1..], ["    a -> b: a names b::B", "    b -> a: b names a::A"]);
        assert_eq!(judged(&[a, ("b.rs", ""), ("c.rs", "")]), [""; 0]);
    }

    #[test]
    fn rules_say_what_a_module_may_know() {
        let vfs = ("vfs/mod.rs", "use crate::{fuse::Reply, meta::Meta};");
        let sources = sources(&[vfs, ("fuse.rs", ""), ("meta.rs", "")]);
        let judged = |names| judge_rule(&sources, &sources.edges(), "vfs", names);
        assert_eq!(judged(Names::Only(&["fuse", "meta"])), [""; 0]);
        assert_eq!(judged(Names::Only(&["fuse"])), ["vfs must not know meta: vfs names meta::Meta"]);
        assert_eq!(judged(Names::AllBut(&["fuse"])), ["vfs must not know fuse: vfs names fuse::Reply"]);
        assert_eq!(judged(Names::AllBut(&["gone"])), ["a rule names the module gone, which does not exist"]);
    }
}
