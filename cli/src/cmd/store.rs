//! `fusefs store`: object stores of the cluster.

pub(super) mod coding;

use crate::{
    args::StoreCommand,
    cluster::ClusterClient,
    done::Done,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::object::probe::MARKER;
use fusefs_types::{
    StoreId,
    cluster::{MasterCall, MountKeys, StoreKind, StoreRecord, StoreSts},
};

/// Executes the command.
pub async fn run(command: StoreCommand) -> Result<()> {
    match command {
        StoreCommand::Add { name, url, region, credential, virtual_hosted, sse, coding, keys, cluster, output } => {
            let record = StoreRecord { name, region, credential, path_style: !virtual_hosted, ..parse_new_url(&url)? };
            let (record, cluster) = (sse.apply(record)?.with_coding(&coding.given()?), ClusterClient::new(&cluster)?);
            if coding.rekey {
                coding::follow_key(&cluster, &record).await?;
            }
            print_added(&add(&cluster, keys.apply(record), keys.given()).await?, output.json)?;
        }
        StoreCommand::Rekey { name, key, cluster, output } => {
            print_one(&coding::rekey(&ClusterClient::new(&cluster)?, &name, &key).await?, output.json)?;
        }
        StoreCommand::Keys { name, keys, cluster, output } => {
            let sts = (!keys.whole).then(|| keys.given().unwrap_or_default());
            let store = ClusterClient::new(&cluster)?.set_store_sts(&name, sts).await?;
            if output.json {
                return json(&show::store(&store));
            }
            print_keys(&store);
            println!("keys that mounts have had stay valid until they expire, or you rotate the store's keys");
        }
        StoreCommand::SetAddress { name, url, virtual_hosted, cluster, output } => {
            let record = StoreRecord { name, path_style: !virtual_hosted, ..parse_new_url(&url)? };
            print_one(&set_address(&ClusterClient::new(&cluster)?, record).await?, output.json)?;
        }
        StoreCommand::List { cluster, output } => {
            let (stores, default) = ClusterClient::new(&cluster)?.stores().await?;
            if output.json {
                return json(&stores.iter().map(|s| in_list(s, default)).collect::<Vec<_>>());
            }
            print_table(&stores, default);
        }
        StoreCommand::Show { name, cluster, output } => {
            let stores = list(&ClusterClient::new(&cluster)?).await?;
            let store = stores.into_iter().find(|s| s.name == name);
            print_one(
                &store.with_context(|| format!("no store is named {name}; see: fusefs store list"))?,
                output.json,
            )?;
        }
        StoreCommand::Probe { name, cluster, output } => {
            let store = ClusterClient::new(&cluster)?.probe_store(name).await?;
            print_one(&store, output.json)?;
            ensure!(store.probe.iter().all(|c| c.ok || !c.required), "a required check failed");
        }
        StoreCommand::Remove { name, force, cluster, output } => {
            remove(&ClusterClient::new(&cluster)?, &name, force).await?;
            if output.json {
                return json(&Done::StoreRemoved { store: name, removed: true });
            }
            println!("store {name} is removed; nothing in it was deleted");
            println!("before another cluster can use the place, delete the object {MARKER} there");
        }
        StoreCommand::SetDefault { name, cluster, output } => {
            ClusterClient::new(&cluster)?.call(MasterCall::SetDefaultStore(name.clone())).await?;
            if output.json {
                return json(&Done::DefaultStore { store: name, default: true });
            }
            println!("new volumes that name no store get {name}");
        }
    }
    Ok(())
}

pub(super) async fn add(cluster: &ClusterClient, record: StoreRecord, sts: Option<StoreSts>) -> Result<StoreRecord> {
    let sse = record.asked_sse().ok().flatten();
    let known = if sse.is_some() { list(cluster).await? } else { Vec::new() };
    let keys = sts.clone().map(MountKeys::Sts).or(record.asked_keys());
    let record = record.asking_for_keys(keys.as_ref());
    let store = cluster.add_store(record).await?;
    ensure!(
        sse.is_none_or(|sse| sse == store.sse()),
        "store {} is added, but its masters do not know --sse; upgrade them, and repeat the command",
        store.name
    );
    if known.iter().any(|old| old.id == store.id && old.sse() != store.sse()) {
        eprintln!(
            "encryption of new objects: {}; a running mount follows when the bucket refuses an upload, or after: \
             fusefs upgrade MOUNTPOINT",
            store.sse()
        );
    }
    if keys.is_none() {
        return Ok(store);
    }
    // The masters leave the STS of a store that exists as it is.
    let keyed = cluster.set_store_sts(&store.name, sts).await;
    keyed.with_context(|| format!("store {} exists, and its mounts may get other keys than were asked for", store.name))
}

async fn remove(cluster: &ClusterClient, name: &str, force: bool) -> Result<()> {
    let id = list(cluster).await?.iter().find(|store| store.name == name).map(|store| store.id);
    // Masters without backups refuse the call.
    let volumes = cluster.backups().await.unwrap_or_default();
    let sources = super::externals::sources(cluster).await?;
    cluster.call(MasterCall::RemoveStore(name.to_owned(), force)).await?;
    for v in volumes.iter().filter(|v| Some(v.store) == id) {
        // Its last backup may have ended after the listing.
        let which = if v.points.is_empty() { "any" } else { "the" };
        eprintln!("{which} backups of the deleted volume {} stay in the bucket, and no longer expire", v.name);
        for source in sources.iter().filter(|source| source.families.contains(&v.family)) {
            let source = &source.record.place.name;
            eprintln!("warning: they may depend on source {source}, which `fusefs source show` can no longer tell");
        }
    }
    Ok(())
}

async fn set_address(cluster: &ClusterClient, record: StoreRecord) -> Result<StoreRecord> {
    let store = cluster.set_store_address(record).await?;
    for check in store.probe.iter().filter(|check| check.name == fusefs_types::cluster::MOUNTS_FOLLOW_CHECK) {
        eprintln!("warning: {}", check.detail);
    }
    Ok(store)
}

/// Says what the keys open that mounts get.
fn print_keys(store: &StoreRecord) {
    if store.has_volume_keys() {
        println!("each mount gets keys that open only the objects of its volume");
    } else if store.signs_urls() {
        println!("each mount gets signed URLs that open only the objects of its volume");
        if store.signing() == Some(fusefs_types::cluster::MountAccess::Relayed) {
            println!("uploads pass through the metanodes, as this store obeys unsigned headers; an STS avoids that");
        }
    } else if store.kind == StoreKind::S3 {
        println!(
            "each mount gets the keys of the whole store; for keys of its volume: fusefs store keys {}",
            store.name
        );
        if store.credential.is_empty() {
            println!("these are the masters' own AWS credentials: a mount can do all that they allow, in any service");
        }
    }
}

/// All stores.
pub async fn list(cluster: &ClusterClient) -> Result<Vec<StoreRecord>> {
    Ok(cluster.stores().await?.0)
}

pub(super) fn in_list(store: &StoreRecord, default: StoreId) -> serde_json::Value {
    let mut value = show::store(store);
    value["default"] = (store.id == default).into();
    value
}

fn print_table(stores: &[StoreRecord], default: StoreId) {
    let mut table = Table::new(&["NAME", "KIND", "PROBE", "WHERE"]);
    for s in stores {
        let probe = if s.probe.iter().all(|c| c.ok || !c.required) { "ok" } else { "FAILED" };
        let place = format!("{}{}", show::place(s), if s.id == default { " (default)" } else { "" });
        table.row([&s.name, &show::kind(s.kind), &probe, &place]);
    }
    table.print();
}

fn print_added(store: &StoreRecord, as_json: bool) -> Result<()> {
    if store.coding().is_encrypted() {
        eprintln!("{}", super::key::KEEP_IT);
    }
    if as_json {
        return json(&show::store(store));
    }
    println!("store {} added", store.name);
    show::print_probe(&store.probe);
    print_keys(store);
    Ok(())
}

fn print_one(store: &StoreRecord, as_json: bool) -> Result<()> {
    if as_json {
        return json(&show::store(store));
    }
    println!(
        "name:        {}\nkind:        {}\nwhere:       {}",
        store.name,
        show::kind(store.kind),
        show::place(store)
    );
    println!(
        "region:      {}\ncredential:  {}",
        store.region,
        if store.credential.is_empty() { "(the masters' standard chain)" } else { &store.credential }
    );
    show::print_probe(&store.probe);
    print_keys(store);
    Ok(())
}

/// As [`parse_url`] for a new store, whose prefix must not be a mistake.
pub fn parse_new_url(url: &str) -> Result<StoreRecord> {
    let url = url.trim();
    let record = parse_url(url)?;
    let is_plain = record.kind != StoreKind::S3 || !url.contains(['?', '#']);
    ensure!(
        is_plain,
        "`{url}` has a query or a fragment; write SCHEME://HOST/BUCKET[/PREFIX], and a region as --region"
    );
    Ok(record)
}

/// `http(s)://HOST[:PORT]/BUCKET[/PREFIX]`, `s3://BUCKET[/PREFIX]` or an absolute path.
///
/// `s3://` means AWS whatever the environment says: a variable that is set for another tool must not redirect the
/// backups of an existing script.
pub fn parse_url(url: &str) -> Result<StoreRecord> {
    static WARNED: std::sync::Once = std::sync::Once::new();
    if let Some((variable, _)) = endpoint_for(url) {
        WARNED.call_once(|| {
            eprintln!(
                "warning: s3:// means AWS, although {variable} is set; for that server, write https://HOST/BUCKET"
            );
        });
    }
    split_url(url)
}

fn split_url(url: &str) -> Result<StoreRecord> {
    let empty = StoreRecord {
        id: StoreId(0),
        name: String::new(),
        kind: StoreKind::S3,
        endpoint: String::new(),
        region: String::new(),
        bucket: String::new(),
        prefix: String::new(),
        path_style: true,
        credential: String::new(),
        probe: Vec::new(),
    };
    if url.starts_with('/') {
        return Ok(StoreRecord { kind: StoreKind::Dir, endpoint: url.to_owned(), ..empty });
    }
    let (scheme, rest) = url
        .split_once("://")
        .with_context(|| format!("`{url}` is neither an absolute path nor a URL such as https://HOST/BUCKET"))?;
    let (host, path) = match scheme {
        "http" | "https" => rest.split_once('/').unwrap_or((rest, "")),
        "s3" => ("", rest),
        other => bail!("unknown scheme {other}:// in `{url}`; use http://, https://, s3:// or an absolute path"),
    };
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    ensure!(
        !bucket.is_empty(),
        "`{url}` names no bucket; use {scheme}://{}BUCKET[/PREFIX]",
        if host.is_empty() { String::new() } else { format!("{host}/") }
    );
    ensure!(!host.contains('@'), "`{url}` contains credentials; give them to the masters by --credential NAME instead");
    let endpoint = if host.is_empty() { String::new() } else { format!("{scheme}://{host}") };
    Ok(StoreRecord { endpoint, bucket: bucket.to_owned(), prefix: prefix.trim_matches('/').to_owned(), ..empty })
}

/// Replaces `s3://` by the server that the environment names, for a command that also takes its keys from there.
pub(super) fn at_configured_endpoint(url: &str) -> Result<String> {
    let (Some((variable, endpoint)), Some(path)) = (endpoint_for(url), url.strip_prefix("s3://")) else {
        return Ok(url.to_owned());
    };
    let host = endpoint.strip_prefix("https://").or_else(|| endpoint.strip_prefix("http://"));
    let is_valid = host.is_some_and(|host| !host.is_empty() && !host.contains(['/', '@', '?', '#']));
    ensure!(is_valid, "{variable} must be http(s)://HOST[:PORT], or unset, for `{url}`");
    static SAID: std::sync::Once = std::sync::Once::new();
    SAID.call_once(|| eprintln!("the source's s3:// stands for {endpoint}, because {variable} is set"));
    Ok(format!("{endpoint}/{path}"))
}

fn endpoint_for(url: &str) -> Option<(&'static str, String)> {
    configured_endpoint(|name| std::env::var(name).ok()).filter(|_| url.starts_with("s3://"))
}

/// The variable that names the server of `s3://` URLs, as for AWS's own tools, and its value.
fn configured_endpoint(variable: impl Fn(&str) -> Option<String>) -> Option<(&'static str, String)> {
    if variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return None;
    }
    let set = |name: &'static str| Some((name, variable(name)?.trim().trim_end_matches('/').to_owned()));
    ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"].into_iter().filter_map(set).find(|(_, value)| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_variables_rank_as_in_the_aws_tools() {
        let (all, s3) = (("AWS_ENDPOINT_URL", "http://all/"), ("AWS_ENDPOINT_URL_S3", "http://s3"));
        let endpoint = |set: &[(&str, &str)]| {
            let variable = |name: &str| set.iter().find(|(key, _)| *key == name).map(|(_, value)| value.to_string());
            configured_endpoint(variable).map(|(_, endpoint)| endpoint)
        };
        assert_eq!(endpoint(&[all, s3]).as_deref(), Some("http://s3"));
        assert_eq!(endpoint(&[all, (s3.0, "")]).as_deref(), Some("http://all"));
        assert_eq!(endpoint(&[all, ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")]), None);
    }

    #[test]
    fn urls_say_endpoint_bucket_and_prefix() {
        let s = parse_url("http://127.0.0.1:9000/bucket/a/b/").unwrap();
        assert_eq!(
            (s.endpoint.as_str(), s.bucket.as_str(), s.prefix.as_str()),
            ("http://127.0.0.1:9000", "bucket", "a/b")
        );
        let s = parse_url("s3://bucket").unwrap();
        assert_eq!((s.endpoint.as_str(), s.bucket.as_str()), ("", "bucket"));
        assert_eq!(parse_url("/data").unwrap().kind, StoreKind::Dir);
        assert_eq!(parse_new_url("s3://bucket/data ").unwrap().prefix, "data");
        assert!(parse_new_url("s3://bucket/data?region=x").unwrap_err().to_string().contains("--region"));
        for bad in ["", "bucket", "ftp://h/b", "http://host", "http://key:secret@host/b"] {
            assert!(parse_url(bad).is_err(), "{bad}");
        }
    }
}
