//! Mount options as they are recorded: what [`valid::AllowedOptions`] let through, sorted by what acts on it.

use crate::{Fault, valid};
use serde::{Deserialize, Serialize};

/// Checked options.
#[derive(Clone, Debug, Default, Eq, Serialize, Deserialize)]
pub struct MountOptions {
    /// `ro`.
    pub read_only: bool,
    /// `noexec`, of the pods' mounts.
    pub no_exec: bool,
    /// Arguments of `fusefs mount`, without `--read-only`.
    pub arguments: Vec<String>,
    /// `local_locks`. Not among the arguments: after a rollback, an older plugin could not take over such a mount.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local_locks: bool,
    /// `no_read_leases`, likewise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_read_leases: bool,
}

/// Argument of a mount where close(2) does not wait for the cluster.
const QUICK_CLOSE: &str = "--close=journal";
const NO_READ_LEASES: &str = "--no-read-leases";

impl MountOptions {
    /// All arguments of `fusefs mount` but `--read-only`.
    pub fn command_line(&self) -> impl Iterator<Item = &str> {
        let newer = [self.local_locks.then_some("--local-locks"), self.no_read_leases.then_some(NO_READ_LEASES)];
        self.arguments.iter().map(String::as_str).chain(newer.into_iter().flatten())
    }

    /// Whether close(2) returns before the file is committed.
    pub fn defers_close(&self) -> bool {
        !self.read_only && self.arguments.iter().any(|a| a == QUICK_CLOSE)
    }

    /// Takes over what the volume's context says about close(2), if it says anything.
    pub fn set_close(&mut self, value: Option<&str>) -> Result<(), Fault> {
        if value.map_or(Ok(false), valid::quick_close)? {
            self.arguments.push(QUICK_CLOSE.to_owned());
        }
        Ok(())
    }
}

/// Earlier versions dropped the options about access times, close(2) and locks, and their records are without them.
/// That makes no other mount.
impl PartialEq for MountOptions {
    fn eq(&self, other: &MountOptions) -> bool {
        let told = |o: &MountOptions| -> Vec<String> {
            o.arguments.iter().filter(|a| !a.ends_with("atime") && *a != QUICK_CLOSE).cloned().collect()
        };
        (self.read_only, self.no_exec, told(self)) == (other.read_only, other.no_exec, told(other))
    }
}

impl TryFrom<&valid::AllowedOptions> for MountOptions {
    type Error = Fault;

    fn try_from(o: &valid::AllowedOptions) -> Result<MountOptions, Fault> {
        if o.context.is_some() {
            return Err(Fault::invalid("the mount option context is not supported by this runtime"));
        }
        Ok(MountOptions {
            read_only: o.read_only,
            local_locks: o.local_locks,
            no_read_leases: o.arguments().iter().any(|a| a == NO_READ_LEASES),
            no_exec: o.bind.iter().any(|b| b == "noexec"), // the others are always set
            arguments: o.arguments().into_iter().filter(|a| a != "--read-only" && a != NO_READ_LEASES).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_reach_those_who_act_on_them() {
        let parse = |flags: &[&str]| {
            let flags: Vec<String> = flags.iter().map(|f| (*f).to_owned()).collect();
            MountOptions::try_from(&valid::AllowedOptions::parse(&flags).unwrap())
        };
        let o = parse(&["ro,noexec,nosuid", "cache_mib=64"]).unwrap();
        let arguments = vec!["--cache-mib=64".into()];
        assert_eq!(o, MountOptions { read_only: true, no_exec: true, arguments, ..MountOptions::default() });
        let local = parse(&["local_locks", "no_read_leases"]).unwrap();
        assert!(local.command_line().eq(["--local-locks", "--no-read-leases"]) && local.arguments.is_empty());
        let unread = parse(&["noatime,nodiratime"]).unwrap();
        assert_eq!(unread.arguments, ["--noatime", "--nodiratime"]);
        let exact = parse(&["no_delegations", "exact_names"]).unwrap();
        assert_eq!(exact.arguments, ["--exact-names", "--no-delegations"]);
        assert_eq!(unread, MountOptions::default(), "as an earlier version has recorded it");
        assert_eq!(parse(&["inode32"]).unwrap().arguments, ["--inode32"]);
        let mut closes = MountOptions::default();
        closes.set_close(None).unwrap();
        closes.set_close(Some("commit")).unwrap();
        assert_eq!(closes.arguments, [""; 0]);
        closes.set_close(Some("journal")).unwrap();
        assert_eq!(closes.arguments, ["--close=journal"]);
        assert_eq!(closes, MountOptions::default(), "as an earlier version has recorded it");
        assert_eq!(parse(&["context=u:r:t:s0"]).unwrap_err().code, tonic::Code::InvalidArgument);
    }
}
