//! The masters as a script: one volume, its map, sessions and attachments. They always agree with each other; `masters`
//! and `sessions` test how real masters fail.

use crate::sim::{
    env::pause_ms,
    lock,
    nodes::Nodes,
    sabotage::Sabotage,
    volume::{CLUSTER, NODES, VOLUME, store, volume},
};
use bytes::Bytes;
use fusefs_types::{
    FsError, Ino, PartitionId, SessionId,
    cluster::{
        LeaseGrant, MasterCall, MasterRefusal, MasterReply, NodeCall, SessionGrant, StoreCredentials, VolumeMap,
    },
    limits,
    ops::Envelope,
    txn::Internal,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

#[derive(Default)]
struct ScriptedState {
    map: VolumeMap,
    /// Attached partitions by session; None = ended.
    sessions: BTreeMap<SessionId, Option<BTreeSet<PartitionId>>>,
    /// Sessions whose end has begun: no partition may attach them any more.
    ending: BTreeSet<SessionId>,
}

/// The scripted masters.
#[derive(Default)]
pub struct Master(Mutex<ScriptedState>);

fn refuse(error: FsError, message: &str) -> MasterRefusal {
    MasterRefusal { error, message: message.into(), leader: None, cause: None }
}

/// Secret of a session. The simulated metanodes do not ask for it; the network checks that it comes with every request.
pub fn secret(session: SessionId) -> Bytes {
    Bytes::copy_from_slice(&session.0.to_le_bytes())
}

impl Master {
    /// Publishes the map.
    pub fn publish(&self, map: VolumeMap) {
        lock(&self.0).map = map;
    }

    /// The map.
    pub fn map(&self) -> VolumeMap {
        lock(&self.0).map.clone()
    }

    /// Serves one call, maybe with an injected bug.
    pub async fn handle(&self, nodes: &Nodes, bug: Sabotage, call: &MasterCall) -> Result<MasterReply, MasterRefusal> {
        match call {
            MasterCall::Register(_) => Ok(MasterReply::Registered(CLUSTER)),
            MasterCall::Heartbeat(_) => Ok(MasterReply::Ok),
            MasterCall::GetMap(_) => Ok(MasterReply::Map(self.map())),
            MasterCall::PermitDeletion(_) => Ok(MasterReply::Permit(Default::default())),
            MasterCall::StoreAccess(_) => Ok(MasterReply::StoreAccess(store(), StoreCredentials::default())),
            MasterCall::OpenSession(request) => {
                let mut state = lock(&self.0);
                // A repeated request of the same mount is the same session.
                let session = SessionId(request.mount.0);
                state.sessions.entry(session).or_insert_with(|| Some(BTreeSet::new()));
                Ok(MasterReply::Session(Box::new(SessionGrant {
                    cluster: CLUSTER,
                    session,
                    token: request.token,
                    secret: secret(session),
                    lease_ms: limits::LEASE_MS,
                    volume: volume(),
                    map: state.map.clone(),
                    store: store(),
                    credentials: StoreCredentials::default(),
                    root: Ino::ROOT,
                    credit: (u64::MAX, u64::MAX),
                })))
            }
            MasterCall::RenewSession(session, ..) => match lock(&self.0).sessions.get(session) {
                Some(Some(_)) => {
                    let (ms, secret) = (limits::LEASE_MS, Bytes::new());
                    Ok(MasterReply::Lease(LeaseGrant {
                        ms,
                        map_generation: 1,
                        space: None,
                        secret,
                        wants_token: false,
                        upload_tag: String::new(),
                        wants_store_access: false,
                    }))
                }
                _ => Err(refuse(FsError::Stale, "the session ended")),
            },
            MasterCall::AttachSession(session, partition, token) => {
                let state = &mut *lock(&self.0);
                match state.sessions.get_mut(session) {
                    Some(Some(attached)) if !state.ending.contains(session) => {
                        attached.insert(*partition);
                        Ok(MasterReply::Attached(*token))
                    }
                    _ => Err(refuse(FsError::Stale, "the session ended")),
                }
            }
            MasterCall::CloseSession(session, ..) => self.end(nodes, bug, *session, false).await,
            MasterCall::RevokeSession(session) => self.end(nodes, bug, *session, true).await,
            _ => Err(refuse(FsError::NotSupported, "not in the script")),
        }
    }

    /// Ends a session at every partition that it is attached to, then marks it as ended.
    async fn end(
        &self,
        nodes: &Nodes,
        bug: Sabotage,
        session: SessionId,
        revoked: bool,
    ) -> Result<MasterReply, MasterRefusal> {
        let attached = {
            let state = &mut *lock(&self.0);
            let Some(Some(attached)) = state.sessions.get(&session) else { return Ok(MasterReply::Ok) };
            state.ending.insert(session);
            attached.clone()
        };
        for partition in attached {
            let end = Internal::EndSession { session, revoked };
            let mut done = false;
            for node in (0..NODES).cycle().take(60 * NODES) {
                let Some(live) = nodes.live(node) else { continue };
                let envelope = Envelope { cluster: CLUSTER, volume: VOLUME, deadline_ms: 2_000, ..Envelope::default() };
                done = live.core.call(envelope, NodeCall::Command(partition, end.clone())).await.is_ok();
                if done {
                    break;
                }
                pause_ms(50).await;
            }
            if !done {
                return Err(refuse(FsError::Unavailable, "a partition could not be told"));
            }
            if bug == Sabotage::OneEndIsEnough {
                break;
            }
        }
        lock(&self.0).sessions.insert(session, None);
        Ok(MasterReply::Ok)
    }
}
