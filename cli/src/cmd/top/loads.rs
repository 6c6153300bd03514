//! Who keeps a cluster busy: the difference between two looks at what its metanodes count.

use super::{Order, rate};
use crate::{scrape::Sample, show::bytes, table::Table};
use fusefs_types::{SessionId, cluster::SessionLoad};
use serde_json::{Value, json as j};
use std::{collections::BTreeMap, time::Duration};

/// Rows of each table that people see. Scripts get all.
const ROWS_MAX: usize = 15;

/// What a partition or a session has had metanodes do.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Load {
    /// Questions.
    pub reads: f64,
    /// Changes.
    pub writes: f64,
    /// File data in changes.
    pub bytes: f64,
    /// Seconds in which it kept a thread busy.
    /// A session counts its requests, and a partition the applying of its log entries on all replicas.
    pub cpu_s: f64,
}

impl Load {
    /// What came after `before`. A server that was restarted has begun at 0.
    fn since(self, before: Load) -> Load {
        let new = |now: f64, before: f64| if now < before { now } else { now - before };
        Load {
            reads: new(self.reads, before.reads),
            writes: new(self.writes, before.writes),
            bytes: new(self.bytes, before.bytes),
            cpu_s: new(self.cpu_s, before.cpu_s),
        }
    }

    fn add(&mut self, other: Load) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.bytes += other.bytes;
        self.cpu_s += other.cpu_s;
    }

    fn by(&self, order: Order) -> f64 {
        match order {
            Order::Operations => self.reads + self.writes,
            Order::Bytes => self.bytes,
            Order::Cpu => self.cpu_s,
        }
    }

    fn is_idle(&self) -> bool {
        *self == Load::default()
    }
}

impl From<&SessionLoad> for Load {
    fn from(load: &SessionLoad) -> Load {
        Load {
            reads: load.reads as f64,
            writes: load.writes as f64,
            bytes: load.bytes as f64,
            cpu_s: load.busy_ns as f64 / 1e9,
        }
    }
}

/// How a metanode syncs its log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Syncs {
    count: f64,
    seconds: f64,
    /// How many took at most so many seconds.
    within: Vec<(f64, f64)>,
}

impl Syncs {
    fn since(&self, before: &Syncs) -> Syncs {
        if self.count < before.count || self.within.len() != before.within.len() {
            return self.clone();
        }
        let within = self.within.iter().zip(&before.within).map(|((end, now), (_, before))| (*end, now - before));
        Syncs { count: self.count - before.count, seconds: self.seconds - before.seconds, within: within.collect() }
    }

    fn mean_ms(&self) -> Option<f64> {
        (self.count > 0.0).then(|| (self.seconds / self.count * 1e6).round() / 1e3)
    }

    /// An upper limit of what 99 of 100 take; None = there were none, or they take longer than the last limit.
    fn p99_ms(&self) -> Option<f64> {
        let most = self.within.iter().find(|(_, count)| self.count > 0.0 && *count >= self.count * 0.99);
        most.map(|(end, _)| end * 1e3).filter(|ms| ms.is_finite())
    }
}

/// What the metanodes have counted at one moment, or between two.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterLoads {
    /// By numbers of volume and partition.
    partitions: BTreeMap<(String, String), Load>,
    /// Addresses of those who lead them.
    leaders: BTreeMap<(String, String), String>,
    sessions: BTreeMap<SessionId, Load>,
    /// By address; None = it does not answer.
    nodes: BTreeMap<String, Option<Syncs>>,
}

impl ClusterLoads {
    /// Adds what a metanode says. Each replica applies its partition's log, but only the leader has requests.
    pub fn add_node(&mut self, addr: &str, samples: Option<&[Sample]>, sessions: &[SessionLoad]) {
        let mut syncs = Syncs::default();
        for s in samples.unwrap_or_default() {
            let partition = || (s.label("volume").to_owned(), s.label("partition").to_owned());
            let mut load = Load::default();
            match s.name.as_str() {
                "fusefs_log_sync_seconds_count" => syncs.count = s.value,
                "fusefs_log_sync_seconds_sum" => syncs.seconds = s.value,
                "fusefs_log_sync_seconds_bucket" => {
                    syncs.within.extend(s.label("le").parse().ok().map(|end: f64| (end, s.value)));
                }
                "fusefs_replica_leader" if s.value > 0.0 => drop(self.leaders.insert(partition(), addr.to_owned())),
                "fusefs_reads_total" => load.reads = s.value,
                "fusefs_writes_total" => load.writes = s.value,
                "fusefs_written_bytes_total" => load.bytes = s.value,
                "fusefs_raft_apply_seconds_total" => load.cpu_s = s.value,
                _ => {}
            }
            if !load.is_idle() {
                self.partitions.entry(partition()).or_default().add(load);
            }
        }
        self.nodes.insert(addr.to_owned(), samples.map(|_| syncs));
        for load in sessions {
            self.sessions.entry(load.session).or_default().add(load.into());
        }
    }

    /// Adds what another metanode says.
    pub fn add(&mut self, other: ClusterLoads) {
        other.partitions.into_iter().for_each(|(key, load)| self.partitions.entry(key).or_default().add(load));
        other.sessions.into_iter().for_each(|(key, load)| self.sessions.entry(key).or_default().add(load));
        self.leaders.extend(other.leaders);
        self.nodes.extend(other.nodes);
    }

    /// What came after `before`.
    fn since(&self, before: &ClusterLoads) -> ClusterLoads {
        fn less<K: Ord + Clone>(now: &BTreeMap<K, Load>, before: &BTreeMap<K, Load>) -> BTreeMap<K, Load> {
            let new =
                |(key, load): (&K, &Load)| (key.clone(), load.since(before.get(key).copied().unwrap_or_default()));
            now.iter().map(new).filter(|(_, load)| !load.is_idle()).collect()
        }
        let syncs = |(addr, now): (&String, &Option<Syncs>)| {
            let before = before.nodes.get(addr).and_then(Option::as_ref);
            (addr.clone(), now.as_ref().map(|now| before.map_or_else(|| now.clone(), |before| now.since(before))))
        };
        ClusterLoads {
            partitions: less(&self.partitions, &before.partitions),
            leaders: self.leaders.clone(),
            sessions: less(&self.sessions, &before.sessions),
            nodes: self.nodes.iter().map(syncs).collect(),
        }
    }
}

/// What each metanode had counted when it answered last: for sessions, and (true) in its metrics.
#[derive(Clone, Debug, Default)]
pub struct LastLoads(BTreeMap<(String, bool), ClusterLoads>);

impl LastLoads {
    /// What a metanode has counted since then. None = it does not answer. What it counted before its first answer is no
    /// news.
    pub fn news(&mut self, addr: &str, samples: Option<&[Sample]>, sessions: Option<&[SessionLoad]>) -> ClusterLoads {
        let mut news = ClusterLoads::default();
        news.add_node(addr, None, &[]);
        let told: [Option<(Option<&[Sample]>, &[SessionLoad])>; 2] =
            [sessions.map(|all| (None, all)), samples.map(|all| (Some(all), Default::default()))];
        for (samples, sessions) in told.into_iter().flatten() {
            let mut now = ClusterLoads::default();
            now.add_node(addr, samples, sessions);
            let before = self.0.insert((addr.to_owned(), samples.is_some()), now.clone());
            news.add(now.since(before.as_ref().unwrap_or(&now)));
        }
        news
    }
}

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
    all.sort_by(|a, b| b.1.by(order).total_cmp(&a.1.by(order)));
    all
}

/// Share of a core, in percent.
fn percent(cpu_s: f64, over: Duration) -> f64 {
    rate(cpu_s * 100.0, over)
}

/// For people.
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
    use crate::scrape::parse;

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
