//! Whether the network of this machine loses packets. TCP sends them again, so nothing fails and all is slow. The
//! kernel counts what it sends again, in the network namespace of this process.

/// Where the kernel has its counters: pairs of lines, names and then numbers.
const COUNTERS: [&str; 2] = ["/proc/self/net/snmp", "/proc/self/net/netstat"];
/// One packet in so many sent again is too much. A sound network sends one in thousands again.
const TOO_MUCH: u64 = 100;
/// Fewer in a second say nothing.
const LEAST: u64 = 2;
/// Seconds with too much in a row, until it is a fault. A broken link has fewer: waits grow between its repetitions.
const LASTS: u32 = 5;

/// What the kernel has sent since the machine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Packets {
    sent: u64,
    /// Data only: the request for a new connection is sent again when nothing responds there.
    again: u64,
}

impl Packets {
    fn of(text: &str) -> Option<Packets> {
        let count = |table: &str, name: &str| {
            let mut lines = text.lines().filter_map(|line| line.strip_prefix(table));
            let at = lines.next()?.split_whitespace().position(|column| column == name)?;
            lines.next()?.split_whitespace().nth(at)?.parse::<u64>().ok()
        };
        let asked = count("TcpExt:", "TCPSynRetrans")?;
        Some(Packets { sent: count("Tcp:", "OutSegs")?, again: count("Tcp:", "RetransSegs")?.saturating_sub(asked) })
    }

    fn now() -> Option<Packets> {
        let texts: Result<Vec<_>, _> = COUNTERS.iter().map(std::fs::read_to_string).collect();
        Packets::of(&texts.ok()?.concat())
    }
}

/// Looks every second whether packets are lost.
#[derive(Debug, Default)]
pub struct Losses {
    last: Option<Packets>,
    /// Up with each second that lost too much, down with each other one.
    seconds: u32,
    lasts: bool,
    /// Of a hundred packets, those sent again in the last second that lost too much.
    percent: u64,
}

impl Losses {
    /// To be called every second. What is wrong with the network, if it is; None where the kernel does not count.
    pub fn look(&mut self) -> Option<String> {
        self.note(Packets::now()?)
    }

    fn note(&mut self, now: Packets) -> Option<String> {
        let last = self.last.replace(now)?;
        let (sent, again) = (now.sent.saturating_sub(last.sent), now.again.saturating_sub(last.again));
        if again >= LEAST && again.saturating_mul(TOO_MUCH) >= sent {
            self.seconds = (self.seconds + 1).min(LASTS);
            self.percent = again.saturating_mul(100) / sent.saturating_add(again).max(1);
        } else {
            self.seconds = self.seconds.saturating_sub(1);
        }
        self.lasts = self.seconds == LASTS || self.lasts && self.seconds > 0;
        let percent = self.percent.max(1);
        self.lasts.then(|| {
            format!(
                "the network loses packets: {percent} % are sent again, and answers come late. Check the cables, \
                 switches and firewalls between this machine and the others"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays seconds of (sent, sent again); returns after which ones it was a fault.
    fn faults(seconds: &[(u64, u64)]) -> Vec<usize> {
        let (mut losses, mut total) = (Losses::default(), Packets { sent: 1000, again: 7 });
        assert_eq!(losses.note(total), None);
        let mut faults = vec![];
        for (n, (sent, again)) in seconds.iter().enumerate() {
            total = Packets { sent: total.sent + sent, again: total.again + again };
            if losses.note(total).is_some() {
                faults.push(n + 1);
            }
        }
        faults
    }

    #[test]
    fn steady_losses_are_a_fault_until_they_end() {
        let (bad, good) = ([(1000, 90); 7], [(1000, 1); 7]);
        assert_eq!(faults(&[bad, good].concat()), [5, 6, 7, 8, 9, 10, 11]);
        assert_eq!(faults(&[(30, 3); 5]), [5], "also of a server that has little to do");
    }

    #[test]
    fn a_cut_wire_and_a_sound_network_are_none() {
        assert!(faults(&[(50, 20), (50, 10), (50, 0), (50, 10), (50, 0), (50, 0), (50, 10)]).is_empty());
        assert!(faults(&[(100_000, 20); 20]).is_empty());
        assert!(faults(&[(0, 0); 20]).is_empty());
    }

    #[test]
    fn counters_are_found_by_their_names() {
        let text = "Ip: A\nIp: 1\nTcp: OutSegs X RetransSegs\nTcp: 900 5 40\nTcpExt: Y TCPSynRetrans\nTcpExt: 2 30\n";
        assert_eq!(Packets::of(text), Some(Packets { sent: 900, again: 10 }));
        assert_eq!(Packets::of("Tcp: OutSegs\n"), None);
        #[cfg(target_os = "linux")]
        assert!(Packets::now().is_some());
    }
}
