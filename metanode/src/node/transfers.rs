//! Uploads and downloads of images. They may outlast any request, so the masters start them and then poll.

use crate::replica::capture::Capture;
use fusefs_types::{Hlc, PartitionId, ReplicaId, backup::PartitionImage, cluster::NodeReply};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

/// Images that a node uploads at a time, and as many that it loads.
const RUNNING_MAX: usize = 2;
/// How long a poll waits for the end of a transfer.
const POLL: Duration = Duration::from_secs(2);
/// A captured state that no upload has asked for is dropped after this: it pins memory.
const CAPTURE_MAX: Duration = Duration::from_secs(10);
/// A failure is reported for so long before the transfer starts again.
const FAILURE_KEPT: Duration = Duration::from_secs(10);

/// How a transfer has ended, and when.
pub(crate) type TransferOutcome = Option<(Result<PartitionImage, fusefs_types::Failure>, Instant)>;

/// Which transfer of a partition it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferKind {
    /// For the point with this number.
    Upload(u64),
    /// For this new replica.
    Seed(ReplicaId),
}

/// A transfer. It is cancelled when all copies are dropped.
#[derive(Clone)]
pub(crate) struct ImageTransfer(watch::Receiver<TransferOutcome>);

impl ImageTransfer {
    /// Waits a while: Image, Problems, or Ok if it still runs.
    pub(crate) async fn poll(mut self) -> NodeReply {
        match timeout(POLL, self.0.wait_for(Option::is_some)).await.map(|ended| ended.map(|outcome| outcome.clone())) {
            Ok(Ok(Some((Ok(image), _)))) => NodeReply::Image(image),
            Ok(Ok(Some((Err(why), _)))) => NodeReply::Problems(vec![why.text], why.cause),
            Ok(_) => NodeReply::Problems(vec!["the metanode is stopping".into()], None),
            Err(_) => NodeReply::Ok,
        }
    }

    fn has_failed_long_ago(&self) -> bool {
        matches!(&*self.0.borrow(), Some((Err(_), at)) if at.elapsed() >= FAILURE_KEPT)
    }
}

/// At most one captured state and one transfer for each partition of this node.
pub(crate) struct ImageTransfers {
    captures: Mutex<BTreeMap<PartitionId, (Capture, Instant)>>,
    transfers: Mutex<BTreeMap<PartitionId, (TransferKind, ImageTransfer)>>,
    pub uploads: Semaphore,
    pub downloads: Semaphore,
}

impl Default for ImageTransfers {
    fn default() -> ImageTransfers {
        let (uploads, downloads) = (Semaphore::new(RUNNING_MAX), Semaphore::new(RUNNING_MAX));
        ImageTransfers { captures: Mutex::default(), transfers: Mutex::default(), uploads, downloads }
    }
}

impl ImageTransfers {
    pub(crate) fn keep(&self, partition: PartitionId, capture: Capture) {
        self.captures.lock().insert(partition, (capture, Instant::now()));
    }

    /// The captured state with this stamp.
    pub(crate) fn take(&self, partition: PartitionId, stamp: Hlc) -> Option<Capture> {
        let mut captures = self.captures.lock();
        captures.get(&partition).filter(|(capture, _)| capture.stamp() == stamp)?;
        captures.remove(&partition).map(|(capture, _)| capture)
    }

    pub(crate) fn drop_old_captures(&self) {
        self.captures.lock().retain(|_, (_, since)| since.elapsed() < CAPTURE_MAX);
    }

    /// The transfer of this kind, which `start` begins unless it runs; one of another kind is cancelled. None: `start`
    /// could not.
    pub(crate) fn join(
        &self,
        (partition, kind): (PartitionId, TransferKind),
        start: impl FnOnce(watch::Sender<TransferOutcome>) -> Option<()>,
    ) -> Option<ImageTransfer> {
        let mut transfers = self.transfers.lock();
        if let Some((_, transfer)) = transfers.get(&partition).filter(|(k, t)| *k == kind && !t.has_failed_long_ago()) {
            return Some(transfer.clone());
        }
        let (outcome, transfer) = watch::channel(None);
        start(outcome)?;
        transfers.insert(partition, (kind, ImageTransfer(transfer.clone())));
        Some(ImageTransfer(transfer))
    }

    /// Cancels all that belongs to a partition.
    pub(crate) fn forget(&self, partition: PartitionId) {
        self.captures.lock().remove(&partition);
        self.transfers.lock().remove(&partition);
    }
}
