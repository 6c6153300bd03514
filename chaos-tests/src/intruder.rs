//! A client that speaks the real protocol and keeps to none of its customs: what a stolen credential can do.

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use fusefs_local_cluster::ClusterDir;
use fusefs_meta_client::{GrpcTransport, Transport};
use fusefs_types::{
    FsError, SessionId, Token,
    auth::ClusterToken,
    cluster::{AccessMode, MasterCall, MasterReply, PublishSpec, SessionGrant, SessionRequest},
    ids::{Incarnation, MountId},
    ops::{Envelope, FEATURE_LEVEL},
};

/// A malicious client that speaks the real protocol. It talks to the first master, which has to be the leader.
pub struct Intruder {
    /// Its connections.
    pub transport: GrpcTransport,
    /// The cluster token, for the test's own requests.
    pub cluster: Bytes,
    master: String,
}

impl Intruder {
    /// At the cluster in this directory.
    pub fn new(dir: &ClusterDir) -> Result<Intruder> {
        let cluster = ClusterToken::new(&std::fs::read(dir.token_file())?).context("token")?.credential();
        let master = dir.master_addrs().into_iter().next().context("no master")?;
        Ok(Intruder { transport: GrpcTransport::new(), cluster, master })
    }

    /// Sends a request to the master with this credential, once.
    pub async fn ask(&self, credential: &Bytes, call: MasterCall) -> Result<MasterReply, FsError> {
        let envelope = Envelope {
            credential: credential.clone(),
            deadline_ms: 15_000,
            feature_level: FEATURE_LEVEL,
            ..Envelope::default()
        };
        let reply = self.transport.master(&self.master, envelope, &call).await;
        reply.map_err(|e| e.error)?.map_err(|refusal| refusal.error)
    }

    /// A mount token for a volume, and its attach generation.
    pub async fn mount_token(&self, volume: &str) -> Result<(Bytes, u64)> {
        let (volume, node) = (volume.to_owned(), "stolen".to_owned());
        let ask = async |call| self.ask(&self.cluster, call).await.map_err(|e| anyhow!("{e}"));
        ask(MasterCall::AddMounter(node.clone())).await?;
        let mode = AccessMode::MultiNodeMultiWriter;
        let right =
            PublishSpec { volume: volume.clone(), part: String::new(), node: node.clone(), mode, read_only: false };
        let MasterReply::Published(right) = ask(MasterCall::PublishVolume(right)).await? else {
            bail!("another answer")
        };
        match ask(MasterCall::MountToken(volume, node, right.generation)).await? {
            MasterReply::MountToken(token) => Ok((token, right.generation)),
            _ => bail!("another answer"),
        }
    }

    /// Opens a session as the client of a new mount does.
    pub async fn open(
        &self,
        credential: &Bytes,
        volume: &str,
        mount: u128,
        attach: u64,
    ) -> Result<SessionGrant, FsError> {
        let request = SessionRequest {
            volume: volume.to_owned(),
            mount: MountId(mount),
            session: SessionId(0),
            token: Token { attach, incarnation: Incarnation(1) },
            client: "intruder".into(),
            read_only: false,
        };
        match self.ask(credential, MasterCall::OpenSession(request)).await? {
            MasterReply::Session(grant) => Ok(*grant),
            _ => Err(FsError::Io),
        }
    }
}
