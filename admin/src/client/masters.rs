//! The masters' RPCs that return records, each with the type of its reply.

use super::{AdminClient, UNEXPECTED};
use anyhow::{Result, anyhow};
use bytes::Bytes;
use fusefs_types::{
    FsError, StoreId, VolumeId,
    backup::VolumeBackups,
    cluster::{
        AccessSpec, AccessStatus, ClusterInfo, MasterCall, MasterMember, MasterRefusal, MasterReply, PartitionStatus,
        Publication, SessionStatus, StoreCredentials, StoreRecord, StoreSts, VolumeMap, VolumeRecord,
    },
};
use std::time::Duration;

/// The contents of a reply, or an error if it is of another kind.
macro_rules! unpack {
    ($reply:expr, $kind:ident($($part:ident),+)) => {
        match $reply {
            MasterReply::$kind($($part),+) => Ok(($($part),+)),
            _ => Err(anyhow!(UNEXPECTED)),
        }
    };
}

/// The volume in the reply to a call that creates, clones or restores one.
pub fn volume_in(reply: MasterReply) -> Result<VolumeRecord> {
    unpack!(reply, Volume(volume))
}

fn info_in(reply: MasterReply) -> Result<ClusterInfo, MasterRefusal> {
    unpack!(reply, Info(info)).map_err(|e| MasterRefusal {
        error: FsError::Io,
        message: e.to_string(),
        leader: None,
        cause: None,
    })
}

impl AdminClient {
    /// What the masters know of the cluster.
    pub async fn info(&self) -> Result<ClusterInfo> {
        unpack!(self.call(MasterCall::Info).await?, Info(info))
    }

    /// As [`AdminClient::info`] with a limit of its own, for callers that need the kind of the error.
    pub async fn info_within(&self, limit: Duration) -> Result<ClusterInfo, MasterRefusal> {
        info_in(self.ask(MasterCall::Info, limit).await?)
    }

    /// As [`AdminClient::info_within`], but it ends some 2 s after the masters have lost their quorum.
    pub async fn info_with_quorum(&self, limit: Duration) -> Result<ClusterInfo, MasterRefusal> {
        info_in(self.ask_with_quorum(MasterCall::Info, limit).await?)
    }

    /// The members of the masters' Raft group.
    pub async fn masters(&self) -> Result<Vec<MasterMember>> {
        unpack!(self.call(MasterCall::ListMasters).await?, Masters(masters))
    }

    /// Adds a master and removes one; an empty address is none. Returns the members afterwards.
    pub async fn change_masters(&self, add: String, remove: String, limit: Duration) -> Result<Vec<MasterMember>> {
        unpack!(self.call_within(MasterCall::ChangeMasters(add, remove), limit).await?, Masters(masters))
    }

    /// The volume of this name.
    pub async fn volume(&self, name: &str) -> Result<VolumeRecord> {
        volume_in(self.call(MasterCall::GetVolume(name.to_owned())).await?)
    }

    /// All volumes.
    pub async fn volumes(&self) -> Result<Vec<VolumeRecord>> {
        unpack!(self.call(MasterCall::ListVolumes).await?, Volumes(volumes))
    }

    /// As [`AdminClient::volumes`] with a limit of its own.
    pub async fn volumes_within(&self, limit: Duration) -> Result<Vec<VolumeRecord>> {
        unpack!(self.call_within(MasterCall::ListVolumes, limit).await?, Volumes(volumes))
    }

    /// The partitions of a volume.
    pub async fn map(&self, volume: VolumeId) -> Result<VolumeMap> {
        unpack!(self.call(MasterCall::GetMap(volume)).await?, Map(map))
    }

    /// The state of a volume's partitions, or with `VolumeId(0)` of all.
    pub async fn partitions(&self, volume: VolumeId) -> Result<Vec<PartitionStatus>> {
        unpack!(self.call(MasterCall::ListPartitions(volume)).await?, Partitions(partitions))
    }

    /// The sessions of a volume.
    pub async fn sessions(&self, volume: VolumeId) -> Result<Vec<SessionStatus>> {
        unpack!(self.call(MasterCall::ListSessions(volume)).await?, Sessions(sessions))
    }

    /// The nodes on which each volume is published.
    pub async fn publications(&self) -> Result<Vec<Publication>> {
        unpack!(self.call(MasterCall::ListPublications(VolumeId(0))).await?, Publications(publications))
    }

    /// All stores, and the default for new volumes.
    pub async fn stores(&self) -> Result<(Vec<StoreRecord>, StoreId)> {
        unpack!(self.call(MasterCall::ListStores).await?, Stores(stores, default))
    }

    /// Registers a store.
    pub async fn add_store(&self, record: StoreRecord) -> Result<StoreRecord> {
        self.store_call(MasterCall::AddStore(record)).await
    }

    /// Repeats the checks of a store. Their results are in the record.
    pub async fn probe_store(&self, name: String) -> Result<StoreRecord> {
        self.store_call(MasterCall::ProbeStore(name)).await
    }

    /// Gives the store of the record's name the record's address.
    pub async fn set_store_address(&self, record: StoreRecord) -> Result<StoreRecord> {
        self.store_call(MasterCall::SetStoreAddress(record)).await
    }

    /// Gives a store's mounts per-volume credentials from this STS, or without one those of the whole store.
    pub async fn set_store_sts(&self, name: &str, sts: Option<StoreSts>) -> Result<StoreRecord> {
        self.store_call(MasterCall::SetStoreSts(name.to_owned(), sts)).await
    }

    /// Wraps an encrypted store's key with another master key.
    pub async fn rekey_store(&self, name: &str, key: &str) -> Result<StoreRecord> {
        self.store_call(MasterCall::RekeyStore(name.into(), key.into())).await
    }

    async fn store_call(&self, call: MasterCall) -> Result<StoreRecord> {
        unpack!(self.call(call).await?, Store(store))
    }

    /// Where a volume's file data is, and the keys to it.
    pub async fn store_access(&self, volume: VolumeId) -> Result<(StoreRecord, StoreCredentials)> {
        unpack!(self.call(MasterCall::StoreAccess(volume)).await?, StoreAccess(store, keys))
    }

    /// All access tokens, without their secrets.
    pub async fn tokens(&self) -> Result<Vec<AccessStatus>> {
        unpack!(self.call(MasterCall::ListTokens).await?, Tokens(tokens))
    }

    /// Issues an access token, and returns its secret.
    pub async fn create_token(&self, spec: AccessSpec) -> Result<Bytes> {
        unpack!(self.call(MasterCall::CreateToken(spec)).await?, Token(token))
    }

    /// Revokes an access token. Returns the sessions that it has opened, or may have.
    pub async fn revoke_token(&self, id: u64) -> Result<Vec<SessionStatus>> {
        match self.call(MasterCall::RevokeToken(id)).await? {
            MasterReply::Ok => Ok(Vec::new()),
            reply => unpack!(reply, Sessions(sessions)),
        }
    }

    /// Makes the servers refuse plain text. `force`: although callers still use it.
    pub async fn require_tls(&self, force: bool) -> Result<()> {
        self.call(MasterCall::RequireTls(force)).await.map(drop)
    }

    /// The restore points of all volumes, deleted ones included.
    pub async fn backups(&self) -> Result<Vec<VolumeBackups>> {
        unpack!(self.call(MasterCall::ListBackups).await?, Backups(volumes))
    }
}
