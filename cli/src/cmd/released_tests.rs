//! Tests: nothing that a release offered to programs has gone. `tests/released` has a list for each release, one name
//! per line, written by `scripts/record-interface`. The same lines are made here from the current code. New ones pass.
//!
//! Routes come from docs/reference/HTTP.md and the keys of `--json` from `tests/golden`. `pages_tests` and
//! `golden_tests` hold these files to the code.

use super::{
    helper::from_mount_helper,
    metrics::JOURNALS_LEFT,
    serve::{MASTER_ENV, METANODE_ENV},
};
use crate::args::Cli;
use clap::{Command, CommandFactory};
use fusefs_csi_driver::valid::{AllowedOptions, Parameters};
use fusefs_master::MasterSettings;
use fusefs_metanode::MetanodeSettings;
use fusefs_types::metrics::Metric;
use serde_json::{Value, to_value};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

/// Lines of a list. The first word of each is its kind.
type Names = BTreeSet<String>;

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(in_repository(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// The texts of the files in `dir` whose names end with `suffix`, by the rest of their names.
fn texts(dir: &str, suffix: &str) -> BTreeMap<String, String> {
    let names = fs::read_dir(in_repository(dir)).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap());
    names.filter_map(|name| Some((name.strip_suffix(suffix)?.to_owned(), read(&format!("{dir}/{name}"))))).collect()
}

/// The lists by release.
fn releases() -> BTreeMap<String, Names> {
    let names = |text: String| text.lines().filter(|line| !line.starts_with('#')).map(String::from).collect();
    texts("cli/tests/released", ".txt").into_iter().map(|(release, text)| (release, names(text))).collect()
}

/// What the current code offers.
struct Interface {
    cli: Command,
    /// Default settings by server, and the keys that variables set.
    settings: BTreeMap<&'static str, (Value, Vec<&'static str>)>,
    /// docs/reference/HTTP.md.
    http: String,
    /// The source of the masters' responses.
    answers: String,
    /// Samples of `--json` by command.
    samples: BTreeMap<String, Value>,
    metrics: BTreeMap<&'static str, Vec<Metric>>,
    /// The schema of the chart's values.
    chart: Value,
}

impl Interface {
    fn current() -> Interface {
        let json = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        let mut mounts = fusefs_mount_host::counts::metric_list();
        mounts.push(JOURNALS_LEFT);
        Interface {
            cli: Cli::command(),
            settings: BTreeMap::from([
                ("master", (to_value(MasterSettings::new("DIR")).unwrap(), MASTER_ENV.to_vec())),
                ("metanode", (to_value(MetanodeSettings::new("DIR")).unwrap(), METANODE_ENV.to_vec())),
            ]),
            http: read("docs/reference/HTTP.md"),
            answers: texts("master/src/http", ".rs").into_values().collect(),
            samples: texts("cli/tests/golden", ".json").into_iter().map(|(name, text)| (name, json(&text))).collect(),
            metrics: BTreeMap::from([
                ("master", fusefs_master::metric_list()),
                ("metanode", fusefs_metanode::metric_list()),
                ("csi", fusefs_csi_driver::metrics::METRICS.to_vec()),
                ("mount", mounts),
            ]),
            chart: json(&read("deploy/helm/fusefs/values.schema.json")),
        }
    }

    /// The lines of `released` that do not hold any more.
    fn lacks(mut self, released: &Names) -> Names {
        let mut names = Names::new();
        self.cli.build();
        add_command("fusefs", &self.cli, &mut names);
        for (server, (defaults, by_variable)) in &self.settings {
            names.extend(defaults.as_object().unwrap().keys().map(|key| format!("setting {server} {key}")));
            let variable = |key: &&str| format!("variable fusefs {server} FUSEFS_{}", key.to_ascii_uppercase());
            names.extend(by_variable.iter().map(variable));
        }
        add_requests(&self.http, &mut names);
        add_answers(&self.answers, &mut names);
        for (command, sample) in &self.samples {
            add_json(&format!("json {command} $"), sample, &mut names);
        }
        for (of, list) in &self.metrics {
            for metric in list {
                names.insert(format!("metric {of} {} {}", metric.name, metric.kind.name()));
                names.extend(metric.labels.iter().map(|label| format!("metric-label {of} {} {label}", metric.name)));
            }
        }
        add_chart("chart $", &self.chart, &self.chart, &mut names);
        released.difference(&names).filter(|line| !self.takes(line)).cloned().collect()
    }

    /// Whether the parser for the kind of this line takes the option in it.
    fn takes(&self, line: &str) -> bool {
        match line.split_once(' ') {
            Some(("mount-option", option)) => {
                let args = ["mount.fusefs", "volume", "/mnt", "-o", &format!("master=127.0.0.1:7000,{option}")];
                let mount = self.cli.find_subcommand("mount").unwrap();
                let is_known = |flag: &str| {
                    let mut all = mount.get_arguments();
                    all.any(|a| a.get_long() == Some(flag) || a.get_all_aliases().unwrap_or_default().contains(&flag))
                };
                from_mount_helper(&args.map(OsString::from))
                    .is_ok_and(|words| words.iter().filter_map(|w| w.to_str()?.strip_prefix("--")).all(is_known))
            }
            Some(("csi-mount-option", option)) => AllowedOptions::parse(&[option.to_owned()]).is_ok(),
            Some(("csi-parameter", parameter)) => {
                let (key, value) = parameter.split_once('=').unwrap();
                Parameters::parse(&HashMap::from([(key.to_owned(), value.to_owned())]), &HashMap::new()).is_ok()
            }
            _ => false,
        }
    }
}

/// Adds a command with all below it. A name that has become an alias, or hidden, is still there.
fn add_command(path: &str, command: &Command, out: &mut Names) {
    out.insert(format!("command {path}"));
    for arg in command.get_arguments() {
        let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        let shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
        let names = longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}")));
        for name in names.chain(arg.get_index().map(|place| format!("#{place}"))) {
            let form = if arg.get_action().takes_values() { "value" } else { "switch" };
            out.insert(format!("argument {path} {name} {form}"));
            for choice in arg.get_possible_values() {
                out.extend(choice.get_name_and_aliases().map(|word| format!("choice {path} {name} {word}")));
            }
        }
        out.extend(arg.get_env().map(|variable| format!("variable {path} {}", variable.display())));
    }
    for below in command.get_subcommands() {
        for name in below.get_all_aliases().chain([below.get_name()]) {
            add_command(&format!("{path} {name}"), below, out);
        }
    }
}

/// Adds the routes, the keys of their bodies, and the parameters of queries.
fn add_requests(page: &str, out: &mut Names) {
    let mut server = "master";
    for line in page.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            server = if title == "Metanodes" { "metanode" } else { "master" };
        }
        let Some((name, rest)) = line.strip_prefix("| `").and_then(|row| row.split_once("` |")) else { continue };
        if name.contains(" /") {
            out.insert(format!("route {server} {name}"));
            let keys = rest.split('|').next().unwrap().split('`').skip(1).step_by(2);
            out.extend(keys.map(|key| format!("request-key {server} {name} {key}")));
        } else {
            out.insert(format!("query {server} {name}"));
        }
    }
}

/// Adds each `"key":` and `["key"] =` under the name of the function that writes it. A key that a function writes
/// again, as in a nested object, gets a number.
fn add_answers(source: &str, out: &mut Names) {
    let (mut function, mut seen) = ("", BTreeMap::new());
    for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
        if let Some((_, rest)) = line.split_once("fn ") {
            function = rest.split(['(', '<']).next().unwrap();
        }
        let pieces: Vec<&str> = line.split('"').collect();
        for pair in pieces.windows(2).filter(|pair| pair[1].starts_with(':') || pair[1].starts_with("] =")) {
            let times = seen.entry((function, pair[0])).and_modify(|times| *times += 1).or_insert(1);
            let again = if *times > 1 { format!(" #{times}") } else { String::new() };
            out.insert(format!("answer-key {function} {}{again}", pair[0]));
        }
    }
}

/// Adds the place of a value with and without its type, and all below it. Any type may follow a null.
fn add_json(place: &str, value: &Value, out: &mut Names) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| add_json(&format!("{place}[]"), item, out));
            "array"
        }
        Value::Object(fields) => {
            fields.iter().for_each(|(key, field)| add_json(&format!("{place}.{key}"), field, out));
            "object"
        }
    };
    out.extend([place.to_owned(), format!("{place} {kind}")]);
}

/// Adds a value of the chart with its choices, and all below it.
fn add_chart(place: &str, schema: &Value, whole: &Value, out: &mut Names) {
    out.insert(place.to_owned());
    let list = |key: &str| schema[key].as_array().into_iter().flatten();
    out.extend(list("enum").map(|choice| format!("{place} = {choice}")));
    let named = schema["$ref"].as_str().map(|name| whole.pointer(name.trim_start_matches('#')).unwrap());
    list("anyOf").chain(named).for_each(|other| add_chart(place, other, whole, out));
    for (key, below) in schema["properties"].as_object().into_iter().flatten() {
        add_chart(&format!("{place}.{key}"), below, whole, out);
    }
    for (key, step) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[key].is_object() {
            add_chart(&format!("{place}{step}"), &schema[key], whole, out);
        }
    }
}

#[test]
fn nothing_that_a_release_offered_has_gone() {
    const KINDS: &str = "answer-key argument chart choice command csi-mount-option csi-parameter json metric \
                         metric-label mount-option query request-key route setting variable";
    let releases = releases();
    assert!(releases.contains_key("b7cace5d"), "{:?}", releases.keys());
    for (release, names) in releases {
        let kinds: BTreeSet<&str> = names.iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(kinds, KINDS.split(' ').collect(), "the list of {release} is not whole");
        let gone = Interface::current().lacks(&names);
        assert!(gone.is_empty(), "programs that were written for release {release} rely on: {gone:#?}");
    }
}

#[test]
fn a_removal_from_the_interface_is_named() {
    fn remove(value: &mut Value, key: &str) {
        value.as_object_mut().unwrap().remove(key).unwrap();
    }
    let mut now = Interface::current();
    now.cli = now.cli.mut_subcommand("metrics", |c| c.name("counters"));
    now.cli = now.cli.mut_subcommand("fsck", |c| c.mut_arg("read_data", |a| a.long("read")));
    now.cli = now.cli.mut_subcommand("mount", |c| c.mut_arg("inode32", |a| a.long("small-inodes")));
    now.cli = now.cli.mut_subcommand("metanode", |c| c.mut_arg("zone", |a| a.env("FUSEFS_AREA")));
    remove(&mut now.settings.get_mut("master").unwrap().0, "lease_ms");
    now.http = now.http.replace("`GET /v1/nodes`", "`GET /v1/metanodes`").replace("`path_style`", "`style`");
    now.answers = now.answers.replace("\"generation\":", "\"version\":");
    remove(now.samples.get_mut("fsck").unwrap(), "objects");
    now.samples.get_mut("info").unwrap()["size"] = "5 KiB".into();
    now.metrics.get_mut("master").unwrap().retain(|metric| metric.name != "fusefs_master_term");
    remove(&mut now.chart["properties"]["fuse"]["properties"], "diskCache");
    let mut released = releases().remove("b7cace5d").unwrap();
    let unknown = ["mount-option gone", "csi-mount-option gone", "csi-parameter gone=1"];
    released.extend(unknown.map(String::from));

    let (of_command, others): (Names, Names) =
        now.lacks(&released).into_iter().partition(|line| line.split(' ').take(3).skip(1).eq(["fusefs", "metrics"]));
    assert!(of_command.contains("command fusefs metrics"), "{of_command:#?}");
    let removed = [
        "argument fusefs fsck --read-data switch",
        "argument fusefs mount --inode32 switch",
        "mount-option inode32",
        "variable fusefs metanode FUSEFS_ZONE",
        "setting master lease_ms",
        "route master GET /v1/nodes",
        "request-key master POST /v1/stores path_style",
        "request-key master POST /v1/stores/{name}/address path_style",
        "answer-key map generation",
        "json fsck $.objects number",
        "json info $.size number",
        "metric master fusefs_master_term gauge",
        "chart $.fuse.diskCache",
    ];
    assert_eq!(others, removed.into_iter().chain(unknown).map(String::from).collect());
}

#[test]
fn additions_to_the_interface_and_aliases_for_old_names_pass() {
    let mut now = Interface::current();
    now.cli = now.cli.subcommand(Command::new("brand-new"));
    now.cli = now.cli.mut_subcommand("metrics", |c| c.name("counters").alias("metrics"));
    now.cli = now.cli.mut_subcommand("mount", |c| c.mut_arg("inode32", |a| a.long("small-inodes").alias("inode32")));
    now.samples.get_mut("fsck").unwrap()["brand_new"] = 1.into();
    assert_eq!(now.lacks(&releases()["b7cace5d"]), Names::new());
}
