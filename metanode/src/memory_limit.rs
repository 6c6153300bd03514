//! How much memory a metanode may use if its settings do not say.

use std::path::Path;

/// The limit of this process' cgroup, or else three quarters of the machine's memory; 0 if neither is known.
pub(crate) fn detect() -> u64 {
    limit(&|path| std::fs::read_to_string(path).ok())
}

fn limit(read: &dyn Fn(&Path) -> Option<String>) -> u64 {
    let info = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok());
    let machine = total.map(|kib: u64| kib.saturating_mul(1024));
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let of_group = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        // The limits of all ancestors hold too. In a container the root is its own group.
        let above = Path::new(group.trim_start_matches('/')).ancestors();
        above.filter_map(|dir| read(&Path::new(root).join(dir).join(file))?.trim().parse::<u64>().ok()).min()
    };
    let limited = groups.lines().filter_map(of_group).min().filter(|bytes| machine.is_none_or(|all| *bytes < all));
    limited.or(machine.map(|bytes| bytes / 4 * 3)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(files: &[(&str, &str)]) -> u64 {
        let machine = [("/proc/meminfo", "MemTotal:        4096 kB\nMemFree: 1 kB\n")];
        limit(&|path| {
            files.iter().chain(&machine).find(|(at, _)| Path::new(at) == path).map(|(_, text)| (*text).into())
        })
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_counts_or_else_most_of_the_machine() {
        assert_eq!((limit(&|_| None), with(&[])), (0, 3 << 20));
        let own = [("/proc/self/cgroup", "0::/a/b\n"), ("/sys/fs/cgroup/a/b/memory.max", "max\n")];
        assert_eq!(with(&own), 3 << 20);
        assert_eq!(with(&[own[0], own[1], ("/sys/fs/cgroup/a/memory.max", "1000\n")]), 1000);
        let old = |bytes| {
            [("/proc/self/cgroup", "5:cpu:/x\n4:memory:/x\n"), ("/sys/fs/cgroup/memory/memory.limit_in_bytes", bytes)]
        };
        assert_eq!((with(&old("2000\n")), with(&old("9223372036854771712\n"))), (2000, 3 << 20));
    }
}
