//! Tests: docs/reference/SETTINGS.md, docs/reference/HTTP.md, docs/reference/METRICS.md and the settings files of the
//! Debian package are what the code says, and the manual quotes messages as the code has them. `UPDATE_DOCS=1 cargo
//! test -p fusefs-cli pages` regenerates the pages and files.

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

const UPDATE: &str = "UPDATE_DOCS=1 scripts/test pages";
/// Folders with the code of the product.
const PRODUCT: &[&str] = &["libs", "master", "metanode", "fuse-client", "csi-driver", "admin", "cli"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn read(file: &str) -> String {
    fs::read_to_string(root().join(file)).unwrap_or_else(|e| panic!("{file}: {e}"))
}

/// Compares a page with what the code says, or writes it.
fn check(page: &str, title: &str, text: &str) {
    let text = format!("# {title}\n\n<!-- Written from the code by: {UPDATE} -->\n\n{text}");
    check_file(&format!("docs/reference/{page}"), &text);
}

/// The same for the whole text of a file.
fn check_file(file: &str, text: &str) {
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(root().join(file), text).unwrap();
    }
    let found = read(file);
    let differs = found.lines().zip(text.lines()).find(|(found, wanted)| found != wanted);
    assert!(found == text, "{file} is not what the code says, for example {differs:#?}. Regenerate it: {UPDATE}");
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

/// The setting whose default depends on the machine.
const BY_MACHINE: &str = "memory";

/// The settings of a server as a table.
fn settings(server: &str, source: &str, name: &str, defaults: &Value, by_variable: &[&str]) -> String {
    let (all, mut given) = (fields(&read(source), name), given(server));
    let mut out = "| key | flag | variable | default | description |\n|---|---|---|---|---|\n".to_owned();
    for Field { name, about, required } in &all {
        let (flags, mut variables) = given.remove(name).unwrap_or_default();
        if by_variable.contains(&name.as_str()) {
            variables.push(quoted(&format!("FUSEFS_{}", name.to_ascii_uppercase())));
        }
        let default = match &defaults[name] {
            _ if *required => "required".to_owned(),
            _ if name == BY_MACHINE => "detected".to_owned(),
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
        "A flag overrides its environment variable, the variable overrides the settings file, and the file overrides \
         the default.\n\
         `--config` or `FUSEFS_CONFIG` names the settings file ([example](../install.md#run-the-servers-as-services)). \
         It is TOML;\nan unknown key is an error.\n\n\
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
        "# Settings of `fusefs {server}`. Lines of the form #key = value show the defaults.\n\
         # Variables in /etc/default/fusefs override this file. Use them, and upgrades can replace it without asking.\n"
    );
    for Field { name, about, .. } in fields(&read(&format!("{server}/src/settings.rs")), name) {
        let mark = if set[&name] == default[&name] { "#" } else { "" };
        let value = if set[&name].is_null() { "\"\"".to_owned() } else { set[&name].to_string() };
        text += &format!("\n# {}\n{mark}{name} = {value}\n", about.join("\n# "));
    }
    let file = format!("deploy/package/tree/etc/fusefs/{server}.toml");
    check_file(&file, &text);
    let read: T = crate::resolve::settings(Some(&root().join(file)), &[], toml::Table::new()).unwrap();
    let mut read = to_value(read).unwrap();
    if let Some(detected) = read.get_mut(BY_MACHINE) {
        assert!(detected.as_u64() > Some(0) || !cfg!(target_os = "linux"), "{BY_MACHINE} is not detected");
        *detected = 0.into();
    }
    assert_eq!(read, set);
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
    let mut out = "| request | body | description |\n|---|---|---|\n".to_owned();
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
        .trim_start_matches("; ")
        .trim_end_matches("; optional: ")
        .to_owned()
}

/// Calls to the masters that HTTP does not offer, and why.
const WITHOUT_ROUTE: &[(&[&str], &str)] = &[
    (&["Restore"], "`fusefs backup restore` takes several calls, and shows its plan before it takes a bucket over."),
    (&["Access", "Pin", "Report"], "Steps of `fusefs backup` and `fusefs fsck`."),
    (&["StoreAccess", "AttachSession"], "Made by metanodes and clients."),
    (&["Sources", "SourceAccess"], "Steps of `fusefs source` and `fusefs import`, and of reading imported files."),
    (&["RequireTls"], "`fusefs tls require` is needed at most once."),
    (&["OpenSession", "RenewSession", "CloseSession", "Vouch", "MayReturn", "ConfirmDead"], "Made by mounts."),
    (
        &["AddMounter", "PublishVolume", "UnpublishVolume", "ListPublications", "MountToken", "ProveNode"],
        "Made by the CSI driver.",
    ),
    (&["Register", "Heartbeat", "PermitDeletion", "ReportBlockers"], "Made by metanodes."),
    (&["OwnFaults", "JoinMasters", "CheckStore"], "Made by the leading master."),
    (&["RevokeSession", "SessionsOf"], "Unused by this version."),
];

#[test]
fn each_call_to_the_masters_has_a_route_or_an_exemption() {
    let routes = ["mod", "admin", "backups", "ui"].map(|file| read(&format!("master/src/http/{file}.rs"))).concat();
    let word = |text: &str| text.chars().take_while(char::is_ascii_alphanumeric).collect::<String>();
    let routed: BTreeSet<String> = routes.split("Call::").skip(1).map(word).collect();
    let calls = [("calls", "\nmaster_calls! {"), ("point_call", "pub enum PointCall {")].map(|(file, start)| {
        let source = read(&format!("libs/types/src/cluster/{file}.rs"));
        let table = source.split_once(start).unwrap().1.split("\n}").next().unwrap();
        table.lines().map(|line| word(line.trim())).filter(|name| !name.is_empty()).collect::<Vec<_>>()
    });
    assert_eq!(calls[0].len(), fusefs_types::cluster::MasterCall::NAMES.len());
    let unrouted: BTreeSet<&str> =
        calls.iter().flatten().filter(|call| !routed.contains(*call)).map(|call| &**call).collect();
    assert_eq!(unrouted, WITHOUT_ROUTE.iter().flat_map(|(calls, _)| calls.iter().copied()).collect());
}

#[test]
fn the_page_of_http_is_what_the_code_says() {
    let http = "master/src/http/mod.rs";
    let parameters = fields(&read(http), "Wait");
    let parameters = parameters.iter().map(|p| format!("| {} | {} |\n", quoted(&p.name), p.about.join(" ")));
    let text = format!(
        "A server has a single port, set by `--listen`. The default is `{}` for masters and `{}` for metanodes.\n\n\
         ## Masters\n\n\
         Any master serves any request. Unless the table says otherwise, requests authenticate with the cluster token \
         or an\n[access token](../security.md#access-tokens). Pass it to curl on standard input, because other users \
         can see a command line:\n\n\
         ```\nsed 's/^/Authorization: Bearer /;q' /etc/fusefs/token |\n  \
         curl -H @- --cacert <(fusefs tls ca) --connect-to ::10.0.0.1: https://fusefs:7000/v1/cluster\n\
         ```\n\n\
         Bodies under `/v1` are JSON. An error is `{{\"error\": NAME, \"message\": TEXT}}`, with a matching \
         HTTP status.\nAn unknown route gives 404. A wrong method (405) or a malformed query (400) has no JSON body.\
         \n\n\
         {}\n| query parameter | description |\n|---|---|\n{}\n\
         ### Backups, snapshots and clones\n\n{}\n\
         ### Tokens and settings\n\n{}\n\
         ### Calls without a route\n\n| call | reason |\n|---|---|\n{}\n\
         ## The masters' page\n\n\
         Every master serves a [status page](../operations.md#the-masters-page) at `/ui`. Logging in exchanges a token \
         for a cookie that is\nvalid only for this page and expires within 12 hours. The page loads nothing but these \
         routes.\n\n\
         {}\n\
         ## Metanodes\n\nAuthentication is the same as for masters.\n\n{}",
        MasterSettings::new("").listen,
        MetanodeSettings::new("").listen,
        requests(http, "pub fn router(", "master/src/http/json.rs"),
        parameters.collect::<String>(),
        requests("master/src/http/backups.rs", "fn routes(", "master/src/http/json.rs"),
        requests("master/src/http/admin.rs", "fn routes(", "master/src/http/json.rs"),
        WITHOUT_ROUTE.iter().map(|(calls, why)| format!("| {} | {why} |\n", calls.join(", "))).collect::<String>(),
        requests("master/src/http/ui.rs", "fn routes(", ""),
        requests("metanode/src/serve/rpc.rs", "pub(crate) fn http(", ""),
    );
    check("HTTP.md", "HTTP", &text);
}

fn metrics(list: &[Metric]) -> String {
    let mut out = "| metric | type | description |\n|---|---|---|\n".to_owned();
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
        "`GET /metrics` returns the Prometheus text format. Counters start at 0 when the process starts.\n\
         See [monitoring](../operations.md#monitoring) for the scrape configuration and \
         [alerts](../troubleshooting.md#alerts) for the runbooks.\n\n\
         ## Masters\n\nAuthenticate with an [access token](../security.md#access-tokens) of the role `metrics`, or \
         with the cluster token.\n\n{}\n\
         ## Metanodes\n\nThe same tokens work. While no master is reachable, a metanode keeps accepting the access \
         tokens that it has already verified.\nThe `volume` label is the volume's number, not its name.\n\n{}\n\
         ## CSI driver\n\nServed on `--metrics-port`, without authentication. For https, the driver \
         generates its own certificate:\nuse `curl --insecure`, or `insecure_skip_verify` in Prometheus.\n\n{}\n\
         ## Mounts\n\n\
         Each client process has its own counters. In Kubernetes the node plugin exports those of the mounts on its \
         node, a few seconds old.\nElsewhere `fusefs metrics` prints those of the calling user's mounts, for example \
         for the node exporter's textfile collector.\nMounts with `--no-keeper` or over NFS export nothing. An \
         operation that has never occurred has no series. The `mountpoint` label is\nabsent in Kubernetes, where a \
         node mounts a volume only once.\n\n{}",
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
fn troubleshooting_quotes_messages_as_the_code_has_them() {
    let (document, code) = (read("docs/troubleshooting/messages.md"), code());
    let (_, section) = document.split_once("# Error messages\n").unwrap();
    let rows = section.split("\n## ").next().unwrap().lines();
    let messages: Vec<&str> = rows.filter_map(|row| row.strip_prefix("| `")?.split("` |").next()).collect();
    assert!(messages.len() > 10, "{messages:?}");
    for message in messages {
        let missing = message.split("...").map(str::trim).find(|part| !code.contains(part));
        assert_eq!(missing, None, "no text of the program has this part of: {message}");
    }
}

#[test]
fn the_page_of_formats_has_the_feature_levels_of_the_code() {
    let source = read("libs/cluster-state/src/level.rs");
    let (_, rest) = source.split_once("pub const LEVEL: u32 = ").unwrap();
    let masters: u32 = rest.split(';').next().unwrap().parse().unwrap();
    let (partitions, page) = (fusefs_meta_state::LEVEL, read("docs/reference/FORMATS.md"));
    let current = format!("| this version | {masters} | {partitions} |");
    assert!(page.lines().any(|line| line == current), "docs/reference/FORMATS.md lacks the row {current}");
}
