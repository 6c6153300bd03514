//! Restrictions of a mount under their names in mount(8). An option is kept or refused, never accepted and dropped.

/// What the kernel shows at the mount, and mostly keeps; nothing is set unless it was asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MountFlags {
    /// Programs get no other user or group by their set-id bits.
    pub nosuid: bool,
    /// Device files cannot be opened.
    pub nodev: bool,
    /// Nothing can be executed.
    pub noexec: bool,
    /// Reading changes no access time. The client keeps this.
    pub noatime: bool,
    /// Each write is acknowledged when it is committed. Not only the kernel keeps this: the client does, too.
    pub sync: bool,
}

impl MountFlags {
    /// Names of those that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.nosuid, "nosuid"),
            (self.nodev, "nodev"),
            (self.noexec, "noexec"),
            (self.noatime, "noatime"),
            (self.sync, "sync"),
        ];
        all.into_iter().filter(|(set, _)| *set).map(|(_, name)| name)
    }

    /// For mount(2).
    #[cfg(target_os = "linux")]
    pub(super) fn bits(self) -> nix::mount::MsFlags {
        use nix::mount::MsFlags;
        let mut bits = MsFlags::empty();
        bits.set(MsFlags::MS_NOSUID, self.nosuid);
        bits.set(MsFlags::MS_NODEV, self.nodev);
        bits.set(MsFlags::MS_NOEXEC, self.noexec);
        bits.set(MsFlags::MS_NOATIME, self.noatime);
        bits.set(MsFlags::MS_SYNCHRONOUS, self.sync);
        bits
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn every_restriction_reaches_the_kernel() {
        let all = MountFlags { nosuid: true, nodev: true, noexec: true, noatime: true, sync: true };
        assert_eq!(all.names().collect::<Vec<_>>(), ["nosuid", "nodev", "noexec", "noatime", "sync"]);
        assert_eq!(all.bits().bits().count_ones(), 5);
        let none = MountFlags::default();
        assert!(none.bits().is_empty() && none.names().next().is_none());
    }
}
