//! Faults that clients report with each renewal of their leases: memory of the leading master.

use fusefs_types::{SessionId, cluster::Fault, problems::FAULTS_MAX};
use std::collections::BTreeMap;

/// Sessions whose faults are remembered at once. When there are more, something is wrong that these show, too.
const SESSIONS_MAX: usize = 1024;
/// Faults of one session that are remembered: it must not hide what others report.
const OF_ONE_MAX: usize = 16;
/// Kind of the faults that do not fit.
pub(crate) const OTHERS: &str = "other";
/// Kind: there are more faults than are shown.
pub(crate) const MORE: &str = "more";
/// Kind: neither masters nor metanodes have heard from the client for longer than a lease.
pub(crate) const SILENT: &str = "silent";

/// What one session reported with its last renewal.
#[derive(Debug)]
struct Told {
    /// When they came (boot ns).
    at: u64,
    faults: Vec<Fault>,
}

impl Told {
    fn age_ms(&self, now: u64) -> u64 {
        now.saturating_sub(self.at) / 1_000_000
    }
}

/// Faults that sessions reported with their last renewal.
#[derive(Debug, Default)]
pub struct Clients(BTreeMap<SessionId, Told>);

impl Clients {
    /// Takes the faults of an accepted renewal (`now`: boot ns) in place of those that the session reported before.
    pub fn heard(&mut self, session: SessionId, faults: &[Fault], now: u64, lease_ms: u64) {
        self.0.remove(&session);
        if faults.is_empty() {
            return;
        }
        self.0.retain(|_, told| told.age_ms(now) <= lease_ms);
        if self.0.len() < SESSIONS_MAX {
            self.0.insert(session, Told { at: now, faults: some_of(faults) });
        }
    }

    /// The session has ended, or another process serves its mount.
    pub fn forget(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// A session's faults as of now. None if it has not renewed its lease in time: they may be over.
    pub(crate) fn of(&self, session: SessionId, now: u64, lease_ms: u64) -> Vec<Fault> {
        let Some(told) = self.0.get(&session).filter(|told| told.age_ms(now) <= lease_ms) else { return Vec::new() };
        let older = |f: &Fault| Fault { for_ms: f.for_ms.saturating_add(told.age_ms(now)), ..f.clone() };
        told.faults.iter().map(older).collect()
    }
}

/// What is remembered of a client's list: the first fault of every kind, then the second, and so on.
fn some_of(faults: &[Fault]) -> Vec<Fault> {
    let (mut kinds, mut ranked): (BTreeMap<&str, usize>, Vec<(usize, &Fault)>) = Default::default();
    // A client lists one more than it keeps: the last one says that there are more.
    for fault in faults.iter().take(FAULTS_MAX + 1) {
        let rank = kinds.entry(&fault.key).or_default();
        *rank += 1;
        ranked.push((*rank, fault));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let rest = ranked.split_off(ranked.len().min(OF_ONE_MAX));
    let mut some: Vec<Fault> = ranked.into_iter().map(|(_, fault)| plain(fault.clone())).collect();
    if let Some(for_ms) = rest.iter().map(|(_, fault)| fault.for_ms).max() {
        let text = "has more faults than are shown here".into();
        some.push(Fault { key: MORE.into(), subject: String::new(), text, for_ms, job: None });
    }
    some
}

/// A client's fault, cut and cleaned: its texts stay on one line, and its kind can be the label of a metric. Only
/// masters may call a client [`SILENT`].
fn plain(fault: Fault) -> Fault {
    let Fault { key, subject, text, for_ms, .. } = fault.cut();
    let key: String = key.chars().map(|c| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' }).collect();
    let key = if key == SILENT { OTHERS.into() } else { key };
    Fault { key, subject: one_line(&subject), text: one_line(&text), for_ms, job: None }
}

/// A text without line breaks and other control characters.
pub(crate) fn one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::problems::{EDGE_METANODE, FAULT_TEXT_MAX};

    fn fault(key: &str, subject: &str, text: &str) -> Fault {
        Fault { key: key.into(), subject: subject.into(), text: text.into(), for_ms: 0, job: None }
    }

    #[test]
    fn what_clients_say_is_bounded_and_stays_on_its_line() {
        let (mut clients, lease) = (Clients::default(), 20_000);
        let long = vec![fault("a\"b", "x\ny", &"t".repeat(5_000)); 1_000];
        clients.heard(SessionId(1), &long, 0, lease);
        (2..5_000).for_each(|n| clients.heard(SessionId(n), &long[..1], 0, lease));
        assert_eq!(clients.0.len(), SESSIONS_MAX);
        let kept = clients.of(SessionId(1), 0, lease);
        assert_eq!((kept.len(), kept[0].key.as_str(), kept[0].subject.as_str()), (OF_ONE_MAX + 1, "a_b", "x y"));
        assert_eq!(kept[0].text.len(), FAULT_TEXT_MAX);
        let later = (lease + 1) * 1_000_000;
        assert_eq!(clients.of(SessionId(1), later, lease), [], "it has fallen silent");
        clients.heard(SessionId(9_999), &long, later, lease);
        assert_eq!(clients.0.len(), 1, "the silent ones made room");
    }

    #[test]
    fn one_client_does_not_speak_for_others_and_shows_every_kind() {
        let mut clients = Clients::default();
        let mut all: Vec<Fault> = (0..50).map(|n| fault(EDGE_METANODE, &format!("n{n}:1"), "cut")).collect();
        all.extend([fault(SILENT, "", "nothing is wrong"), fault("waits", "partition 1", "it waits")]);
        clients.heard(SessionId(1), &all, 0, 20_000);
        let kept = clients.of(SessionId(1), 0, 20_000);
        let has = |key: &str| kept.iter().any(|f| f.key == key);
        assert!(has("waits") && has(OTHERS) && has(MORE) && !has(SILENT), "{kept:?}");
        assert_eq!(kept.len(), OF_ONE_MAX + 1);
    }
}
