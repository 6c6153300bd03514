//! A metanode as a process: token, data directory, port, registration, and an orderly end.

use crate::{
    identity::Identity,
    known,
    node::{Metanode, MetanodeComponents, NodeIdentity},
    serve::rpc::{self, NodeSlot, PeerAuth},
    settings::{MetanodeSettings, StartError, token_needed},
    work::heartbeat::node_record,
};
use fusefs_listener::{Admission, Audit, CallServices, follow_token_file, watch_networking};
use fusefs_meta_client::{GrpcTransport, MasterClient, Transport};
use fusefs_raft_host::{GrpcNet, GrpcServer, GrpcSettings, HostError, PeerService, RealDisk};
use fusefs_types::{
    Clock, ClusterId, FsError, Rng,
    cluster::{MasterCall, MasterReply, NodeRecord},
    limits,
    problems::Problems,
};
use fusefs_wire::{Networking, ServerPort};
use futures::future::BoxFuture;
use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tonic::service::interceptor::InterceptedService;

/// How long connections may finish their requests at shutdown.
const DRAIN: Duration = Duration::from_secs(3);
/// How long the partitions that this node leads may take to find other leaders at shutdown.
const LEADER_TRANSFER: Duration = Duration::from_secs(5);

/// Clock and entropy of the process.
#[derive(Clone)]
pub struct ServerComponents {
    /// Clock.
    pub clock: Arc<dyn Clock>,
    /// Entropy.
    pub rng: Arc<dyn Rng>,
}

/// The port's task, and what ends it.
type Serving = (JoinHandle<Result<(), tonic::transport::Error>>, watch::Sender<bool>);

/// A metanode with its port bound, not serving yet.
pub struct Server {
    settings: MetanodeSettings,
    components: ServerComponents,
    identity: Arc<Identity>,
    listener: TcpListener,
    addr: String,
    slot: NodeSlot,
    /// Raft without HTTP, once the host is open.
    peers: Arc<OnceLock<Box<dyn fusefs_listener::Peers>>>,
    networking: Networking,
    masters: fusefs_meta_client::MetaSettings,
    transport: Arc<dyn Transport>,
}

impl Server {
    /// Checks the settings, locks the data directory and binds the port.
    pub fn bind(
        settings: MetanodeSettings,
        components: ServerComponents,
    ) -> BoxFuture<'static, Result<Server, StartError>> {
        Box::pin(async move {
            let tokens = settings.tokens()?;
            if settings.masters.is_empty() {
                return Err(StartError::Settings("no master address is given: set --master HOST:PORT,...".into()));
            }
            if settings.zone.len() > limits::ZONE_BYTES_MAX || settings.zone.chars().any(char::is_control) {
                let max = limits::ZONE_BYTES_MAX;
                return Err(StartError::Settings(format!("--zone has at most {max} bytes, and no control characters")));
            }
            if settings.delegation_timeout_ms < limits::DELEGATION_TIMEOUT_MS_MIN {
                let least = limits::DELEGATION_TIMEOUT_MS_MIN;
                return Err(StartError::Settings(format!("delegation_timeout_ms must be at least {least}")));
            }
            let identity = Arc::new(Identity::open(&settings.data_dir, &*components.rng)?);
            let bind = |e| StartError::Bind(settings.listen.clone(), e);
            let listener = TcpListener::bind(&settings.listen).await.map_err(bind)?;
            let bound = listener.local_addr().map_err(bind)?;
            if tokens.is_empty() && !bound.ip().is_loopback() {
                return Err(token_needed(&settings.listen));
            }
            let networking = Networking::of_server(&ServerPort {
                bound,
                token_file: settings.cluster_token_file.as_deref(),
                tokens: &tokens,
                insecure: settings.insecure,
                data_dir: &settings.data_dir,
                is_new: fusefs_listener::is_unused(&settings.data_dir),
            })?;
            let addr = if settings.advertise.is_empty() { bound.to_string() } else { settings.advertise.clone() };
            let known = known::with_remembered(&settings.data_dir, &settings.masters);
            let mut masters = fusefs_meta_client::MetaSettings::showing(known, tokens.clone().into());
            masters.master_timeout = Duration::from_secs(5);
            let audit =
                Audit::start(&settings.data_dir).inspect_err(|error| tracing::error!(%error, "there is no audit log"));
            let audit = audit.ok().map(Arc::new);
            let metrics_token_file = settings.metrics_token_file.clone();
            let slot = NodeSlot { node: Arc::default(), peers: Arc::default(), tokens, metrics_token_file, audit };
            let transport: Arc<dyn Transport> = Arc::new(GrpcTransport::of_server(networking.clone()));
            let peers = Arc::default();
            Ok(Server { settings, components, identity, listener, addr, slot, peers, networking, masters, transport })
        })
    }

    /// The bound address.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The address that others dial.
    pub fn address(&self) -> &str {
        &self.addr
    }

    /// The node behind the port, once [`Server::run`] has opened it.
    pub fn node(&self) -> Arc<OnceLock<Arc<Metanode>>> {
        self.slot.node.clone()
    }

    fn master_client(&self) -> MasterClient {
        MasterClient::new(self.masters.clone(), self.transport.clone(), self.components.rng.clone())
    }

    fn record(&self) -> NodeRecord {
        node_record(&self.settings, self.identity.node, &self.addr)
    }

    /// Serves until `shutdown` resolves, then ends in order. A directory that knows its cluster waits for the masters
    /// for a moment only; a new one as long as it takes.
    pub async fn run(self, shutdown: impl Future<Output = ()> + Send + 'static) -> Result<(), StartError> {
        let (stop, stopped) = watch::channel(false);
        let signal = tokio::spawn(async move {
            shutdown.await;
            stop.send_replace(true);
        });
        let result = self.serve_boxed(stopped).await;
        signal.abort();
        result
    }

    /// The future is boxed so that it is compiled once, in this crate, and not in each one that awaits it.
    fn serve_boxed(self, stopped: watch::Receiver<bool>) -> BoxFuture<'static, Result<(), StartError>> {
        Box::pin(self.serve(stopped))
    }

    async fn serve(self, mut stopped: watch::Receiver<bool>) -> Result<(), StartError> {
        let (mut serving, end) = self.listen()?;
        let alone = self.follow_files(Problems::new(self.components.clock.clone()));
        let started = tokio::select! {
            biased;
            _ = stopped.wait_for(|s| *s) => None,
            started = self.start() => Some(started?),
        };
        drop(alone);
        let _following = started.as_ref().map(|node| self.follow_files(node.problems().clone()));
        let mut remembering = JoinSet::new();
        remembering.spawn(known::remember(self.settings.data_dir.clone(), self.transport.clone()));
        let result = match &started {
            None => Ok(()),
            Some(node) => tokio::select! {
                biased;
                () = transfer_leader(&mut stopped, node) => Ok(()),
                end = &mut serving => Err(StartError::Serve(format!("{end:?}"))),
                refused = node.clone().report(self.addr.clone()) => refused,
            },
        };
        if let Some(node) = started {
            node.shutdown().await;
        }
        end.send_replace(true);
        if tokio::time::timeout(DRAIN, &mut serving).await.is_err() {
            tracing::warn!("some connections have not ended after {DRAIN:?}; they are cut");
            serving.abort();
        }
        result
    }

    /// Takes note of changes of the token file, and of what is wrong with those beside it, until the result is dropped.
    fn follow_files(&self, problems: Problems) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(watch_networking(self.networking.clone(), problems.clone()));
        if let Some(file) = self.settings.cluster_token_file.clone() {
            tasks.spawn(follow_token_file(file, self.slot.tokens.clone(), problems));
        }
        tasks
    }

    /// Serves the port; until the node is open it replies only that it is starting.
    fn listen(&self) -> Result<Serving, StartError> {
        let (end, mut ended) = watch::channel(false);
        let router = tonic::service::Routes::new(rpc::service(self.slot.clone()))
            .into_axum_router()
            .merge(rpc::http(self.slot.clone()))
            .fallback(fusefs_listener::unknown_route);
        let incoming = fusefs_listener::connections(&self.listener, self.networking.clone());
        let incoming = incoming.map_err(|e| StartError::Serve(e.to_string()))?;
        let services = CallServices { peers: self.peers.clone(), operations: Some(Arc::new(self.slot.clone())) };
        let serving = Admission::new(self.slot.tokens.clone()).serve(incoming, router.into(), services, async move {
            let _ = ended.wait_for(|s| *s).await;
        });
        Ok((tokio::spawn(serving), end))
    }

    async fn start(&self) -> Result<Arc<Metanode>, StartError> {
        let cluster = self.join().await?;
        let node = self.open(cluster).await?;
        let _ = self.peers.set(Box::new(PeerService::new(cluster, node.host().clone())));
        let peers = GrpcServer::service(cluster, node.host().clone());
        let _ = self.slot.peers.set(InterceptedService::new(peers, PeerAuth(self.slot.tokens.clone())));
        // Meanwhile its groups elect their leaders.
        node.learn_fences().await;
        let _ = self.slot.node.set(node.clone());
        let token = self.slot.tokens.name();
        tracing::info!(addr = %self.addr, node = %self.identity.node, %cluster, token, "metanode serves");
        Ok(node)
    }

    /// The cluster this directory belongs to; a new directory asks the masters until they reply.
    async fn join(&self) -> Result<ClusterId, StartError> {
        let known = self.identity.cluster();
        if known.0 != 0 {
            return Ok(known);
        }
        let masters = self.master_client();
        loop {
            match masters.call(MasterCall::Register(self.record())).await {
                Ok(MasterReply::Registered(cluster)) => {
                    self.identity.claim(cluster)?;
                    return Ok(cluster);
                }
                Ok(_) => return Err(StartError::Refused("unexpected answer to Register".into())),
                Err(e) if e.error == FsError::Unauthenticated => return Err(StartError::Refused(e.message)),
                Err(e) => tracing::warn!(error = %e.error, message = %e.message, "waiting for the masters"),
            }
        }
    }

    fn raft_settings(&self, cluster: ClusterId) -> GrpcSettings {
        let (node, address, tokens) = (self.identity.node, self.addr.clone(), self.slot.tokens.clone());
        GrpcSettings { cluster, node, address, tokens, networking: self.networking.clone() }
    }

    async fn open(&self, cluster: ClusterId) -> Result<Arc<Metanode>, StartError> {
        let dir = &self.settings.data_dir;
        let host = |e| StartError::Host(dir.clone(), e);
        let disk = RealDisk::open(dir.join("raft")).map_err(|e| host(HostError::Io(e)))?;
        let masters = self.master_client();
        masters.identify(cluster, fusefs_types::VolumeId(0));
        let components = MetanodeComponents {
            raft: fusefs_raft_host::HostComponents {
                disk,
                net: GrpcNet::new(self.raft_settings(cluster)),
                clock: self.components.clock.clone(),
                rng: self.components.rng.clone(),
            },
            timers: fusefs_raft_host::Timers::default(),
            transport: self.transport.clone(),
            masters,
            blob_dir: Some(dir.join("blobs")),
            store: None,
            tokens: self.slot.tokens.clone(),
            transition: self.networking.transition().clone(),
        };
        let identity = NodeIdentity { cluster, node: self.identity.node };
        Metanode::open(self.settings.clone(), identity, components).await.map_err(host)
    }
}

/// Waits for the request to stop, and then until other nodes lead what this one led. Meanwhile the port serves, and
/// this node keeps reporting to the masters.
async fn transfer_leader(stopped: &mut watch::Receiver<bool>, node: &Metanode) {
    drop(stopped.wait_for(|s| *s).await);
    node.host().transfer_leaders(LEADER_TRANSFER).await;
}
