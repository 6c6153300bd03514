//! What the mounts on this machine report while no master responds.

use crate::show;
use fusefs_types::problems::{Fault, lasting};
use serde_json::{Value, json as j};

/// A mount of this user on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// Where it is.
    pub(super) point: String,
    /// Name of its volume.
    volume: String,
    /// What users should know of its client process; empty while that serves.
    pub(super) client: &'static str,
    /// What it waits for and which servers it cannot reach; None = it does not say.
    pub(super) faults: Option<Vec<Fault>>,
}

/// Mounts of this user that have a keeper, by mount point.
#[cfg(target_os = "linux")]
pub fn mounts() -> Vec<Mount> {
    use fusefs_mount_host::{
        condition::{LocalMount, local_mounts},
        items::Phase,
    };
    let mount = |m: LocalMount| {
        let options: crate::args::MountArgs = serde_json::from_slice(&m.spec).ok()?;
        let client = match m.phase {
            Some(Phase::Serving) => "",
            Some(Phase::Poisoned) => "every access gets an error: unmount it and mount it again",
            Some(Phase::Starting) => "its client process is starting, and applications wait for it",
            None => "its client process is gone, and applications wait until it is started again",
        };
        let (point, volume) = (options.mountpoint.display().to_string(), options.volume);
        Some(Mount { point, volume, client, faults: m.faults })
    };
    let mut all: Vec<Mount> = local_mounts().into_iter().filter_map(mount).collect();
    all.sort_by(|a, b| a.point.cmp(&b.point));
    all
}

/// Mounts of other systems have no keeper.
#[cfg(not(target_os = "linux"))]
pub fn mounts() -> Vec<Mount> {
    Vec::new()
}

/// The text for users: a line for each mount, and one for each of its faults.
pub fn text(mounts: &[Mount]) -> String {
    let mut out = "no master answers. Mounts on this machine:\n".to_owned();
    for m in mounts {
        let says = match &m.faults {
            _ if !m.client.is_empty() => m.client,
            None => "it does not say what it waits for",
            // It may belong to another cluster, or find out a little later that its masters are away.
            Some(faults) if faults.is_empty() => "it has missed no master yet, and nothing waits",
            Some(_) => "",
        };
        let colon = if says.is_empty() { "" } else { ": " };
        out += &format!("  {} (volume {}){colon}{says}\n", m.point, m.volume);
        for f in m.faults.iter().flatten() {
            let subject = if f.subject.is_empty() { String::new() } else { format!("{}: ", f.subject) };
            out += &format!("    ! {subject}{} (for {})\n", f.text, lasting(f.for_ms));
        }
    }
    out
}

/// The JSON for scripts. `error`: why the masters do not respond.
pub fn json(mounts: &[Mount], error: &str) -> Value {
    let mount = |m: &Mount| {
        let faults = m.faults.as_ref().map(|all| all.iter().map(show::fault).collect::<Vec<_>>());
        j!({"mountpoint": m.point, "volume": m.volume, "serving": m.client.is_empty(), "faults": faults})
    };
    j!({"safe": false, "error": error, "mounts": mounts.iter().map(mount).collect::<Vec<_>>()})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_say_what_they_wait_for() {
        let fault = |subject: &str, text: &str, for_ms| Fault {
            key: "k".into(),
            subject: subject.into(),
            text: text.into(),
            for_ms,
            job: None,
        };
        let mount = |point: &str, faults| Mount { point: point.into(), volume: "v".into(), faults, ..Mount::default() };
        let away = fault("", "no master answers", 180_000);
        let all = [
            mount("/a", Some(vec![away.clone(), fault("partition 4", "operations wait (3)", 20_000)])),
            mount("/b", Some(vec![])),
            Mount { client: "it is starting", ..mount("/c", Some(vec![away])) },
            mount("/d", None),
        ];
        let expected = "no master answers. Mounts on this machine:\n  \
            /a (volume v)\n    \
            ! no master answers (for 3 min)\n    \
            ! partition 4: operations wait (3) (for 20 s)\n  \
            /b (volume v): it has missed no master yet, and nothing waits\n  \
            /c (volume v): it is starting\n    \
            ! no master answers (for 3 min)\n  \
            /d (volume v): it does not say what it waits for\n";
        assert_eq!(text(&all), expected);
        let value = json(&all, "refused");
        assert_eq!((&value["error"], &value["mounts"][0]["faults"][1]["for_ms"]), (&j!("refused"), &j!(20_000)));
        assert_eq!(value["mounts"][3]["faults"], Value::Null);
    }
}
