//! The pure state as a raft state machine.

use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState, level::FLOOR};
use fusefs_raft_host::{Frozen, LogPos, Machine, Stop};
use std::{io, sync::Arc};

/// State behind an `Arc`: freezing is a pointer copy; the first command after it copies the state once.
#[derive(Default)]
pub struct MasterMachine {
    state: Arc<ClusterState>,
}

impl MasterMachine {
    /// The state.
    pub fn state(&self) -> &ClusterState {
        &self.state
    }
}

impl Machine for MasterMachine {
    type Reply = Applied;

    fn apply(&mut self, _: LogPos, payload: &bytes::Bytes) -> Result<Applied, Stop> {
        let command = ClusterCommand::decode(payload)
            .map_err(|_| Stop("a command of the masters' log is unknown to this binary: upgrade it".to_owned()))?;
        Ok(Arc::make_mut(&mut self.state).apply(&command))
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(FrozenState(self.state.clone()))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.state = Arc::new(ClusterState::read_from(from)?);
        Ok(())
    }
}

struct FrozenState(Arc<ClusterState>);

impl Frozen for FrozenState {
    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        // Release b7cace5d would take this version of the snapshot at a lower level for damage.
        if self.0.level() < FLOOR {
            return Err(io::Error::other("the leading master has yet to be upgraded, or to raise the feature level"));
        }
        self.0.write_to(out)
    }
}
