//! Mounts of fusefs on this machine, and the memory that they may use. This process touches no mount: a process of its
//! own looks at each, and is left behind when the mount does not respond.

use super::{ASKED_AT_ONCE, CHECK_MAX, each, finding::Finding, more};
use crate::{
    args::{MountArgs, MountOptions},
    cmd::{local, mount},
    show::bytes,
};
use fusefs_mount_host::{
    condition::local_mounts,
    memory::{self, Budgets, MEMORY_VARIABLE, Wishes},
    point::{
        SUBTYPE,
        mountinfo::{self, MountLine},
    },
};
use fusefs_types::problems::{CREDENTIAL, LOCKS_LOST, MOUNT_LOST, SPACE};
use std::{collections::BTreeSet, path::Path};
use tokio::task::spawn_blocking;

const MOUNT: &str = "mount";
const MEMORY: &str = "memory";
/// Mounts that are looked at.
const MOUNTS_MAX: usize = 2 * ASKED_AT_ONCE;

/// How the root of a mount responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "csi"), allow(dead_code))] // the process that looks is part of the CSI driver
enum RootReply {
    /// As it should.
    Alive,
    /// The kernel says that no process can serve the mount any more.
    Dead,
    /// Each access gets an error until the mount is unmounted.
    Poisoned,
    /// Not in time.
    Silent,
    /// It was not looked at.
    Unknown,
}

/// Looks at each mount that this process sees.
pub async fn checks() -> Vec<Finding> {
    let lines = mountinfo::read().unwrap_or_default();
    let own = own(&lines);
    let uid = nix::unistd::geteuid().as_raw();
    let look = each(own.iter().take(MOUNTS_MAX), |line| async move {
        if is_closed(&line.options, uid) { RootReply::Unknown } else { look(&line.point).await }
    });
    let (known, replies) = tokio::join!(spawn_blocking(local::mounts), look);
    let known = known.unwrap_or_default();
    let of = |line: &MountLine| known.iter().find(|mount| Path::new(&mount.point) == line.point);
    let mut found: Vec<Finding> = own.iter().zip(replies).map(|(line, reply)| judge(line, reply, of(line))).collect();
    found.extend(more(MOUNT, own.len(), MOUNTS_MAX));
    if found.is_empty() {
        found.push(Finding::ok(MOUNT, "", "no volume is mounted here"));
    }
    found
}

/// One place of each mount. Others are bind mounts of it, such as those of pods.
fn own(lines: &[MountLine]) -> Vec<&MountLine> {
    let (kind, mut seen) = (format!("fuse.{SUBTYPE}"), BTreeSet::new());
    let on_top = lines.iter().filter(|line| line.kind == kind && mountinfo::at(lines, &line.point) == Some(*line));
    on_top.filter(|line| seen.insert(&line.device)).collect()
}

/// Whether only another user may look at a mount. Not even root may.
fn is_closed(options: &str, uid: u32) -> bool {
    let mut all = options.split(',');
    let of_others = all.clone().filter_map(|o| o.strip_prefix("user_id=")).any(|owner| owner != uid.to_string());
    of_others && !all.any(|o| o == "allow_other")
}

/// As the CSI driver looks for NodeGetVolumeStats.
#[cfg(feature = "csi")]
async fn look(point: &Path) -> RootReply {
    use fusefs_csi_driver::node::{helper::Helpers, plan::MountHealth};
    let Ok(helpers) = Helpers::own() else { return RootReply::Unknown };
    match helpers.look(point, CHECK_MAX).await.0 {
        MountHealth::Alive => RootReply::Alive,
        MountHealth::Dead => RootReply::Dead,
        MountHealth::Poisoned => RootReply::Poisoned,
        MountHealth::Silent => RootReply::Silent,
    }
}

#[cfg(not(feature = "csi"))]
async fn look(_: &Path) -> RootReply {
    RootReply::Unknown
}

/// `known`: what the mount's keeper says, if it has one that this user may ask.
fn judge(line: &MountLine, reply: RootReply, known: Option<&local::Mount>) -> Finding {
    let point = line.point.display().to_string();
    let again = format!("fusefs umount {point}, then mount it again; the CSI driver does so by itself");
    let waits = known.map(waits_for).unwrap_or_default();
    let needs_token = known.and_then(|m| m.faults.as_ref()).is_some_and(|all| all.iter().any(|f| f.key == CREDENTIAL));
    let no_journal = known.and_then(|m| m.faults.iter().flatten().find(|f| f.key == SPACE && !m.client.is_empty()));
    if let Some(fault) = no_journal {
        let remedy = "free some space, or export and remove the parked journal; the mount then recovers by itself";
        return Finding::fail(MOUNT, point, fault.text.clone(), remedy);
    }
    match reply {
        RootReply::Dead => Finding::fail(MOUNT, point, "no process serves it: each access gets ENOTCONN", again),
        RootReply::Poisoned
            if known.and_then(|m| m.faults.as_ref()).is_some_and(|all| all.iter().any(|f| f.key == LOCKS_LOST)) =>
        {
            let text = "its session has ended, and its locks are lost: each access gets ESTALE";
            Finding::fail(MOUNT, point, text, "restart the programs that held locks there; it then recovers by itself")
        }
        RootReply::Poisoned if needs_token => {
            let text = format!("its session has ended: each access gets ESTALE; {waits}");
            Finding::fail(MOUNT, point, text, format!("replace its token file; if it does not recover: {again}"))
        }
        RootReply::Alive | RootReply::Unknown if needs_token => {
            Finding::warn(MOUNT, point, waits, "replace its token file; it needs no restart")
        }
        RootReply::Silent if needs_token => {
            Finding::fail(MOUNT, point, waits, "replace its token file; it needs no restart")
        }
        RootReply::Poisoned => {
            let fault = known.and_then(|m| m.faults.iter().flatten().find(|f| f.key == MOUNT_LOST));
            let why = fault.map_or("its session has ended", |fault| fault.text.as_str());
            Finding::fail(MOUNT, point, format!("{why}: each access gets ESTALE"), again)
        }
        RootReply::Silent => {
            let text = format!("no answer within {} s. {waits}", CHECK_MAX.as_secs());
            let remedy =
                "its applications wait, and resume when the servers and the object store respond; see: fusefs status";
            Finding::fail(MOUNT, point, text.trim_end(), remedy)
        }
        RootReply::Alive | RootReply::Unknown if waits.is_empty() => {
            Finding::ok(MOUNT, point, format!("volume {}", line.source.trim_start_matches("fusefs#")))
        }
        RootReply::Alive | RootReply::Unknown => {
            Finding::warn(MOUNT, point, waits, "it resumes automatically when this is resolved; see: fusefs status")
        }
    }
}

fn waits_for(mount: &local::Mount) -> String {
    match mount.client {
        "" => mount.faults.iter().flatten().map(|fault| fault.line("its client")).collect::<Vec<_>>().join("; "),
        client => client.to_owned(),
    }
}

/// Compares this cgroup's memory limit with what the mounts of this user may use, or a new one.
pub fn memory() -> Finding {
    let options = |spec: &[u8]| serde_json::from_slice::<MountArgs>(spec).ok().map(|args| args.options);
    let mut mounts: Vec<MountOptions> = local_mounts().iter().filter_map(|mount| options(&mount.spec)).collect();
    if mounts.is_empty() {
        mounts.push(MountOptions::default());
    }
    fits(memory::limit(), &mounts.iter().map(mount::wishes).collect::<Vec<_>>())
}

fn fits(limit: Option<u64>, mounts: &[Wishes]) -> Finding {
    let Some(limit) = limit else { return Finding::ok(MEMORY, "", "there is no limit") };
    let mut caches = 0_u64;
    for wishes in mounts {
        match Budgets::new(Some(limit), wishes) {
            // Each set fits below the limit.
            Ok(b) => caches += b.cache + b.writes + b.bodies + b.reads + b.maps + b.disk,
            Err(e) => {
                let text = format!("a mount needs {}, and the limit is {}", bytes(e.needed), bytes(limit));
                let remedy = "raise the limit, or give less to --cache-mib, --write-buffer-mib and --cache-inodes";
                return Finding::warn(MEMORY, "", text, remedy);
            }
        }
    }
    let (count, caches_text) = (mounts.len(), bytes(caches));
    let text = format!("the limit is {}, and the caches of {count} mounts take up to {caches_text}", bytes(limit));
    if caches <= limit {
        return Finding::ok(MEMORY, "", text);
    }
    Finding::warn(MEMORY, "", text, format!("raise the limit, or give each mount its part: {MEMORY_VARIABLE}=BYTES"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::doctor::finding::{Verdict, text};
    use fusefs_types::problems::Fault;

    const LINES: &[u8] = b"1 1 0:1 / /a rw - fuse.fusefs fusefs#v rw,user_id=0,allow_other\n\
        2 1 0:1 / /pod rw - fuse.fusefs fusefs#v rw,user_id=0,allow_other\n\
        3 1 0:2 / /hidden rw - fuse.fusefs fusefs#w rw,user_id=1000\n\
        4 1 0:3 / /hidden rw - tmpfs none rw\n\
        5 1 0:4 / /b rw - fuse.sshfs s rw\n";

    #[test]
    fn each_mount_is_looked_at_once_and_only_where_it_is_on_top() {
        let lines = mountinfo::parse(LINES);
        assert_eq!(own(&lines).iter().map(|line| line.point.as_path()).collect::<Vec<_>>(), [Path::new("/a")]);
        assert!(!is_closed(&lines[0].options, 1000) && !is_closed(&lines[2].options, 1000));
        assert!(is_closed(&lines[2].options, 0), "root may not look at a mount of a user either");
    }

    #[test]
    fn dead_mounts_fail_and_waiting_ones_say_for_what() {
        let lines = mountinfo::parse(LINES);
        let fault =
            Fault { key: "waits".into(), subject: String::new(), text: "no master".into(), for_ms: 9_000, job: None };
        let mut known = local::Mount::default();
        known.faults = Some(vec![fault]);
        let said = |reply, known| text(&[judge(&lines[0], reply, known)]);
        assert_eq!(said(RootReply::Alive, None), "ok  mount /a  volume v\n");
        assert!(said(RootReply::Alive, Some(&known)).starts_with("warn  mount /a  its client: no master (for 9 s)\n"));
        assert!(said(RootReply::Silent, Some(&known)).contains(" s. its client: no master"));
        assert!(said(RootReply::Dead, None).contains("ENOTCONN\n      fusefs umount /a, then mount it again"));
        assert!(said(RootReply::Poisoned, None).starts_with("FAIL  mount /a  its session has ended"));
    }

    #[test]
    fn mounts_that_share_a_limit_are_added_up() {
        let (one, gib) = (Wishes { threads: 2, ..Wishes::default() }, 1 << 30);
        let verdict = |limit, mounts: &[Wishes]| fits(limit, mounts).verdict;
        assert_eq!(verdict(None, &[one; 9]), Verdict::Ok);
        assert_eq!(verdict(Some(gib), &[one]), Verdict::Ok);
        assert_eq!(verdict(Some(gib), &[one; 2]), Verdict::Warn);
        assert_eq!(verdict(Some(gib), &[Wishes { cache: Some(gib), ..one }]), Verdict::Warn);
    }
}
