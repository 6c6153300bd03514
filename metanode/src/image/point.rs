//! All partitions of a restore point in one process, for reading without a cluster.

use super::{SEGMENT_BYTES, aside, load};
use crate::replica::{
    blob::{BlobStore, Medium},
    machine::PartitionMachine,
};
use fusefs_data_path::ObjectStore;
use fusefs_meta_state::{InternalReply, Partition, Work};
use fusefs_types::{
    FamilyId, FsError, FsResult, Hlc, Ino, RangeKey, SessionId,
    backup::{PartitionImage, Rebirth},
    ops::{PartitionUsage, Read, ReadReply},
    txn::{Internal, PartReply, TxnMessage, TxnStep},
};
use futures::stream::{self, StreamExt};
use std::path::Path;

/// Images that are loaded at a time.
const LOADS: usize = 4;
/// Rounds in which all transactions must end. Each round takes one step of each.
const ROUNDS_MAX: usize = 1 << 16;
/// Longest chain of parents.
const DEPTH_MAX: usize = 1 << 16;

/// See the module. It has the state that a clone of the point comes to rest in.
pub struct LoadedPoint {
    machines: Vec<PartitionMachine>,
}

impl LoadedPoint {
    /// Loads the images, and calls `loaded` after each. Small files go into open files below `scratch`, which the
    /// caller may remove afterwards.
    ///
    /// # Errors
    /// A sentence that names the object at fault.
    pub async fn load(
        store: &dyn ObjectStore,
        point: (FamilyId, &[PartitionImage]),
        scratch: &Path,
        loaded: impl FnMut(usize),
    ) -> Result<LoadedPoint, String> {
        LoadedPoint::load_into(store, point, Some(scratch), loaded).await
    }

    /// As [`LoadedPoint::load`]. Without `scratch`, small files stay in memory.
    pub async fn load_into(
        store: &dyn ObjectStore,
        (family, images): (FamilyId, &[PartitionImage]),
        scratch: Option<&Path>,
        mut loaded: impl FnMut(usize),
    ) -> Result<LoadedPoint, String> {
        let one = |image: PartitionImage| async move {
            let medium = scratch.map_or(Medium::Memory, |dir| Medium::Dir(dir.join(image.partition.to_string())));
            let blobs = BlobStore::open(medium, SEGMENT_BYTES);
            let state =
                load(store, (family, image), blobs.map_err(|e| e.to_string())?, false).await.map_err(|why| why.text)?;
            let rebirth = Rebirth { partitions: vec![(image.partition, image.partition)], ..Rebirth::default() };
            aside(false, move || state.into_machine(&rebirth).map_err(|e| e.to_string())).await?
        };
        let mut loads = stream::iter(images.iter().copied()).map(one).buffer_unordered(LOADS);
        let mut point = LoadedPoint { machines: Vec::new() };
        while let Some(machine) = loads.next().await {
            point.machines.push(machine?);
            loaded(point.machines.len());
        }
        point.settle().map_err(|e| format!("its unfinished transactions cannot be completed: {e}"))?;
        Ok(point)
    }

    /// Serves a read RPC.
    pub fn read(&self, read: &Read) -> FsResult<ReadReply> {
        match *read {
            // Nothing is removed here, so open files need no record.
            Read::Open { ino, .. } => self.read(&Read::GetAttr { ino }),
            Read::Close { .. } => Ok(ReadReply::Closed),
            _ => self.machines[self.owner(read.route())?].read(SessionId(0), read)?.load(),
        }
    }

    /// The counters of each partition.
    pub fn usage(&self) -> impl Iterator<Item = PartitionUsage> {
        self.machines.iter().flat_map(PartitionMachine::partition).map(Partition::usage)
    }

    fn owner(&self, key: RangeKey) -> FsResult<usize> {
        self.machines.iter().position(|m| m.partition().is_ok_and(|p| p.owns(key))).ok_or(FsError::NotFound)
    }

    /// Does the leaders' work. Until then, a file that was being renamed has two names or none.
    fn settle(&mut self) -> FsResult<()> {
        for _ in 0..ROUNDS_MAX {
            if self.machines.iter().flat_map(PartitionMachine::partition).all(|p| p.txn_counts() == (0, 0)) {
                return Ok(());
            }
            for at in 0..self.machines.len() {
                let p = self.machines[at].partition()?;
                for work in p.running_txns().flat_map(|seq| p.steps_of(seq)).collect::<Vec<_>>() {
                    // What fails is tried in the next round.
                    let _ = self.perform(at, work);
                }
            }
        }
        Err(FsError::Conflict)
    }

    fn perform(&mut self, coordinator: usize, work: Work) -> FsResult<()> {
        let (reply, seen) = match work {
            Work::SendTxn(message) => self.deliver(message, self.machines[coordinator].partition()?.last())?,
            Work::CheckAncestry { txn, moves } => {
                let below = moves.iter().map(|(moved, parent)| self.is_below(*moved, *parent));
                (Internal::TxnAncestry { txn, cycle: below.collect::<FsResult<Vec<_>>>()?.contains(&true) }, Hlc(0))
            }
            _ => return Ok(()),
        };
        self.machines[coordinator].apply_detached(reply, seen).map(drop)
    }

    /// The command that records the participant's reply, and the participant's stamp.
    fn deliver(&mut self, message: TxnMessage, seen: Hlc) -> FsResult<(Internal, Hlc)> {
        let (txn, part, at) = (message.txn, message.part, self.owner(message.route())?);
        let decides = matches!(message.step, TxnStep::Prepare(_) | TxnStep::Execute(_));
        let result = self.machines[at].apply_detached(Internal::Txn(message), seen).map(|reply| match reply {
            InternalReply::Part(reply) => reply,
            _ => PartReply::default(),
        });
        let response = match result {
            Err(e) if e != FsError::Conflict && e.code() >= 1000 => return Err(e),
            result if decides => Internal::TxnPrepared { txn, part, result },
            result => Internal::TxnFinished { txn, part, reply: result? },
        };
        Ok((response, self.machines[at].partition()?.last()))
    }

    fn is_below(&self, top: Ino, mut dir: Ino) -> FsResult<bool> {
        for _ in 0..DEPTH_MAX {
            if dir == top || dir == Ino::ROOT {
                return Ok(dir == top);
            }
            dir = match self.read(&Read::GetAttr { ino: dir }) {
                Ok(ReadReply::Attr(attr)) => attr.parent,
                Ok(_) | Err(FsError::NotFound) => return Ok(false),
                Err(e) => return Err(e),
            };
        }
        Err(FsError::Loop)
    }
}
