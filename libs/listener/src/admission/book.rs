//! Who is at a server's port. Decides; the module above acts.

use fusefs_types::{SessionId, VolumeId};
use std::collections::{BTreeMap, HashMap};
use tokio_util::sync::CancellationToken;

/// Unauthenticated connections at a time; for the next one the oldest makes room. Mounts need a few milliseconds until
/// they have shown a credential, so only those that wait on purpose are old.
pub(super) const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 2048;
/// Unauthenticated requests at a time; for the next one the oldest makes room. Each may have a body in memory.
pub(super) const UNAUTHENTICATED_REQUESTS_MAX: usize = 128;
/// Ticks of [`Book::tick`] that an unauthenticated client may take for a request with its reply, or for the head of the
/// next one. Not 15, 30 or 60 s: Prometheus reads in such intervals, and its request would meet the end of its
/// connection.
pub(super) const PATIENCE_TICKS: u64 = 20;
/// Known connections of a mount at a time. It has two, with HTTP and without, and its next client two others.
const CONNECTIONS_MAX: usize = 64;

/// Whose credential a connection has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CredentialOwner {
    /// That of the cluster.
    Cluster,
    /// That of a session.
    Session(SessionId),
    /// A mount token: volume and attach generation.
    Mount(VolumeId, u64),
    /// An access token, by its last bytes: not all of them have an id.
    Access([u8; 8]),
}

/// A connection without a credential.
struct UnauthenticatedConnection {
    end: CancellationToken,
    /// The tick at which it came, or at which a request of it last began or ended.
    since: u64,
}

/// A request on such a connection.
struct UnauthenticatedCall {
    connection: u64,
    /// The tick at which its head came.
    since: u64,
}

/// The record of who is at a server's port.
#[derive(Default)]
pub(super) struct Book {
    next: u64,
    /// Time is counted, not read: a server that has stood still does not blame its callers for that.
    ticks: u64,
    /// In the order in which they came.
    unauthenticated: BTreeMap<u64, UnauthenticatedConnection>,
    /// Unauthenticated requests, in the order in which they came.
    requests: BTreeMap<u64, UnauthenticatedCall>,
    known: HashMap<CredentialOwner, usize>,
}

impl Book {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// A connection has come. Returns its number, and what says that it has to end.
    pub(super) fn enter(&mut self) -> (u64, CancellationToken) {
        while self.unauthenticated.len() >= UNAUTHENTICATED_CONNECTIONS_MAX {
            let Some((_, oldest)) = self.unauthenticated.pop_first() else { break };
            oldest.end.cancel();
        }
        let (number, end) = (self.number(), CancellationToken::new());
        self.unauthenticated.insert(number, UnauthenticatedConnection { end: end.clone(), since: self.ticks });
        (number, end)
    }

    /// Notes that an unauthenticated request has come. Returns its number.
    pub(super) fn ask(&mut self, connection: u64) -> u64 {
        while self.requests.len() >= UNAUTHENTICATED_REQUESTS_MAX {
            let Some((_, slow)) = self.requests.pop_first() else { break };
            self.end(slow.connection);
        }
        self.has_got_on(connection);
        let number = self.number();
        self.requests.insert(number, UnauthenticatedCall { connection, since: self.ticks });
        number
    }

    /// Notes that an unauthenticated request has got its reply.
    pub(super) fn replied(&mut self, request: u64) {
        if let Some(request) = self.requests.remove(&request) {
            self.has_got_on(request.connection);
        }
    }

    /// A tick has passed: ends the connections of unauthenticated clients that have taken too long.
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        let is_late = |since: u64| self.ticks - since > PATIENCE_TICKS;
        let silent =
            self.unauthenticated.iter().filter(|(_, anonymous)| is_late(anonymous.since)).map(|(number, _)| *number);
        let slow = self.requests.values().filter(|request| is_late(request.since)).map(|request| request.connection);
        let late: Vec<u64> = silent.chain(slow).collect();
        late.into_iter().for_each(|connection| self.end(connection));
    }

    fn has_got_on(&mut self, connection: u64) {
        if let Some(anonymous) = self.unauthenticated.get_mut(&connection) {
            anonymous.since = self.ticks;
        }
    }

    fn end(&mut self, connection: u64) {
        self.requests.retain(|_, request| request.connection != connection);
        if let Some(anonymous) = self.unauthenticated.remove(&connection) {
            anonymous.end.cancel();
        }
    }

    /// Connections without a credential.
    #[cfg(test)]
    pub(super) fn unauthenticated(&self) -> usize {
        self.unauthenticated.len()
    }

    /// A connection has shown a credential. False: it stays unauthenticated, because its owner has too many, or it has
    /// to end.
    pub(super) fn know(&mut self, connection: u64, owner: CredentialOwner) -> bool {
        let count = self.known.get(&owner).copied().unwrap_or(0);
        let too_many = owner != CredentialOwner::Cluster && count >= CONNECTIONS_MAX;
        if too_many || self.unauthenticated.remove(&connection).is_none() {
            return false;
        }
        self.requests.retain(|_, request| request.connection != connection);
        self.known.insert(owner, count + 1);
        true
    }

    /// A connection has ended.
    pub(super) fn leave(&mut self, connection: u64, known: Option<CredentialOwner>) {
        self.unauthenticated.remove(&connection);
        let Some(owner) = known else { return };
        match self.known.get_mut(&owner) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.known.remove(&owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unauthenticated_caller_makes_room_and_those_who_are_known_stay() {
        let mut book = Book::default();
        let (mount, stays) = book.enter();
        assert!(book.know(mount, CredentialOwner::Session(SessionId(1))));
        let all: Vec<_> = (0..=UNAUTHENTICATED_CONNECTIONS_MAX).map(|_| book.enter()).collect();
        let ended: Vec<usize> = (0..all.len()).filter(|at| all[*at].1.is_cancelled()).collect();
        assert_eq!((ended, stays.is_cancelled()), (vec![0], false));
        assert!(!book.know(all[0].0, CredentialOwner::Cluster), "it ends already");
        book.leave(all[0].0, None);
        book.leave(all[1].0, None);
        book.enter();
        assert!(!all[2].1.is_cancelled(), "there was room");
    }

    #[test]
    fn the_slowest_request_of_an_unauthenticated_caller_makes_room() {
        let mut book = Book::default();
        let ((slow, ended), (quick, stays), (mount, works)) = (book.enter(), book.enter(), book.enter());
        let first = book.ask(mount);
        book.ask(slow);
        assert!(book.know(mount, CredentialOwner::Cluster));
        for _ in 0..UNAUTHENTICATED_REQUESTS_MAX * 2 {
            let request = book.ask(quick);
            book.replied(request);
        }
        assert!(!ended.is_cancelled(), "there was room");
        for _ in 0..UNAUTHENTICATED_REQUESTS_MAX {
            book.ask(quick);
        }
        assert_eq!([&ended, &stays, &works].map(CancellationToken::is_cancelled), [true, false, false]);
        book.replied(first);
    }

    #[test]
    fn an_unauthenticated_caller_stays_only_while_its_requests_come_and_end_in_time() {
        let mut book = Book::default();
        let [silent, slow, browser, mount] = [(); 4].map(|()| book.enter());
        assert!(book.know(mount.0, CredentialOwner::Cluster));
        book.ask(slow.0);
        let ended = || [&silent, &slow, &browser, &mount].map(|(_, end)| end.is_cancelled());
        for tick in 1..=PATIENCE_TICKS * 3 {
            book.tick();
            // Quick requests beside it do not excuse a slow one.
            for connection in [slow.0, browser.0] {
                let request = book.ask(connection);
                book.replied(request);
            }
            let late = tick > PATIENCE_TICKS;
            assert_eq!(ended(), [late, late, false, false], "tick {tick}");
        }
    }

    #[test]
    fn a_mount_with_too_many_connections_becomes_an_unauthenticated_caller() {
        let mut book = Book::default();
        let one = CredentialOwner::Mount(VolumeId(1), 7);
        let all: Vec<u64> = (0..=CONNECTIONS_MAX).map(|_| book.enter().0).collect();
        let known: Vec<bool> = all.iter().map(|connection| book.know(*connection, one)).collect();
        assert_eq!(known.iter().filter(|known| !**known).count(), 1);
        assert!(book.know(all[CONNECTIONS_MAX], CredentialOwner::Mount(VolumeId(1), 8)), "another mount");
        book.leave(all[0], Some(one));
        let next = book.enter().0;
        assert!(book.know(next, one));
    }
}
