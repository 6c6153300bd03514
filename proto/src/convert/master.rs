//! Conversions of `fusefs.master.v1`: calls and replies. Their parts are in [`parts`].

mod backup;
mod eviction;
mod long;
mod masters;
mod moves;
mod overview;
mod parts;
mod publish;
mod room;
mod sources;
mod tokens;
pub use long::{ask, join, responses, whole};
pub use masters::*;
pub use moves::*;
pub use overview::*;
pub use parts::*;
pub use publish::*;
pub use tokens::*;

use super::common::{
    cluster, code, from_code, from_store_credentials, from_store_record, from_token, id128, list, listed_store_record,
    mount, need, session, store_credentials, store_record, text, token,
};
use crate::master::v1::{
    self as pb, WatchMapResponse, master_request::Call, master_response::Reply, watch_map_response::Reply as WatchReply,
};
use fusefs_types::{
    FsError, FsResult, PartitionId, SessionId, StoreId, Token, VolumeId,
    auth::TOKEN_BYTES_MAX,
    cluster::{
        CheckDepth, Fault, LeaseGrant, MasterCall, MasterRefusal, MasterReply, Member, SessionRequest, StoreRecord,
        StoreSts, VolumeMap, VolumeSpace,
    },
    limits::ACCESS_TOKENS_MAX,
    ops::Envelope,
};

/// Most items of one list in a reply.
const LIST_MAX: usize = 1 << 20;

/// A request to the wire; `forwarded` = hops between masters so far.
pub fn request(envelope: &Envelope, call: &MasterCall, forwarded: u32) -> pb::MasterRequest {
    pb::MasterRequest { envelope: Some(super::common::envelope(envelope)), forwarded, call: Some(call_to_wire(call)) }
}

/// A request from the wire: envelope, call, hops.
pub fn from_request(r: pb::MasterRequest) -> FsResult<(Envelope, MasterCall, u32)> {
    Ok((super::common::from_envelope(r.envelope)?, from_call(r.call.ok_or(FsError::UpgradeNeeded)?)?, r.forwarded))
}

fn call_to_wire(call: &MasterCall) -> Call {
    match call {
        MasterCall::Register(n) => Call::Register(node_record(n)),
        MasterCall::Heartbeat(h) => Call::Heartbeat(heartbeat(h)),
        MasterCall::Info => Call::Info(pb::Empty {}),
        MasterCall::AddStore(s) => Call::AddStore(store_record(s)),
        MasterCall::ListStores => Call::ListStores(pb::Empty {}),
        MasterCall::ProbeStore(name) => Call::ProbeStore(name.clone()),
        MasterCall::RemoveStore(s, force) => Call::RemoveStore(pb::RemoveStore { name: s.clone(), force: *force }),
        MasterCall::SetDefaultStore(name) => Call::SetDefaultStore(name.clone()),
        MasterCall::CreateVolume(s) => Call::CreateVolume(volume_spec(s)),
        MasterCall::GetVolume(name) => Call::GetVolume(name.clone()),
        MasterCall::ListVolumes => Call::ListVolumes(pb::Empty {}),
        MasterCall::ExpandVolume(name, capacity, inodes) => expand_volume(name, *capacity, *inodes),
        MasterCall::DeleteVolume(v, force) => Call::DeleteVolume(pb::DeleteVolume { name: v.clone(), force: *force }),
        MasterCall::GetMap(v) => Call::GetMap(v.0),
        MasterCall::OpenSession(r) => Call::OpenSession(session_request(r)),
        MasterCall::RenewSession(s, t, f) => Call::RenewSession(renew_session(*s, *t, f)),
        MasterCall::AttachSession(s, p, t) => Call::AttachSession(attach_session(*s, *p, *t)),
        MasterCall::CloseSession(s, t, leftovers) => Call::CloseSession(close_session(*s, *t, *leftovers)),
        MasterCall::RevokeSession(s) => Call::RevokeSession(id128(s.0).unwrap_or_default()),
        MasterCall::EndSession(s, force) => Call::EndSession(pb::EndSession { session: id128(s.0), force: *force }),
        MasterCall::SessionsOf(p) => Call::SessionsOf(p.0),
        MasterCall::ListSessions(v) => Call::ListSessions(v.0),
        MasterCall::StoreAccess(v) => Call::StoreAccess(v.0),
        MasterCall::Sources(x) => Call::Sources(sources::call(x)),
        MasterCall::SourceAccess(v, source) => Call::SourceAccess(sources::of_volume(source, *v)),
        MasterCall::AddMounter(node) => Call::AddMounter(node.clone()),
        MasterCall::PublishVolume(s) => Call::PublishVolume(publish_spec(s)),
        MasterCall::UnpublishVolume(volume, part, node) => Call::UnpublishVolume(unpublish(volume, part, node)),
        MasterCall::ListPublications(v) => Call::ListPublications(v.0),
        MasterCall::MountToken(volume, node, generation) => Call::MountToken(mount_token(volume, node, *generation)),
        MasterCall::OwnFaults => Call::OwnFaults(pb::Empty {}),
        MasterCall::DrainNode(node, on) => Call::DrainNode(pb::DrainNode { node: node.clone(), on: *on }),
        MasterCall::RemoveNode(node) => Call::RemoveNode(node.clone()),
        MasterCall::ListPartitions(v) => Call::ListPartitions(v.0),
        MasterCall::MoveReplica(p, from, to) => Call::MoveReplica(move_replica(*p, from, to)),
        MasterCall::TransferLeader(p, t) => Call::TransferLeader(pb::TransferLeader { partition: p.0, to: t.clone() }),
        MasterCall::SetReplicas(v, n) => Call::SetReplicas(pb::SetReplicas { volume: v.clone(), replicas: *n }),
        MasterCall::ListMasters => Call::ListMasters(pb::Empty {}),
        MasterCall::ChangeMasters(a, r) => Call::ChangeMasters(pb::ChangeMasters { add: a.clone(), remove: r.clone() }),
        MasterCall::JoinMasters(members) => Call::JoinMasters(join_masters(members)),
        MasterCall::CreateToken(s) => Call::CreateToken(access_spec(s)),
        MasterCall::ListTokens => Call::ListTokens(pb::Empty {}),
        MasterCall::RevokeToken(id) => Call::RevokeToken(*id),
        MasterCall::ProveNode(proof) => Call::ProveNode(proof.clone()),
        MasterCall::RecoverPartition(p, node) => Call::RecoverPartition(replica_on(*p, node)),
        MasterCall::RestartReplica(p, node) => Call::RestartReplica(replica_on(*p, node)),
        MasterCall::SetPartitions(v, n) => Call::SetPartitions(pb::SetPartitions { volume: v.clone(), partitions: *n }),
        MasterCall::SetTrash(v, s) => Call::SetTrash(pb::SetTrash { volume: v.clone(), seconds: *s }),
        MasterCall::Overview => Call::Overview(pb::Empty {}),
        MasterCall::SetStoreSts(store, sts) => Call::SetStoreSts(set_store_sts(store, sts.clone())),
        MasterCall::RekeyStore(s, key) => Call::RekeyStore(pb::RekeyStore { store: s.clone(), key_name: key.clone() }),
        MasterCall::SetStoreAddress(s) => Call::SetStoreAddress(store_record(s)),
        MasterCall::CreateSnapshot(v, name, now) => Call::CreateSnapshot(backup::create_snapshot(v, name, *now)),
        MasterCall::DeleteSnapshot(name) => Call::DeleteSnapshot(name.clone()),
        MasterCall::ListBackups => Call::ListBackups(pb::Empty {}),
        MasterCall::SetBackup(v, every, keep) => Call::SetBackup(backup::set_backup(v, *every, *keep)),
        MasterCall::CloneVolume(s) => Call::CloneVolume(volume_spec(s)),
        MasterCall::PermitDeletion(p) => Call::PermitDeletion(p.0),
        MasterCall::Points(call) => Call::Points(backup::point_call(call)),
        MasterCall::SetEvictAfter(v, s) => Call::SetEvictAfter(pb::SetEvictAfter { volume: v.clone(), seconds: *s }),
        MasterCall::ReportBlockers(all) => Call::ReportBlockers(eviction::blockers(all)),
        MasterCall::Vouch(mount, attach) => Call::Vouch(pb::Vouch { mount: id128(mount.0), attach: *attach }),
        MasterCall::MayReturn(r) => Call::MayReturn(session_request(r)),
        MasterCall::RequireTls(force) => Call::RequireTls(*force),
        MasterCall::ConfirmDead(r, watched_ms) => Call::ConfirmDead(confirm_dead(r, *watched_ms)),
        MasterCall::CheckStore(s, depth) => check_store(s, *depth),
    }
}

fn expand_volume(name: &str, capacity: u64, inodes: u64) -> Call {
    Call::ExpandVolume(pb::ExpandVolume { name: name.to_owned(), capacity, inodes })
}

fn close_session(session: SessionId, closed: Token, leftovers: u64) -> pb::CloseSession {
    pb::CloseSession { session: id128(session.0), token: token(closed), leftovers }
}

fn renew_session(session: SessionId, renewed: Token, faults: &[Fault]) -> pb::RenewSession {
    pb::RenewSession { session: id128(session.0), token: token(renewed), faults: faults.iter().map(fault).collect() }
}

fn confirm_dead(request: &SessionRequest, watched_ms: u64) -> pb::ConfirmDead {
    pb::ConfirmDead { request: Some(session_request(request)), watched_ms }
}

fn attach_session(s: SessionId, p: PartitionId, t: Token) -> pb::AttachSession {
    pb::AttachSession { session: id128(s.0), partition: p.0, token: token(t) }
}

fn mount_token(volume: &str, node: &str, generation: u64) -> pb::MountToken {
    pb::MountToken { volume: volume.to_owned(), node: node.to_owned(), generation }
}

fn join_masters(members: &[Member]) -> pb::JoinMasters {
    pb::JoinMasters { members: members.iter().map(super::common::member).collect() }
}

fn set_store_sts(store: &str, sts: Option<StoreSts>) -> pb::SetStoreSts {
    let sts = sts.map(|sts| pb::StoreSts { endpoint: sts.endpoint, role: sts.role });
    pb::SetStoreSts { store: store.to_owned(), sts }
}

fn move_replica(partition: PartitionId, from: &str, to: &str) -> pb::MoveReplica {
    pb::MoveReplica { partition: partition.0, from: from.to_owned(), to: to.to_owned() }
}

fn replica_on(partition: PartitionId, node: &str) -> pb::ReplicaOn {
    pb::ReplicaOn { partition: partition.0, node: node.to_owned() }
}

fn from_call(call: Call) -> FsResult<MasterCall> {
    Ok(match call {
        Call::Register(n) => MasterCall::Register(from_node_record(n)?),
        Call::Heartbeat(h) => MasterCall::Heartbeat(from_heartbeat(h)?),
        Call::Info(_) => MasterCall::Info,
        Call::AddStore(s) => MasterCall::AddStore(from_store_record(s)?),
        Call::ListStores(_) => MasterCall::ListStores,
        Call::ProbeStore(name) => MasterCall::ProbeStore(text(name)?),
        Call::RemoveStore(r) => MasterCall::RemoveStore(text(r.name)?, r.force),
        Call::SetDefaultStore(name) => MasterCall::SetDefaultStore(text(name)?),
        Call::CreateVolume(s) => MasterCall::CreateVolume(from_volume_spec(s)?),
        Call::GetVolume(name) => MasterCall::GetVolume(text(name)?),
        Call::ListVolumes(_) => MasterCall::ListVolumes,
        Call::ExpandVolume(e) => MasterCall::ExpandVolume(text(e.name)?, e.capacity, e.inodes),
        Call::DeleteVolume(d) => MasterCall::DeleteVolume(text(d.name)?, d.force),
        Call::GetMap(v) => MasterCall::GetMap(VolumeId(v)),
        Call::OpenSession(r) => MasterCall::OpenSession(from_session_request(r)?),
        Call::RenewSession(r) => MasterCall::RenewSession(session(r.session), from_token(r.token), faults(r.faults)?),
        Call::AttachSession(a) => from_attach(a),
        Call::CloseSession(c) => MasterCall::CloseSession(session(c.session), from_token(c.token), c.leftovers),
        Call::RevokeSession(s) => MasterCall::RevokeSession(session(Some(s))),
        Call::EndSession(e) => MasterCall::EndSession(session(e.session), e.force),
        Call::SessionsOf(p) => MasterCall::SessionsOf(PartitionId(p)),
        Call::ListSessions(v) => MasterCall::ListSessions(VolumeId(v)),
        Call::StoreAccess(v) => MasterCall::StoreAccess(VolumeId(v)),
        Call::Sources(x) => MasterCall::Sources(sources::from_call(x)?),
        Call::SourceAccess(x) => MasterCall::SourceAccess(VolumeId(x.volume), text(x.source)?),
        Call::AddMounter(node) => MasterCall::AddMounter(text(node)?),
        Call::PublishVolume(s) => MasterCall::PublishVolume(from_publish_spec(s)?),
        Call::UnpublishVolume(u) => MasterCall::UnpublishVolume(text(u.volume)?, text(u.part)?, text(u.node)?),
        Call::ListPublications(v) => MasterCall::ListPublications(VolumeId(v)),
        Call::MountToken(m) => MasterCall::MountToken(text(m.volume)?, text(m.node)?, m.generation),
        Call::OwnFaults(_) => MasterCall::OwnFaults,
        Call::DrainNode(d) => MasterCall::DrainNode(text(d.node)?, d.on),
        Call::RemoveNode(node) => MasterCall::RemoveNode(text(node)?),
        Call::ListPartitions(v) => MasterCall::ListPartitions(VolumeId(v)),
        Call::MoveReplica(m) => MasterCall::MoveReplica(PartitionId(m.partition), text(m.from)?, text(m.to)?),
        Call::TransferLeader(h) => MasterCall::TransferLeader(PartitionId(h.partition), text(h.to)?),
        Call::SetReplicas(s) => MasterCall::SetReplicas(text(s.volume)?, s.replicas),
        Call::ListMasters(_) => MasterCall::ListMasters,
        Call::ChangeMasters(c) => MasterCall::ChangeMasters(text(c.add)?, text(c.remove)?),
        Call::JoinMasters(j) => MasterCall::JoinMasters(list(j.members, MASTERS_MAX, super::common::from_member)?),
        Call::CreateToken(s) => MasterCall::CreateToken(from_access_spec(s)?),
        Call::ListTokens(_) => MasterCall::ListTokens,
        Call::RevokeToken(id) => MasterCall::RevokeToken(id),
        Call::ProveNode(proof) => MasterCall::ProveNode(text(proof)?),
        Call::RecoverPartition(r) => MasterCall::RecoverPartition(PartitionId(r.partition), text(r.node)?),
        Call::RestartReplica(r) => MasterCall::RestartReplica(PartitionId(r.partition), text(r.node)?),
        Call::SetPartitions(s) => MasterCall::SetPartitions(text(s.volume)?, s.partitions),
        Call::SetTrash(s) => MasterCall::SetTrash(text(s.volume)?, s.seconds),
        Call::Overview(_) => MasterCall::Overview,
        Call::SetStoreSts(s) => from_set_sts(s)?,
        Call::RekeyStore(r) => MasterCall::RekeyStore(text(r.store)?, text(r.key_name)?),
        Call::SetStoreAddress(s) => MasterCall::SetStoreAddress(from_store_record(s)?),
        Call::CreateSnapshot(s) => MasterCall::CreateSnapshot(text(s.volume)?, text(s.name)?, s.now),
        Call::DeleteSnapshot(name) => MasterCall::DeleteSnapshot(text(name)?),
        Call::ListBackups(_) => MasterCall::ListBackups,
        Call::SetBackup(s) => MasterCall::SetBackup(text(s.volume)?, s.every_s, s.keep_s),
        Call::CloneVolume(s) => MasterCall::CloneVolume(from_volume_spec(s)?),
        Call::PermitDeletion(p) => MasterCall::PermitDeletion(PartitionId(p)),
        Call::Points(call) => MasterCall::Points(backup::from_point_call(call)?),
        Call::SetEvictAfter(s) => MasterCall::SetEvictAfter(text(s.volume)?, s.seconds),
        Call::ReportBlockers(all) => MasterCall::ReportBlockers(eviction::from_blockers(all)?),
        Call::Vouch(v) => MasterCall::Vouch(mount(v.mount), v.attach),
        Call::MayReturn(r) => MasterCall::MayReturn(from_session_request(r)?),
        Call::RequireTls(force) => MasterCall::RequireTls(force),
        Call::ConfirmDead(c) => MasterCall::ConfirmDead(from_session_request(need(c.request)?)?, c.watched_ms),
        Call::CheckStore(c) => from_check_store(c)?,
    })
}

fn from_attach(a: pb::AttachSession) -> MasterCall {
    MasterCall::AttachSession(session(a.session), PartitionId(a.partition), from_token(a.token))
}

fn from_set_sts(s: pb::SetStoreSts) -> FsResult<MasterCall> {
    let sts = s.sts.map(|sts| FsResult::Ok(StoreSts { endpoint: text(sts.endpoint)?, role: text(sts.role)? }));
    Ok(MasterCall::SetStoreSts(text(s.store)?, sts.transpose()?))
}

fn check_store(store: &StoreRecord, depth: CheckDepth) -> Call {
    Call::CheckStore(pb::CheckStore { store: Some(store_record(store)), depth: depth as u32 })
}

fn from_check_store(c: pb::CheckStore) -> FsResult<MasterCall> {
    let depth = match c.depth {
        0 => CheckDepth::Load,
        1 => CheckDepth::Read,
        _ => CheckDepth::Probe,
    };
    Ok(MasterCall::CheckStore(from_store_record(need(c.store)?)?, depth))
}

/// A reply to the wire.
pub fn response(result: &Result<MasterReply, MasterRefusal>) -> pb::MasterResponse {
    let reply = match result {
        Ok(reply) => reply_to_wire(reply),
        Err(r) => Reply::Refusal(refusal(r)),
    };
    pb::MasterResponse { reply: Some(reply), ..Default::default() }
}

/// A reply from the wire; the outer error is a malformed message.
pub fn from_response(r: pb::MasterResponse) -> FsResult<Result<MasterReply, MasterRefusal>> {
    Ok(match r.reply.ok_or(FsError::UpgradeNeeded)? {
        Reply::Refusal(r) => Err(from_refusal(r)),
        reply => Ok(from_reply(reply)?),
    })
}

fn reply_to_wire(reply: &MasterReply) -> Reply {
    match reply {
        MasterReply::Ok => Reply::Ok(pb::Empty {}),
        MasterReply::Addresses(nodes, digest) => Reply::Addresses(addresses(nodes, *digest)),
        MasterReply::Advice(a) => Reply::Advice(room::advice(a)),
        MasterReply::Registered(c) => {
            Reply::Registered(id128(c.0).unwrap_or(crate::common::v1::Id128 { hi: 0, lo: 0 }))
        }
        MasterReply::Info(i) => Reply::Info(cluster_info(i)),
        MasterReply::Store(s) => Reply::Store(listed_store_record(s)),
        MasterReply::Stores(s, default) => {
            Reply::Stores(pb::Stores { stores: s.iter().map(listed_store_record).collect(), default_store: default.0 })
        }
        MasterReply::Volume(v) => Reply::Volume(volume_record(v)),
        MasterReply::Volumes(v) => Reply::Volumes(pb::Volumes { volumes: v.iter().map(volume_record).collect() }),
        MasterReply::Map(m) => Reply::Map(volume_map(m)),
        MasterReply::Session(g) => Reply::Session(session_grant(g)),
        MasterReply::Lease(l) => Reply::Lease(pb::Lease {
            lease_ms: l.ms,
            map_generation: l.map_generation,
            space: l.space.as_ref().map(space),
            secret: l.secret.clone(),
            wants_token: l.wants_token,
            upload_tag: l.upload_tag.clone(),
            wants_store_access: l.wants_store_access,
        }),
        MasterReply::Attached(t) => {
            Reply::Attached(crate::common::v1::Token { attach: t.attach, incarnation: t.incarnation.0 })
        }
        MasterReply::Sessions(s) => Reply::Sessions(pb::Sessions { sessions: s.iter().map(session_status).collect() }),
        MasterReply::StoreAccess(s, c) => Reply::StoreAccess(pb::StoreAccess {
            store: Some(store_record(s)),
            credentials: Some(store_credentials(c)),
        }),
        MasterReply::Published(p) => Reply::Published(publication(p)),
        MasterReply::Publications(p) => {
            Reply::Publications(pb::Publications { publications: p.iter().map(publication).collect() })
        }
        MasterReply::MountToken(t) => Reply::MountToken(t.clone()),
        MasterReply::Faults(f, level) => {
            Reply::Faults(pb::Faults { faults: f.iter().map(fault).collect(), level: *level })
        }
        MasterReply::Partitions(p) => {
            Reply::Partitions(pb::Partitions { partitions: p.iter().map(partition_status).collect() })
        }
        MasterReply::Masters(m) => Reply::Masters(pb::Masters { masters: m.iter().map(master_member).collect() }),
        MasterReply::Token(t) => Reply::Token(t.clone()),
        MasterReply::Tokens(t) => Reply::Tokens(pb::AccessTokens { tokens: t.iter().map(access_status).collect() }),
        MasterReply::Overview(o) => Reply::Overview(overview(o)),
        MasterReply::Backups(v) => {
            Reply::Backups(pb::Backups { volumes: v.iter().map(backup::volume_backups).collect() })
        }
        MasterReply::Permit(p) => Reply::Permit(backup::permit(p)),
        MasterReply::Sources(all) => Reply::Sources(sources::listing(all)),
        MasterReply::Suspended(all) => Reply::Suspended(eviction::session_ids(all)),
        MasterReply::PlainText(is_allowed) => Reply::PlainText(*is_allowed),
        MasterReply::Ended(all) => Reply::Ended(eviction::session_ids(all)),
    }
}

fn space(s: &VolumeSpace) -> pb::VolumeSpace {
    pb::VolumeSpace { capacity: s.capacity, inodes: s.inodes, used: s.used, used_inodes: s.used_inodes }
}

fn from_space(s: pb::VolumeSpace) -> VolumeSpace {
    VolumeSpace { capacity: s.capacity, inodes: s.inodes, used: s.used, used_inodes: s.used_inodes }
}

fn from_reply(reply: Reply) -> FsResult<MasterReply> {
    Ok(match reply {
        Reply::Refusal(_) => return Err(FsError::Invalid),
        Reply::Ok(_) => MasterReply::Ok,
        Reply::Addresses(a) => {
            let (nodes, digest) = from_addresses(a)?;
            MasterReply::Addresses(nodes, digest)
        }
        Reply::Advice(a) => MasterReply::Advice(room::from_advice(a)?),
        Reply::Registered(c) => MasterReply::Registered(cluster(Some(c))),
        Reply::Info(i) => MasterReply::Info(from_cluster_info(i)?),
        Reply::Store(s) => MasterReply::Store(from_store_record(s)?),
        Reply::Stores(s) => MasterReply::Stores(list(s.stores, LIST_MAX, from_store_record)?, StoreId(s.default_store)),
        Reply::Volume(v) => MasterReply::Volume(from_volume_record(v)?),
        Reply::Volumes(v) => MasterReply::Volumes(list(v.volumes, LIST_MAX, from_volume_record)?),
        Reply::Map(m) => MasterReply::Map(from_volume_map(m)?),
        Reply::Session(g) => MasterReply::Session(Box::new(from_session_grant(g)?)),
        Reply::Lease(l) if l.secret.len() > parts::SECRET_MAX => return Err(FsError::TooBig),
        Reply::Lease(l) => MasterReply::Lease(LeaseGrant {
            ms: l.lease_ms,
            map_generation: l.map_generation,
            space: l.space.map(from_space),
            secret: l.secret,
            wants_token: l.wants_token,
            upload_tag: l.upload_tag,
            wants_store_access: l.wants_store_access,
        }),
        Reply::Attached(t) => MasterReply::Attached(from_token(Some(t))),
        Reply::Sessions(s) => MasterReply::Sessions(list(s.sessions, LIST_MAX, from_session_status)?),
        Reply::StoreAccess(a) => {
            MasterReply::StoreAccess(from_store_record(need(a.store)?)?, from_store_credentials(need(a.credentials)?)?)
        }
        Reply::Published(p) => MasterReply::Published(from_publication(p)?),
        Reply::Publications(p) => MasterReply::Publications(list(p.publications, LIST_MAX, from_publication)?),
        Reply::MountToken(t) if t.len() > TOKEN_BYTES_MAX => return Err(FsError::TooBig),
        Reply::MountToken(t) => MasterReply::MountToken(t),
        Reply::Faults(f) => MasterReply::Faults(faults(f.faults)?, f.level),
        Reply::Partitions(p) => MasterReply::Partitions(list(p.partitions, LIST_MAX, from_partition_status)?),
        Reply::Masters(m) => MasterReply::Masters(list(m.masters, MASTERS_MAX, from_master_member)?),
        Reply::Token(t) if t.len() > TOKEN_BYTES_MAX => return Err(FsError::TooBig),
        Reply::Token(t) => MasterReply::Token(t),
        Reply::Tokens(t) => MasterReply::Tokens(list(t.tokens, ACCESS_TOKENS_MAX, from_access_status)?),
        Reply::Overview(o) => MasterReply::Overview(from_overview(o)?),
        Reply::Backups(b) => MasterReply::Backups(list(b.volumes, LIST_MAX, backup::from_volume_backups)?),
        Reply::Permit(p) => MasterReply::Permit(backup::from_permit(p)?),
        Reply::Sources(all) => MasterReply::Sources(sources::from_listing(all)?),
        Reply::Suspended(all) => MasterReply::Suspended(eviction::from_session_ids(all)?),
        Reply::PlainText(is_allowed) => MasterReply::PlainText(is_allowed),
        Reply::Ended(all) => MasterReply::Ended(eviction::from_session_ids(all)?),
    })
}

/// Refusal to the wire.
pub fn refusal(r: &MasterRefusal) -> pb::MasterRefusal {
    pb::MasterRefusal {
        code: code(r.error),
        message: r.message.clone(),
        leader: r.leader.clone(),
        cause: super::cause::cause(r.cause),
    }
}

/// Refusal from the wire. An absurdly long hint is dropped: an error must not be lost to it.
pub fn from_refusal(r: pb::MasterRefusal) -> MasterRefusal {
    MasterRefusal {
        error: from_code(r.code),
        message: text(r.message).unwrap_or_default(),
        leader: r.leader.filter(|s| s.len() <= 1024),
        cause: super::cause::from_cause(r.cause),
    }
}

/// One item of a map watch to the wire.
pub fn watch_response(item: &Result<VolumeMap, MasterRefusal>) -> WatchMapResponse {
    let reply = match item {
        Ok(map) => WatchReply::Map(volume_map(map)),
        Err(r) => WatchReply::Refusal(refusal(r)),
    };
    WatchMapResponse { reply: Some(reply) }
}

/// One item of a map watch from the wire.
pub fn from_watch_response(r: WatchMapResponse) -> FsResult<Result<VolumeMap, MasterRefusal>> {
    Ok(match r.reply.ok_or(FsError::UpgradeNeeded)? {
        WatchReply::Map(map) => Ok(from_volume_map(map)?),
        WatchReply::Refusal(r) => Err(from_refusal(r)),
    })
}

/// A map watch request to the wire.
pub fn watch_request(envelope: &Envelope, volume: VolumeId) -> pb::WatchMapRequest {
    pb::WatchMapRequest { envelope: Some(super::common::envelope(envelope)), volume: volume.0 }
}

/// A map watch request from the wire.
pub fn from_watch_request(r: pb::WatchMapRequest) -> FsResult<(Envelope, VolumeId)> {
    Ok((super::common::from_envelope(r.envelope)?, VolumeId(r.volume)))
}
