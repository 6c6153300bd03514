//! Operation IDs for NFS calls. A mutation that the client sends again, after a reconnect or to a restarted server,
//! gets the ID that it had, and so the reply that its partition has stored (PROTOCOL 16).

use super::record::{CALLS_MAX, NfsRecord, RecordedCall};
use crate::vfs::{Request, Vfs};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Each incarnation has 2^40 numbers.
const INCARNATION_SHIFT: u32 = 40;

/// A request number. Partitions keep its replies until it is dropped.
pub(super) struct Ticket {
    vfs: Arc<Vfs>,
    registered: Request,
}

impl Ticket {
    fn new(vfs: &Arc<Vfs>, number: u64) -> Arc<Ticket> {
        let registered = Request::new(number, 0, 0);
        vfs.register(&registered);
        Arc::new(Ticket { vfs: vfs.clone(), registered })
    }

    pub(super) fn number(&self) -> u64 {
        self.registered.unique
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.vfs.replied(&self.registered);
    }
}

struct Remembered {
    record: NfsRecord,
    /// Each place of the record, the next to be used first. A place without a ticket is empty.
    calls: VecDeque<(RecordedCall, Option<Arc<Ticket>>)>,
}

/// See the module.
pub(super) struct Replays {
    vfs: Arc<Vfs>,
    next: AtomicU64,
    remembered: Mutex<Remembered>,
}

impl Replays {
    /// `earlier`: what earlier servers of this session have recorded, the oldest first.
    pub(super) fn new(vfs: Arc<Vfs>, record: NfsRecord, incarnation: u32, earlier: Vec<RecordedCall>) -> Replays {
        let empty = (0..CALLS_MAX).filter(|place| earlier.iter().all(|call| call.place != *place));
        let mut calls: VecDeque<_> = empty.map(|place| (RecordedCall { place, key: 0, number: 0 }, None)).collect();
        calls.extend(earlier.iter().map(|call| (*call, Some(Ticket::new(&vfs, call.number)))));
        vfs.resumed();
        let remembered = Mutex::new(Remembered { record, calls });
        Replays { vfs, next: AtomicU64::new(u64::from(incarnation) << INCARNATION_SHIFT), remembered }
    }

    /// For a call that may run twice.
    pub(super) fn fresh(&self) -> Arc<Ticket> {
        Ticket::new(&self.vfs, self.next.fetch_add(2, Ordering::Relaxed)) // even, as the kernel's numbers are
    }

    /// For a mutation, and whether it has come before.
    pub(super) fn once(&self, key: u64) -> io::Result<(Arc<Ticket>, bool)> {
        let mut known = self.remembered.lock();
        if let Some(ticket) = known.calls.iter().find_map(|(call, ticket)| ticket.as_ref().filter(|_| call.key == key))
        {
            return Ok((ticket.clone(), true));
        }
        // A call that still runs keeps its place, however many have overtaken it. Fewer run than there are places.
        let is_running =
            |ticket: &Option<Arc<Ticket>>| ticket.as_ref().is_some_and(|ticket| Arc::strong_count(ticket) > 1);
        let running = known.calls.iter().take_while(|(_, ticket)| is_running(ticket)).count();
        known.calls.rotate_left(running);
        let (ticket, place) = (self.fresh(), known.calls.front().map_or(0, |(call, _)| call.place));
        let call = RecordedCall { place, key, number: ticket.number() };
        known.record.write_call(call)?;
        known.calls.pop_front();
        known.calls.push_back((call, Some(ticket.clone())));
        Ok((ticket, false))
    }
}
