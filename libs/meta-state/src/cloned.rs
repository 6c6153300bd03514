//! A partition in a restore point, and as the start of another volume (`docs/design/backup.md`).

use crate::{
    LogPos, Partition,
    record::{BlobKey, Lock, Participant, ParticipantKey},
};
use fusefs_types::{
    FsError, FsResult, Hlc, PartitionId, SessionId,
    backup::Rebirth,
    command::{Body, Command},
    txn::{Internal, TxnId},
};
use std::collections::BTreeMap;

impl Partition {
    /// Digest of what users can see. Sessions, locks and the deletion of dead objects do not change it.
    pub fn content_digest(&self) -> u64 {
        let t = &self.t;
        let names = [t.inodes.digest(), t.dentries.digest(), t.xattrs.digest(), t.removed.digest()];
        let data = [t.extents.digest(), t.covers.digest(), t.quotas.digest(), t.owner_limits.digest()];
        let sum = names.into_iter().chain(data).fold(0, u128::wrapping_add);
        sum as u64 ^ (sum >> 64) as u64
    }

    /// Names of the inline puts that extents reference, ascending.
    pub fn blob_keys(&self) -> impl Iterator<Item = BlobKey> {
        self.t.blobs.keys()
    }

    /// Turns the state of an image into the first state of another volume's partition, as of log index `index`
    /// (PROTOCOL 91). All sessions end; running transactions then finish or abort as they do after a failover.
    ///
    /// # Errors
    /// Invalid: the rebirth does not fit this image.
    pub fn cloned(mut self, rebirth: &Rebirth, index: u64) -> FsResult<Partition> {
        let numbers: BTreeMap<PartitionId, PartitionId> = rebirth.partitions.iter().copied().collect();
        (self.volume, self.id) = (rebirth.volume, *numbers.get(&self.id).ok_or(FsError::Invalid)?);
        self.t.at(index);
        self.meta.packing = None; // the pack belongs to the source, which may still finish it
        self.meta.last = self.meta.last.max(rebirth.after);
        for range in &rebirth.ranges {
            if !self.ranges.contains(range.start) {
                self.grant_range(*range, self.meta.generation.saturating_add(1))?;
            }
        }
        self.meta.generation = self.meta.generation.max(rebirth.generation);
        self.renumber_coordinators(&numbers);
        self.end_all_sessions(index);
        Ok(self)
    }

    fn renumber_coordinators(&mut self, numbers: &BTreeMap<PartitionId, PartitionId>) {
        let new = |txn: TxnId| TxnId { coordinator: *numbers.get(&txn.coordinator).unwrap_or(&txn.coordinator), ..txn };
        for (key, lock) in self.t.locks.iter().collect::<Vec<_>>() {
            let shared = lock.shared.into_iter().map(new).collect();
            self.t.locks.put(&key, &Lock { exclusive: lock.exclusive.map(new), shared });
        }
        let rows: Vec<(ParticipantKey, Participant)> = self.t.participants.iter().collect();
        for (key, _) in &rows {
            self.t.participants.remove(key);
        }
        for (key, row) in rows {
            self.t.participants.put(&ParticipantKey { txn: new(key.txn), ..key }, &row);
        }
    }

    fn end_all_sessions(&mut self, index: u64) {
        let leaving: Vec<SessionId> = self.t.leaving.keys().collect();
        for session in self.attached().into_iter().chain(leaving) {
            let body = Body::Internal(Internal::EndSession { session, revoked: true });
            let end = Command { stamp: Hlc(0), level: self.level(), body };
            // What a session leaves behind goes in several commands. One that is refused changes no stamp.
            loop {
                let before = self.last();
                self.apply(LogPos { term: 0, index, n: 0 }, &end);
                if !self.is_leaving(session) || self.last() == before {
                    break;
                }
            }
        }
    }
}
