//! Tests: docs/SETTINGS.md, docs/HTTP.md, docs/METRICS.md and the settings files of the Debian package are what the
//! code says, and docs/OPERATIONS.md quotes messages as the code has them. `UPDATE_DOCS=1 cargo test -p fusefs-cli
//! pages` writes the pages and files anew.

use super::serve::{MASTER_ENV, METANODE_ENV, master_keys, metanode_keys};
use crate::args::{Cli, CliCommand};
use clap::{Command, CommandFactory, Parser};
use fusefs_master::MasterSettings;
use fusefs_metanode::MetanodeSettings;
use fusefs_types::metrics::Metric;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, to_value};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

const UPDATE: &str = "UPDATE_DOCS=1 cargo test -p fusefs-cli pages";
/// Folders with the code of the product.
const PRODUCT: &[&str] = &["libs", "master", "metanode", "fuse-client", "csi-driver", "cli"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn read(file: &str) -> String {
    fs::read_to_string(root().join(file)).unwrap_or_else(|e| panic!("{file}: {e}"))
}

/// Compares a page with what the code says, or writes it.
fn check(page: &str, title: &str, text: &str) {
    let text = format!("# {title}\n\n<!-- Written from the code by: {UPDATE} -->\n\n{text}");
    check_file(&format!("docs/{page}"), &text);
}

/// The same for the whole text of a file.
fn check_file(file: &str, text: &str) {
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(root().join(file), text).unwrap();
    }
    let found = read(file);
    let differs = found.lines().zip(text.lines()).find(|(found, wanted)| found != wanted);
    assert!(found == text, "{file} is not what the code says, for example {differs:#?}. Write it anew: {UPDATE}");
}

/// All code of the product, each text of several lines in one.
fn code() -> String {
    fn add(dir: &Path, out: &mut Vec<PathBuf>) {
        for path in fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()) {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() && !["tests", "examples", "target"].contains(&name.as_str()) {
                add(&path, out);
            } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
                out.push(path);
            }
        }
    }
    let mut files = Vec::new();
    PRODUCT.iter().for_each(|folder| add(&root().join(folder), &mut files));
    let one = |file: &PathBuf| fs::read_to_string(file).unwrap().split("\\\n").map(str::trim_start).collect::<String>();
    files.iter().map(one).collect()
}

fn quoted(text: &str) -> String {
    format!("`{text}`")
}

/// A field of a struct, from its source.
struct Field {
    name: String,
    /// Its comment, line by line.
    about: Vec<String>,
    required: bool,
}

fn fields(source: &str, name: &str) -> Vec<Field> {
    let (_, body) = source.split_once(&format!("struct {name} {{\n")).unwrap_or_else(|| panic!("no struct {name}"));
    let (mut out, mut about, mut attributes) = (Vec::new(), Vec::new(), String::new());
    for line in body.lines().map(str::trim).take_while(|line| *line != "}") {
        if let Some(text) = line.strip_prefix("/// ") {
            about.push(text.to_owned());
        } else if line.starts_with('#') {
            attributes.push_str(line);
        } else if let Some((name, _)) = line.split_once(':') {
            let name = name.rsplit(' ').next().unwrap().to_owned();
            let required = !attributes.contains("serde(default");
            if !attributes.contains("serde(skip)") {
                out.push(Field { name, about: about.clone(), required });
            }
            about.clear();
            attributes.clear();
        }
    }
    out
}

/// What a server's command line says, as the keys of its settings file.
fn keys(server: &str, flags: &[&str]) -> toml::Table {
    match Cli::try_parse_from(["fusefs", server].into_iter().chain(flags.iter().copied())).unwrap().command {
        CliCommand::Master(a) => master_keys(&a),
        CliCommand::Metanode(a) => metanode_keys(&a),
        other => panic!("{other:?} is no server"),
    }
}

/// Flags and variables of a server by the key that they set, found by trying each.
fn given(server: &str) -> BTreeMap<String, (Vec<String>, Vec<String>)> {
    const SAMPLE: &str = "10.0.0.9:7009";
    let (cli, unset, mut out) = (Cli::command(), keys(server, &[]), BTreeMap::new());
    for arg in cli.find_subcommand(server).unwrap().get_arguments().filter(|a| !a.is_hide_set()) {
        let flag = format!("--{}", arg.get_long().unwrap());
        let words = if arg.get_action().takes_values() { vec![flag.as_str(), SAMPLE] } else { vec![flag.as_str()] };
        for (key, _) in keys(server, &words).into_iter().filter(|(key, value)| unset.get(key) != Some(value)) {
            let (flags, variables): &mut (Vec<_>, Vec<_>) = out.entry(key).or_default();
            flags.push(quoted(&flag));
            variables.extend(arg.get_env().map(|name| quoted(&name.to_string_lossy())));
        }
    }
    out
}

/// The settings of a server as a table.
fn settings(server: &str, source: &str, name: &str, defaults: &Value, by_variable: &[&str]) -> String {
    let (all, mut given) = (fields(&read(source), name), given(server));
    let mut out = "| key | flag | variable | default | |\n|---|---|---|---|---|\n".to_owned();
    for Field { name, about, required } in &all {
        let (flags, mut variables) = given.remove(name).unwrap_or_default();
        if by_variable.contains(&name.as_str()) {
            variables.push(quoted(&format!("FUSEFS_{}", name.to_ascii_uppercase())));
        }
        let default = match &defaults[name] {
            _ if *required => "must be given".to_owned(),
            Value::String(text) if !text.is_empty() => quoted(text),
            Value::Number(number) => quoted(&number.to_string()),
            Value::Bool(on) => quoted(&on.to_string()),
            _ => String::new(),
        };
        let (flags, variables, about) = (flags.join(", "), variables.join(", "), about.join(" "));
        out += &format!("| {} | {flags} | {variables} | {default} | {about} |\n", quoted(name));
    }
    assert!(given.is_empty(), "flags of {server} set what {name} does not have: {given:?}");
    let known: BTreeSet<&String> = defaults.as_object().unwrap().keys().collect();
    let listed: BTreeSet<&String> = all.iter().map(|field| &field.name).collect();
    assert_eq!(known, listed, "{name}");
    out
}

/// Commands by the variable that they read, and the flag for which it stands.
type Variables = BTreeMap<(String, String), BTreeSet<String>>;

fn add_variables(of: &str, command: &Command, out: &mut Variables) {
    for arg in command.get_arguments().filter(|a| !a.is_hide_set()) {
        if let (Some(variable), Some(flag)) = (arg.get_env(), arg.get_long()) {
            let both = (variable.to_string_lossy().into_owned(), format!("--{flag}"));
            out.entry(both).or_default().insert(of.to_owned());
        }
    }
}

fn variables() -> String {
    fn walk(of: &str, command: &Command, out: &mut Variables) {
        add_variables(of, command, out);
        command.get_subcommands().for_each(|c| walk(of, c, out));
    }
    let (cli, mut all) = (Cli::command(), Variables::new());
    add_variables("all", &cli, &mut all);
    let servers = ["master", "metanode"]; // their tables have the variables
    let others = cli.get_subcommands().filter(|c| !c.is_hide_set() && !servers.contains(&c.get_name()));
    others.for_each(|c| walk(c.get_name(), c, &mut all));
    let mut out = "| variable | flag | commands |\n|---|---|---|\n".to_owned();
    for ((variable, flag), commands) in all {
        let commands = commands.into_iter().collect::<Vec<_>>().join(", ");
        out += &format!("| {} | {} | {commands} |\n", quoted(&variable), quoted(&flag));
    }
    out
}

#[test]
fn the_page_of_settings_is_what_the_code_says() {
    let master = to_value(MasterSettings::new("DIR")).unwrap();
    let metanode = to_value(MetanodeSettings::new("DIR")).unwrap();
    let text = format!(
        "A flag wins over its variable, the variable over the settings file, and the file over the default.\n\
         `--config` or `FUSEFS_CONFIG` names the settings file. It is TOML, and another key in it is an error:\n\
         [examples](OPERATIONS.md#servers-as-services).\n\n\
         ## `fusefs master`\n\n{}\n## `fusefs metanode`\n\n{}\n## Variables of other commands\n\n{}",
        settings("master", "master/src/settings.rs", "MasterSettings", &master, MASTER_ENV),
        settings("metanode", "metanode/src/settings.rs", "MetanodeSettings", &metanode, METANODE_ENV),
        variables()
    );
    check("SETTINGS.md", "Settings", &text);
}

/// Checks the settings file of a server in the Debian package. It explains each key, and sets those that are not as by
/// default.
fn check_settings_file<T: Serialize + DeserializeOwned>(server: &str, name: &str, default: &T, set: &T) {
    let (default, set) = (to_value(default).unwrap(), to_value(set).unwrap());
    let mut text = format!(
        "# Settings of `fusefs {server}`. A line with # and no blank behind it shows a default.\n\
         # Variables in /etc/default/fusefs win over this file: with them it can stay as the package brings it.\n"
    );
    for Field { name, about, .. } in fields(&read(&format!("{server}/src/settings.rs")), name) {
        let mark = if set[&name] == default[&name] { "#" } else { "" };
        let value = if set[&name].is_null() { "\"\"".to_owned() } else { set[&name].to_string() };
        text += &format!("\n# {}\n{mark}{name} = {value}\n", about.join("\n# "));
    }
    let file = format!("deploy/package/tree/etc/fusefs/{server}.toml");
    check_file(&file, &text);
    let read: T = crate::resolve::settings(Some(&root().join(file)), &[], toml::Table::new()).unwrap();
    assert_eq!(to_value(read).unwrap(), set);
    let shown = text.lines().map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line));
    let shown: toml::Table = shown.collect::<Vec<_>>().join("\n").parse().unwrap();
    assert_eq!(shown.len(), set.as_object().unwrap().len());
    shown.try_into::<T>().unwrap_or_else(|e| panic!("a default of {server} cannot be read: {e}"));
}

#[test]
fn servers_read_the_settings_files_of_the_package() {
    let token = Some(PathBuf::from("/etc/fusefs/token"));
    let master = MasterSettings {
        cluster_token_file: token.clone(),
        credentials_dir: Some("/etc/fusefs/stores".into()),
        ..MasterSettings::new("/var/lib/fusefs/master")
    };
    check_settings_file("master", "MasterSettings", &MasterSettings::new("DIR"), &master);
    let metanode = MetanodeSettings { cluster_token_file: token, ..MetanodeSettings::new("/var/lib/fusefs/meta") };
    check_settings_file("metanode", "MetanodeSettings", &MetanodeSettings::new("DIR"), &metanode);
}

/// The requests that a router takes, with what their handlers say about themselves.
fn requests(file: &str, router: &str, bodies: &str) -> String {
    let source = read(file);
    let (_, router) = source.split_once(router).unwrap();
    let router = router.split("\n}\n").next().unwrap();
    let mut out = "| request | body | |\n|---|---|---|\n".to_owned();
    for route in router.split(".route(\"").skip(1) {
        let (path, handlers) = route.split_once('"').unwrap();
        let handlers = handlers.split(['.', ',']).filter_map(|h| h.trim().trim_end_matches(')').split_once('('));
        for (verb, name) in handlers.filter(|(verb, _)| ["get", "post", "delete"].contains(verb)) {
            let (before, handler) = source.split_once(&format!("\nasync fn {name}(")).unwrap();
            let mut about: Vec<&str> = before.lines().rev().map_while(|line| line.strip_prefix("/// ")).collect();
            about.reverse();
            let body = handler.split("\n}\n").next().unwrap().split_once(": json::");
            let body = body.and_then(|(_, rest)| rest.split_once(" = parse(")).map(|(name, _)| name);
            let body = body.map(|name| body_fields(&fields(&read(bodies), name))).unwrap_or_default();
            let verb = verb.to_ascii_uppercase();
            out += &format!("| {} | {body} | {} |\n", quoted(&format!("{verb} {path}")), about.join(" "));
        }
    }
    out
}

fn body_fields(fields: &[Field]) -> String {
    let names = |required: bool| {
        let some = fields.iter().filter(|f| f.required == required).map(|f| quoted(&f.name));
        some.collect::<Vec<_>>().join(", ")
    };
    format!("{}; optional: {}", names(true), names(false))
}

#[test]
fn the_page_of_http_is_what_the_code_says() {
    let http = "master/src/http/mod.rs";
    let parameters = fields(&read(http), "Wait");
    let parameters = parameters.iter().map(|p| format!("| {} | {} |\n", quoted(&p.name), p.about.join(" ")));
    let text = format!(
        "A server has one port for everything, that of `--listen`. The default is `{}` for masters and `{}` for \
         metanodes.\n\n\
         ## Masters\n\n\
         Any master answers. Requests need the cluster token or an [access token](OPERATIONS.md#access-tokens), \
         unless the table says otherwise.\nIt is no argument of curl here, because other users of the machine see \
         those:\n\n\
         ```\nsed 's/^/Authorization: Bearer /;q' /etc/fusefs/token | curl -H @- http://10.0.0.1:7000/v1/cluster\n\
         ```\n\n\
         Bodies and answers are JSON. An error is `{{\"error\": NAME, \"message\": TEXT}}`, with a status that \
         fits.\n\n\
         {}\n| parameter | |\n|---|---|\n{}\n\
         ## The page of the masters\n\n\
         Browsers open `/ui` at any master ([what it shows](OPERATIONS.md#the-same-in-a-browser)). A login exchanges a \
         token for a cookie that opens\nnothing else and ends after 12 hours. All that the page loads is here.\n\n\
         {}\n\
         ## Metanodes\n\nTokens are shown as to the masters.\n\n{}",
        MasterSettings::new("").listen,
        MetanodeSettings::new("").listen,
        requests(http, "pub fn router(", "master/src/http/json.rs"),
        parameters.collect::<String>(),
        requests("master/src/http/ui.rs", "fn routes(", ""),
        requests("metanode/src/serve/rpc.rs", "pub(crate) fn http(", ""),
    );
    check("HTTP.md", "HTTP", &text);
}

fn metrics(list: &[Metric]) -> String {
    let mut out = "| metric | kind | |\n|---|---|---|\n".to_owned();
    for Metric { name, kind, labels, help } in list {
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        out += &format!("| {} | {} | {help} |\n", quoted(&format!("{name}{labels}")), kind.name());
    }
    out
}

#[test]
fn the_page_of_metrics_is_what_the_code_says() {
    let (master, metanode) = (fusefs_master::metric_list(), fusefs_metanode::metric_list());
    let (driver, mut mounts) = (fusefs_csi_driver::metrics::METRICS, fusefs_mount_host::counts::metric_list());
    mounts.push(super::metrics::JOURNALS_LEFT);
    let text = format!(
        "`GET /metrics` has them in the text format of Prometheus. Counters begin at 0 with the process.\n\n\
         ## Masters\n\nWith a [token for that](OPERATIONS.md#access-tokens), or the cluster token.\n\n{}\n\
         ## Metanodes\n\nWith the same tokens. While no master answers, a metanode goes on with the access tokens that \
         they took before.\n\n{}\n\
         ## CSI driver\n\nOn the port of `--metrics-port`, without a token. Where the cluster speaks TLS, the driver \
         makes a certificate for itself:\n`curl --insecure`, or `insecure_skip_verify`.\n\n{}\n\
         ## Mounts\n\n\
         Each client process counts for itself. In Kubernetes the node plugin shows the mounts of its node beside its \
         own metrics, some seconds old.\nElsewhere `fusefs metrics` prints those of its user, for example for the \
         textfile collector of the node exporter. Mounts with `--no-keeper`\nhave none. An operation that never \
         happened has no lines, and `mountpoint` is missing in Kubernetes, where a node mounts a volume once.\n\n{}",
        metrics(&master),
        metrics(&metanode),
        metrics(driver),
        metrics(&mounts)
    );
    let all = master.iter().chain(&metanode).chain(driver).chain(&mounts);
    let listed: BTreeSet<&str> = all.map(|m| m.name).collect();
    let code = code();
    for kind in ["gauge", "counter", "histogram"] {
        let call = format!("Metric::{kind}(");
        let made = code.split(call.as_str()).skip(1).filter_map(|rest| rest.trim_start().split('"').nth(1));
        let missing: Vec<_> = made.filter(|name| name.starts_with("fusefs_") && !listed.contains(name)).collect();
        assert!(missing.is_empty(), "in no list of metrics: {missing:?}");
    }
    assert_eq!(code.matches("# TYPE {").count(), 1, "metrics are written from their table (types::metrics)");
    check("METRICS.md", "Metrics", &text);
}

#[test]
fn operations_quotes_messages_as_the_code_has_them() {
    let (document, code) = (read("docs/OPERATIONS.md"), code());
    let (_, section) = document.split_once("\n## What an error means\n").unwrap();
    let rows = section.split("\n## ").next().unwrap().lines();
    let messages: Vec<&str> = rows.filter_map(|row| row.strip_prefix("| `")?.split("` |").next()).collect();
    assert!(messages.len() > 10, "{messages:?}");
    for message in messages {
        let missing = message.split("...").map(str::trim).find(|part| !code.contains(part));
        assert_eq!(missing, None, "no text of the program has this part of: {message}");
    }
}
