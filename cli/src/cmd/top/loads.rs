//! Shows who keeps a cluster busy.

use super::{Order, rate};
use crate::{show::bytes, table::Table};
use fusefs_admin::loads::{ClusterLoads, Load, Syncs};
use fusefs_types::SessionId;
use serde_json::{Value, json as j};
use std::{collections::BTreeMap, time::Duration};

/// Rows of each table that users see. Scripts get all.
const ROWS_MAX: usize = 15;

/// Names of what the metanodes know by number.
#[derive(Clone, Debug, Default)]
pub struct LoadNames {
    /// Volumes by number.
    pub volumes: BTreeMap<String, String>,
    /// Clients and volumes of sessions.
    pub sessions: BTreeMap<SessionId, (String, String)>,
}

impl LoadNames {
    fn volume<'a>(&'a self, number: &'a str) -> &'a str {
        self.volumes.get(number).map_or(number, String::as_str)
    }

    /// Client and volume of a session.
    fn session(&self, id: SessionId) -> (String, String) {
        self.sessions.get(&id).cloned().unwrap_or_else(|| (id.to_string(), String::new()))
    }
}

fn ordered<K: Clone>(all: &BTreeMap<K, Load>, order: Order) -> Vec<(K, Load)> {
    let mut all: Vec<(K, Load)> = all.iter().map(|(key, load)| (key.clone(), *load)).collect();
    let size = |load: &Load| match order {
        Order::Operations => load.reads + load.writes,
        Order::Bytes => load.bytes,
        Order::Cpu => load.cpu_s,
    };
    all.sort_by(|a, b| size(&b.1).total_cmp(&size(&a.1)));
    all
}

/// Share of a core, in percent.
fn percent(cpu_s: f64, over: Duration) -> f64 {
    rate(cpu_s * 100.0, over)
}

/// The text for users.
pub fn text(loads: &ClusterLoads, names: &LoadNames, over: Duration, order: Order) -> String {
    let cells = |l: &Load| {
        let speed = format!("{}/s", bytes(rate(l.bytes, over) as u64));
        (rate(l.reads, over), rate(l.writes, over), speed, percent(l.cpu_s, over))
    };
    let mut partitions = Table::new(&["PARTITION", "LEADER", ">READS/S", ">WRITES/S", ">DATA", ">CPU %"]);
    for (key, load) in ordered(&loads.partitions, order).into_iter().take(ROWS_MAX) {
        let (name, (reads, writes, speed, cpu)) = (format!("{}/{}", names.volume(&key.0), key.1), cells(&load));
        partitions.row([&name, &loads.leaders.get(&key).map_or("-", String::as_str), &reads, &writes, &speed, &cpu]);
    }
    let mut sessions = Table::new(&["SESSION", "VOLUME", ">READS/S", ">WRITES/S", ">DATA", ">CPU %"]);
    for (id, load) in ordered(&loads.sessions, order).into_iter().take(ROWS_MAX) {
        let ((client, volume), (reads, writes, speed, cpu)) = (names.session(id), cells(&load));
        sessions.row([&client, &volume, &reads, &writes, &speed, &cpu]);
    }
    let mut nodes = Table::new(&["METANODE", ">SYNCS/S", ">MEAN MS", ">P99 MS"]);
    let time = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
    let mut slowest: Vec<_> = loads.nodes.iter().collect();
    let mean = |syncs: &Option<Syncs>| syncs.as_ref().and_then(Syncs::mean_ms).unwrap_or(0.0);
    slowest.sort_by(|a, b| mean(b.1).total_cmp(&mean(a.1)));
    for (addr, syncs) in slowest.into_iter().take(ROWS_MAX) {
        match syncs {
            Some(s) => nodes.row([addr, &rate(s.count, over), &time(s.mean_ms()), &time(s.p99_ms())]),
            None => nodes.row([addr, &"no answer", &"", &""]),
        }
    }
    format!("{partitions}\n{sessions}\n{nodes}")
}

/// For scripts.
pub fn value(loads: &ClusterLoads, names: &LoadNames, over: Duration) -> Value {
    let load = |l: &Load| {
        j!({"reads_per_s": rate(l.reads, over), "writes_per_s": rate(l.writes, over),
            "written_bytes_per_s": rate(l.bytes, over), "cpu_percent": percent(l.cpu_s, over)})
    };
    let partitions = ordered(&loads.partitions, Order::default()).into_iter().map(|(key, l)| {
        let mut value = load(&l);
        value["volume"] = names.volume(&key.0).into();
        value["partition"] = key.1.parse::<u64>().ok().into();
        value["leader"] = loads.leaders.get(&key).cloned().into();
        value
    });
    let sessions = ordered(&loads.sessions, Order::default()).into_iter().map(|(id, l)| {
        let ((client, volume), mut value) = (names.session(id), load(&l));
        value["session"] = id.to_string().into();
        value["client"] = client.into();
        value["volume"] = volume.into();
        value
    });
    let nodes = loads.nodes.iter().map(|(addr, syncs)| {
        let syncs = syncs.as_ref();
        j!({"addr": addr, "answers": syncs.is_some(), "syncs_per_s": syncs.map(|s| rate(s.count, over)),
            "sync_mean_ms": syncs.and_then(Syncs::mean_ms), "sync_p99_ms": syncs.and_then(Syncs::p99_ms)})
    });
    j!({
        "over_ms": u64::try_from(over.as_millis()).unwrap_or(u64::MAX), "partitions": partitions.collect::<Vec<_>>(),
        "sessions": sessions.collect::<Vec<_>>(), "metanodes": nodes.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_admin::loads::LastLoads;
    use fusefs_admin::scrape::{Sample, parse};
    use fusefs_types::cluster::SessionLoad;

    fn node(reads: u64, syncs: u64) -> Vec<Sample> {
        parse(&format!(
            "fusefs_log_sync_seconds_bucket{{le=\"0.001\"}} 0\n\
             fusefs_log_sync_seconds_bucket{{le=\"0.01\"}} {syncs}\n\
             fusefs_log_sync_seconds_bucket{{le=\"+Inf\"}} {syncs}\n\
             fusefs_log_sync_seconds_sum {}\nfusefs_log_sync_seconds_count {syncs}\n\
             fusefs_replica_leader{{volume=\"3\",partition=\"4\"}} 1\n\
             fusefs_reads_total{{volume=\"3\",partition=\"4\"}} {reads}\n\
             fusefs_writes_total{{volume=\"3\",partition=\"5\"}} 7\n",
            syncs as f64 * 0.002
        ))
    }

    fn session(id: u128, writes: u64, busy_ns: u64) -> SessionLoad {
        SessionLoad { session: SessionId(id), writes, busy_ns, ..SessionLoad::default() }
    }

    #[test]
    fn who_is_busy_comes_first_and_who_rests_is_not_there() {
        let (mut before, mut now) = (ClusterLoads::default(), ClusterLoads::default());
        before.add_node("a:1", Some(&node(100, 10)), &[session(1, 10, 0), session(2, 5, 0)]);
        now.add_node("a:1", Some(&node(300, 30)), &[session(1, 12, 9_000_000), session(2, 5, 0)]);
        now.add_node("b:1", None, &[session(1, 100, 0), session(3, 300, 1_000_000)]);
        let (new, over) = (now.since(&before), Duration::from_secs(2));
        assert_eq!(new.sessions.keys().copied().collect::<Vec<_>>(), [SessionId(1), SessionId(3)]);
        let mut names = LoadNames::default();
        names.volumes.insert("3".into(), "home".into());
        names.sessions.insert(SessionId(1), ("host pid 7".into(), "home".into()));
        let by = |order| text(&new, &names, over, order);
        let first = |text: &str| text.split("\nSESSION").nth(1).unwrap().lines().nth(1).unwrap().to_owned();
        assert!(first(&by(Order::Cpu)).starts_with("host pid 7 "), "{}", by(Order::Cpu));
        assert!(first(&by(Order::Operations)).starts_with(&SessionId(3).to_string()));
        let value = value(&new, &names, over);
        assert_eq!(value["partitions"].as_array().unwrap().len(), 1, "the other one rests");
        assert_eq!(
            (&value["partitions"][0]["volume"], &value["partitions"][0]["reads_per_s"]),
            (&j!("home"), &j!(100.0))
        );
        assert_eq!((&value["partitions"][0]["leader"], &value["partitions"][0]["partition"]), (&j!("a:1"), &j!(4)));
        let nodes = &value["metanodes"];
        assert_eq!((&nodes[0]["sync_mean_ms"], &nodes[0]["sync_p99_ms"]), (&j!(2.0), &j!(10.0)));
        assert_eq!((&nodes[1]["answers"], &nodes[1]["syncs_per_s"]), (&j!(false), &Value::Null));
    }

    #[test]
    fn a_metanode_that_misses_a_look_makes_no_news_of_old_counts() {
        let mut last = LastLoads::default();
        let sums = |news: &ClusterLoads| -> (f64, f64) {
            (news.partitions.values().map(|l| l.reads).sum(), news.sessions.values().map(|l| l.writes).sum())
        };
        let first = last.news("a:1", Some(&node(100, 10)), Some(&[session(1, 10, 0)]));
        assert_eq!((sums(&first), first.nodes["a:1"].is_some()), ((0.0, 0.0), true));
        let silent = last.news("a:1", None, None);
        assert_eq!((sums(&silent), silent.nodes["a:1"].is_some()), ((0.0, 0.0), false));
        let back = last.news("a:1", Some(&node(130, 30)), Some(&[session(1, 12, 0)]));
        assert_eq!((sums(&back), back.nodes["a:1"].is_some()), ((30.0, 2.0), true));
    }

    #[test]
    fn a_restarted_server_begins_at_nothing() {
        let load = |reads| Load { reads, ..Load::default() };
        assert_eq!((load(5.0).since(load(3.0)), load(2.0).since(load(3.0))), (load(2.0), load(2.0)));
    }
}
