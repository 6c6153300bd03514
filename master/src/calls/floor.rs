//! The oldest release that can be part of a cluster is b7cace5d. Older programs are refused here, and a leader raises
//! the masters' log to that release's level before it does anything else.

use crate::core::{HaltResult, Leading, halt};
use fusefs_cluster_state::{ClusterCommand, ClusterState, level::FLOOR};
use fusefs_types::{
    FsError,
    cluster::MasterCall,
    ops::{Envelope, FLOOR_LEVEL},
};

/// Refuses a metanode or a client below the floor. Each needs one of these calls before it reads or writes file data.
/// Other calls cannot be judged: those of masters and of HTTP carry no level.
pub(super) fn check_release(envelope: &Envelope, call: &MasterCall) -> HaltResult<()> {
    let (level, step) = match call {
        MasterCall::Register(node) => (node.feature_level, "upgrade this metanode"),
        MasterCall::OpenSession(_) | MasterCall::RenewSession(..) => {
            (envelope.feature_level, "unmount, and mount again with the version of the masters")
        }
        MasterCall::StoreAccess(_) | MasterCall::SourceAccess(..) => (envelope.feature_level, "upgrade it"),
        _ => return Ok(()),
    };
    if level >= FLOOR_LEVEL {
        return Ok(());
    }
    halt(FsError::UpgradeNeeded, format!("this program is older than release b7cace5d; {step}"))
}

impl Leading<'_> {
    pub(crate) async fn reach_floor(&self) -> HaltResult<()> {
        if self.view(ClusterState::level) < FLOOR {
            self.commit(ClusterCommand::SetLevel(FLOOR)).await?;
        }
        Ok(())
    }
}
