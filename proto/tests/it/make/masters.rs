//! Calls to masters, and their replies.

use super::Make;
use fusefs_types::{
    ClusterId, NodeId, ReplicaId, StoreId, VolumeId,
    auth::{AccessClaim, AccessRole},
    cluster::{
        AccessMode, AccessSpec, AccessStatus, ClusterInfo, DiskSpace, Duty, Fault, Heartbeat, HistoryPoint, LeaseGrant,
        MasterCall, MasterMember, MasterReply, MountStatus, MoveStatus, NodeFault, NodeRecord, NodeStatus, Overview,
        PartitionInfo, PartitionStatus, Publication, PublishSpec, ReplicaReport, ReplicaStatus, SessionGrant,
        SessionRequest, SessionStatus, StoreCredentials, StoreSts, VolumeMap, VolumeRecord, VolumeRemoval, VolumeSpace,
        VolumeSpec, VolumeState, eviction::Contended,
    },
    ids::MountId,
};

impl Make {
    pub const MASTER_CALLS: usize = MasterCall::NAMES.len();
    pub const MASTER_REPLIES: usize = 30;

    pub fn volume(&mut self) -> VolumeId {
        VolumeId(self.u64())
    }
    fn node(&mut self) -> NodeId {
        NodeId(self.u128())
    }
    fn node_record(&mut self) -> NodeRecord {
        NodeRecord {
            id: self.node(),
            addr: self.text(),
            host: self.text(),
            capacity: self.u64(),
            memory: self.u64(),
            feature_level: self.u32(),
        }
    }
    fn fault(&mut self) -> Fault {
        Fault { key: self.text(), subject: self.text(), text: self.text(), for_ms: self.u64(), job: None }
    }
    fn replica_report(&mut self) -> ReplicaReport {
        ReplicaReport {
            partition: self.partition(),
            replica: ReplicaId(self.u64()),
            leader: self.bool(),
            term: self.u64(),
            applied: self.u64(),
            usage: self.usage(),
            inos_left: self.u64(),
            failed: self.text(),
            orphan_ms: self.u64(),
            bytes: self.u64(),
            received: self.u64(),
            expected: self.u64(),
            level: self.u32(),
            log: self.log_end(),
            delegations: Default::default(),
            content: self.u64(),
            dead_bytes: self.u64(),
            memory: self.u64(),
        }
    }
    fn heartbeat(&mut self) -> Heartbeat {
        Heartbeat {
            node: self.node(),
            memory_used: self.u64(),
            disk_used: self.u64(),
            disk: self.maybe(|m| DiskSpace { free: m.u64(), needed: m.u64() }),
            replicas: self.some(2, Make::replica_report),
            faults: self.some(2, Make::fault),
            addresses: self.u64(),
            sessions: self.some(2, |m| (m.session(), m.token())),
            orders: self.u32(),
            zone: self.text(),
            suspended: self.u64(),
            takes_plain_text: [None, Some(false), Some(true)][self.below(3)],
        }
    }
    pub(super) fn volume_spec(&mut self) -> VolumeSpec {
        VolumeSpec {
            name: self.text(),
            store: self.text(),
            capacity: self.u64(),
            inodes: self.u64(),
            partitions: self.u32(),
            replicas: self.u32(),
            labels: self.some(2, |m| (m.text(), m.text())),
        }
    }
    fn access_role(&mut self) -> AccessRole {
        AccessRole::ALL[self.below(AccessRole::ALL.len())]
    }
    fn access_status(&mut self) -> AccessStatus {
        let claim = AccessClaim {
            id: self.u64(),
            role: self.access_role(),
            volume: self.volume(),
            read_only: self.bool(),
            node: self.text(),
            expires_s: self.u64(),
        };
        let (note, volume, trouble) = (self.text(), self.text(), self.text());
        AccessStatus { claim, note, volume, made_s: self.u64(), trouble }
    }
    fn access_mode(&mut self) -> AccessMode {
        AccessMode::ALL[self.below(AccessMode::ALL.len())]
    }
    pub fn master_call(&mut self, variant: usize) -> MasterCall {
        match variant {
            0 => MasterCall::Register(self.node_record()),
            1 => MasterCall::Heartbeat(self.heartbeat()),
            2 => MasterCall::Info,
            3 => MasterCall::AddStore(self.store()),
            4 => MasterCall::ListStores,
            5 => MasterCall::ProbeStore(self.text()),
            6 => MasterCall::RemoveStore(self.text(), self.bool()),
            7 => MasterCall::SetDefaultStore(self.text()),
            8 => MasterCall::CreateVolume(self.volume_spec()),
            9 => MasterCall::GetVolume(self.text()),
            10 => MasterCall::ListVolumes,
            11 => MasterCall::ExpandVolume(self.text(), self.u64(), self.u64()),
            12 => MasterCall::DeleteVolume(self.text(), self.bool()),
            13 => MasterCall::GetMap(self.volume()),
            14 => MasterCall::OpenSession(self.session_request()),
            15 => MasterCall::RenewSession(self.session(), self.token(), self.some(2, Make::fault)),
            16 => MasterCall::AttachSession(self.session(), self.partition(), self.token()),
            17 => MasterCall::CloseSession(self.session(), self.token(), self.u64()),
            18 => MasterCall::RevokeSession(self.session()),
            19 => MasterCall::EndSession(self.session(), self.bool()),
            20 => MasterCall::SessionsOf(self.partition()),
            21 => MasterCall::ListSessions(self.volume()),
            22 => MasterCall::StoreAccess(self.volume()),
            23 => MasterCall::AddMounter(self.text()),
            24 => MasterCall::PublishVolume(PublishSpec {
                volume: self.text(),
                part: self.text(),
                node: self.text(),
                mode: self.access_mode(),
                read_only: self.bool(),
            }),
            25 => MasterCall::UnpublishVolume(self.text(), self.text(), self.text()),
            26 => MasterCall::ListPublications(self.volume()),
            27 => MasterCall::MountToken(self.text(), self.text(), self.u64()),
            28 => MasterCall::OwnFaults,
            29 => MasterCall::DrainNode(self.text(), self.bool()),
            30 => MasterCall::RemoveNode(self.text()),
            31 => MasterCall::ListPartitions(self.volume()),
            32 => MasterCall::MoveReplica(self.partition(), self.text(), self.text()),
            33 => MasterCall::TransferLeader(self.partition(), self.text()),
            34 => MasterCall::SetReplicas(self.text(), self.u32()),
            35 => MasterCall::ListMasters,
            36 => MasterCall::ChangeMasters(self.text(), self.text()),
            37 => MasterCall::JoinMasters(self.some(2, Make::member)),
            38 => MasterCall::CreateToken(AccessSpec {
                role: self.access_role(),
                note: self.text(),
                volume: self.text(),
                read_only: self.bool(),
                node: self.text(),
                life_s: self.u64(),
            }),
            39 => MasterCall::ListTokens,
            40 => MasterCall::RevokeToken(self.u64()),
            41 => MasterCall::ProveNode(self.text()),
            42 => MasterCall::RecoverPartition(self.partition(), self.text()),
            43 => MasterCall::RestartReplica(self.partition(), self.text()),
            44 => MasterCall::Overview,
            45 => MasterCall::SetStoreSts(self.text(), self.maybe(|m| StoreSts { endpoint: m.text(), role: m.text() })),
            46 => MasterCall::SetTrash(self.text(), self.u64()),
            53 => MasterCall::SetPartitions(self.text(), self.u32()),
            54 => MasterCall::SetStoreAddress(self.store()),
            55 => MasterCall::Points(self.point_call()),
            56 => MasterCall::SetEvictAfter(self.text(), self.u64()),
            57 => MasterCall::ReportBlockers(fusefs_types::cluster::eviction::BlockerReport {
                blockers: self.some(3, |m| (m.session(), [Contended::Directory, Contended::Lock][m.below(2)])),
                unreachable: self.some(2, |m| m.session()),
                outdated: self.some(2, |m| m.session()),
                spared_ms: self.u64(),
            }),
            58 => MasterCall::Vouch(MountId(self.u128()), self.u64()),
            59 => MasterCall::MayReturn(self.session_request()),
            60 => self.check_store(),
            61 => MasterCall::RekeyStore(self.text(), self.text()),
            62 => MasterCall::Sources(self.source_call()),
            63 => MasterCall::SourceAccess(self.volume(), self.text()),
            64 => MasterCall::ConfirmDead(self.session_request(), self.u64()),
            65.. => MasterCall::RequireTls(self.bool()),
            later => self.backup_call(later - 47),
        }
    }

    fn session_request(&mut self) -> SessionRequest {
        SessionRequest {
            volume: self.text(),
            mount: MountId(self.u128()),
            session: self.session(),
            token: self.token(),
            client: self.text(),
            read_only: self.bool(),
        }
    }

    fn volume_record(&mut self) -> VolumeRecord {
        VolumeRecord {
            id: self.volume(),
            name: self.text(),
            state: [VolumeState::Ready, VolumeState::Creating, VolumeState::Deleting][self.below(3)],
            store: StoreId(self.u32()),
            capacity: self.u64(),
            inodes: self.u64(),
            replicas: self.u32(),
            missing: self.u32(),
            hash_key: self.u128().to_le_bytes(),
            redundancy: self.text(),
            labels: self.some(2, |m| (m.text(), m.text())),
            usage: self.usage(),
            backup: self.backup_state(),
        }
    }
    pub fn volume_map(&mut self) -> VolumeMap {
        let partition = |m: &mut Make| PartitionInfo {
            id: m.partition(),
            volume: m.volume(),
            ranges: m.some(2, Make::range),
            members: m.some(3, Make::member),
            leader: m.maybe(|m| ReplicaId(m.u64())),
        };
        VolumeMap { volume: self.volume(), generation: self.u64(), partitions: self.some(2, partition) }
    }
    pub fn credentials(&mut self) -> StoreCredentials {
        StoreCredentials {
            access_key: self.text(),
            secret_key: self.text(),
            session_token: self.text(),
            expires_ns: self.u64(),
            authorities: self.text(),
            coding: None,
        }
    }
    fn session_grant(&mut self) -> SessionGrant {
        SessionGrant {
            cluster: ClusterId(self.u128()),
            session: self.session(),
            token: self.token(),
            secret: self.bytes(0, 32),
            lease_ms: self.u64(),
            volume: self.volume_record(),
            map: self.volume_map(),
            store: self.store(),
            credentials: self.credentials(),
            root: self.ino(),
            credit: (self.u64(), self.u64()),
        }
    }
    fn lease(&mut self) -> LeaseGrant {
        let space =
            |m: &mut Make| VolumeSpace { capacity: m.u64(), inodes: m.u64(), used: m.u64(), used_inodes: m.u64() };
        LeaseGrant {
            ms: self.u64(),
            map_generation: self.u64(),
            space: self.maybe(space),
            secret: self.bytes(0, 32),
            wants_token: self.bool(),
            upload_tag: "http://store true".into(),
            wants_store_access: true,
        }
    }
    fn session_status(&mut self) -> SessionStatus {
        SessionStatus {
            session: self.session(),
            volume: self.volume(),
            token: self.token(),
            client: self.text(),
            leased: self.bool(),
            silent_ms: self.u64(),
            attached: self.some(2, Make::partition),
            ending: self.bool(),
            access: self.maybe(|m| fusefs_types::cluster::SessionAccess {
                token: m.u64(),
                name: m.text(),
                suspended: m.bool(),
            }),
        }
    }
    fn publication(&mut self) -> Publication {
        Publication {
            volume: self.volume(),
            part: self.text(),
            node: self.text(),
            mode: self.access_mode(),
            read_only: self.bool(),
            writer: self.bool(),
            generation: self.u64(),
            ending: self.bool(),
        }
    }
    fn move_status(&mut self) -> MoveStatus {
        MoveStatus {
            partition: self.partition(),
            volume: self.text(),
            from: self.text(),
            to: self.text(),
            why: self.text(),
            step: self.text(),
            received: self.u64(),
            expected: self.u64(),
            left_s: self.u64(),
        }
    }
    fn partition_status(&mut self) -> PartitionStatus {
        let replica = |m: &mut Make| ReplicaStatus {
            replica: ReplicaId(m.u64()),
            node: m.node(),
            addr: m.text(),
            leads: m.bool(),
            applied: m.u64(),
            bytes: m.u64(),
            state_bytes: 0,
            trouble: m.text(),
            log: m.log_end(),
        };
        PartitionStatus {
            id: self.partition(),
            volume: self.text(),
            members: self.some(3, replica),
            moving: self.maybe(Make::move_status),
            executed: self.u64(),
            delegations: Default::default(),
        }
    }
    fn check_store(&mut self) -> MasterCall {
        use fusefs_types::cluster::CheckDepth::{Load, Probe, Read};
        MasterCall::CheckStore(self.store(), [Load, Read, Probe][self.below(3)])
    }
    fn node_status(&mut self) -> NodeStatus {
        NodeStatus {
            record: self.node_record(),
            alive: self.bool(),
            silent_ms: self.u64(),
            replicas: self.u32(),
            leaders: self.u32(),
            memory_used: self.u64(),
            disk_used: self.u64(),
            disk: self.maybe(|m| DiskSpace { free: m.u64(), needed: m.u64() }),
            duty: self.maybe(|m| [Duty::Drained, Duty::Leaving][m.below(2)]),
            zone: self.text(),
            bytes: self.u64(),
            state_bytes: 0,
        }
    }
    fn cluster_info(&mut self) -> ClusterInfo {
        ClusterInfo {
            cluster: ClusterId(self.u128()),
            masters: self.some(3, |m| (m.text(), m.bool(), m.bool())),
            nodes: self.some(3, Make::node_status),
            volumes: self.some(2, Make::volume_record),
            problems: self.some(2, |m| m.text().into()),
            faults: self.some(2, |m| NodeFault { who: m.text(), fault: m.fault() }),
            removals: self.some(2, |m| VolumeRemoval {
                volume: m.volume(),
                name: m.text(),
                objects: m.u64(),
                removed: m.u64(),
            }),
            moves: self.some(2, Make::move_status),
        }
    }
    pub fn overview(&mut self) -> Overview {
        Overview {
            mounts: self.some(2, |m| MountStatus { session: m.session_status(), faults: m.some(2, Make::fault) }),
            mounts_all: self.u64(),
            history: self.some(2, |m| HistoryPoint {
                ago_ms: m.u64(),
                operations: m.u64(),
                used: m.u64(),
                stored: m.u64(),
            }),
            before_ms: self.u64(),
            before: self.some(2, |m| (m.volume(), m.u64())),
            jobs: self.some(2, |m| fusefs_types::cluster::JobStatus {
                name: m.text(),
                failures: m.u64(),
                success_ms: m.maybe(Make::u64),
            }),
        }
    }
    pub fn master_reply(&mut self, variant: usize) -> MasterReply {
        match variant {
            0 => MasterReply::Ok,
            1 => MasterReply::Addresses(self.some(3, |m| (m.node(), m.text())), self.u64()),
            2 => MasterReply::Registered(ClusterId(self.u128())),
            3 => MasterReply::Info(self.cluster_info()),
            4 => MasterReply::Store(self.store()),
            5 => MasterReply::Stores(self.some(2, Make::store), StoreId(self.u32())),
            6 => MasterReply::Volume(self.volume_record()),
            7 => MasterReply::Volumes(self.some(2, Make::volume_record)),
            8 => MasterReply::Map(self.volume_map()),
            9 => MasterReply::Session(Box::new(self.session_grant())),
            10 => MasterReply::Lease(self.lease()),
            11 => MasterReply::Attached(self.token()),
            12 => MasterReply::Sessions(self.some(2, Make::session_status)),
            13 => MasterReply::StoreAccess(self.store(), self.credentials()),
            14 => MasterReply::Published(self.publication()),
            15 => MasterReply::Publications(self.some(2, Make::publication)),
            16 => MasterReply::MountToken(self.bytes(0, 100)),
            17 => MasterReply::Faults(self.some(2, Make::fault), self.u32()),
            18 => MasterReply::Partitions(self.some(2, Make::partition_status)),
            19 => MasterReply::Masters(self.some(2, |m| MasterMember {
                replica: ReplicaId(m.u64()),
                node: m.node(),
                addr: m.text(),
                votes: m.bool(),
                leads: m.bool(),
                up: m.bool(),
                behind: m.u64(),
            })),
            20 => MasterReply::Token(self.bytes(0, 100)),
            21 => MasterReply::Tokens(self.some(2, Make::access_status)),
            22 => MasterReply::Overview(self.overview()),
            23 => MasterReply::Backups(self.some(2, Make::volume_backups)),
            24 => MasterReply::Permit(self.permit()),
            26 => MasterReply::Sources(self.some(2, Make::source_status)),
            27 => MasterReply::Suspended(self.some(2, Make::session)),
            28 => MasterReply::Ended(self.some(2, Make::session)),
            29.. => MasterReply::PlainText(self.bool()),
            _ => MasterReply::Advice(fusefs_types::cluster::RoomAdvice {
                fills: self.some(3, |m| (m.partition(), fusefs_types::cluster::Fill::ALL[m.below(6)])),
                targets: self.some(3, |m| fusefs_types::cluster::SpillTarget {
                    volume: m.volume(),
                    partition: m.partition(),
                    key: m.key(),
                    fill: fusefs_types::cluster::Fill::ALL[m.below(6)],
                    level: m.u32(),
                }),
            }),
        }
    }
}
