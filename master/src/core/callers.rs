//! Who sends a call, and whether it may.

use super::refuse;
use fusefs_types::{
    FsError,
    auth::{AccessClaim, MountClaim, Principal},
    cluster::{MasterCall, MasterRefusal, MayCall},
};

/// The sender of a call, by its credential.
pub(crate) enum MasterCaller {
    /// By cluster token or session secret.
    Known(Principal),
    /// By a mount token.
    Mount(MountClaim),
    /// By an access token.
    Access(AccessClaim),
}

/// Whether a caller may make a call. A session's own secret is good for its lease, its end and its volume's map; a
/// mount token for sessions of its publication, which the leader checks again. Other calls need the cluster token, or
/// an access token whose role allows them.
pub(crate) fn permit(who: &MasterCaller, call: &MasterCall) -> Result<(), MasterRefusal> {
    let own = match (who, call.may()) {
        (MasterCaller::Known(Principal::Cluster), _) => true,
        (MasterCaller::Known(Principal::Session(own, _)), MayCall::Session(session)) => session == *own,
        (MasterCaller::Known(Principal::Session(_, own)), MayCall::SessionsOf(volume)) => volume == *own,
        (MasterCaller::Mount(claim), MayCall::Mount(generation)) => generation == claim.generation,
        (MasterCaller::Access(claim), _) => call.is_for(claim),
        _ => false,
    };
    match who {
        _ if own => Ok(()),
        MasterCaller::Access(claim) => {
            let (role, name) = (claim.role.name(), call.name());
            let text = format!("an access token with the role {role} does not allow {name}");
            Err(refuse(FsError::Unauthenticated, text))
        }
        _ => Err(refuse(FsError::Unauthenticated, "this call needs the cluster token")),
    }
}
