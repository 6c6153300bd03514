//! Who keeps a cluster busy: the difference between two looks at what its metanodes count.

use crate::scrape::Sample;
use fusefs_types::{SessionId, cluster::SessionLoad};
use std::collections::BTreeMap;

/// What a partition or a session has had metanodes do.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Load {
    /// Read RPCs.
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
    #[must_use]
    pub fn since(self, before: Load) -> Load {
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
    /// How many there were.
    pub count: f64,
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

    /// How long one takes on average; None = there were none.
    pub fn mean_ms(&self) -> Option<f64> {
        (self.count > 0.0).then(|| (self.seconds / self.count * 1e6).round() / 1e3)
    }

    /// An upper limit of what 99 of 100 take; None = there were none, or they take longer than the last limit.
    pub fn p99_ms(&self) -> Option<f64> {
        let most = self.within.iter().find(|(_, count)| self.count > 0.0 && *count >= self.count * 0.99);
        most.map(|(end, _)| end * 1e3).filter(|ms| ms.is_finite())
    }
}

/// What the metanodes have counted at one moment, or between two.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterLoads {
    /// By numbers of volume and partition.
    pub partitions: BTreeMap<(String, String), Load>,
    /// Addresses of those who lead them.
    pub leaders: BTreeMap<(String, String), String>,
    /// By session.
    pub sessions: BTreeMap<SessionId, Load>,
    /// By address; None = it does not respond.
    pub nodes: BTreeMap<String, Option<Syncs>>,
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
    #[must_use]
    pub fn since(&self, before: &ClusterLoads) -> ClusterLoads {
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

/// What each metanode had counted at its last reply: for sessions, and (true) in its metrics.
#[derive(Clone, Debug, Default)]
pub struct LastLoads(BTreeMap<(String, bool), ClusterLoads>);

impl LastLoads {
    /// What a metanode has counted since its last reply. None = it does not respond. What it counted before its first
    /// reply is left out.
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
