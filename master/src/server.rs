//! A master as a process: token, data directory, one port, and an orderly end.

mod removed;
mod vitals;

use crate::{
    Core, GrpcOutside, MasterSettings, SettingsError, http,
    replication::{
        log::Log,
        raft::{MASTERS, MasterIdentity, RaftLog, master_node},
    },
    rpc::MasterRpc,
    server::vitals::watch_vitals,
    settings::token_needed,
};
use fusefs_listener::{Admission, CallServices, admit_peer, follow_token_file, watch_networking};
use fusefs_raft_host::{
    Disk, GrpcNet, GrpcServer, GrpcSettings, HostError, JoinMode, PeerService, RealDisk, Superblock, Timers,
};
use fusefs_types::{Clock, NodeId, Rng, auth::ClusterTokens};
use fusefs_wire::{Networking, ServerPort};
use futures::future::BoxFuture;
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::{net::TcpListener, sync::watch, task::JoinSet};
use tonic::{Request, Status, service::interceptor::InterceptedService};

/// How long connections may finish their requests at shutdown.
const DRAIN: Duration = Duration::from_secs(1);

/// Clock and entropy of the process.
#[derive(Clone)]
pub struct ServerComponents {
    /// Clock.
    pub clock: Arc<dyn Clock>,
    /// Entropy.
    pub rng: Arc<dyn Rng>,
}

/// Why a master does not start or ends. The text names the next step.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Contradictory settings or an unusable token file.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The files for TLS.
    #[error(transparent)]
    Networking(#[from] fusefs_wire::TlsFault),
    /// The port.
    #[error("cannot bind {0}: {1}; choose another --listen address or stop what uses it")]
    Bind(String, std::io::Error),
    /// Data directory, log or checkpoints.
    #[error("data dir {0}: {1}")]
    Host(PathBuf, HostError),
    /// The port failed while serving.
    #[error("serving failed: {0}")]
    Serve(String),
    /// It is no master any more.
    #[error("{0}")]
    Removed(String),
}

/// A master with its port bound and its log open, not serving yet.
pub struct Server {
    settings: MasterSettings,
    listener: TcpListener,
    tokens: ClusterTokens,
    networking: Networking,
    log: Arc<RaftLog>,
    core: Arc<Core>,
}

impl Server {
    /// Checks the settings, binds the port and opens the data directory. Call it inside a tokio runtime.
    pub async fn bind(settings: MasterSettings, components: ServerComponents) -> Result<Server, StartError> {
        settings.tokens()?;
        let bind = |e| StartError::Bind(settings.listen.clone(), e);
        let listener = TcpListener::bind(&settings.listen).await.map_err(bind)?;
        Server::bind_on(listener, settings, components).await
    }

    /// The same on a listener that is bound already. With an empty `advertise`, the bound address is the one that
    /// others dial.
    pub fn bind_on(
        listener: TcpListener,
        mut settings: MasterSettings,
        components: ServerComponents,
    ) -> BoxFuture<'static, Result<Server, StartError>> {
        Box::pin(async move {
            let tokens = settings.tokens()?;
            let bound = listener.local_addr().map_err(|e| StartError::Bind(settings.listen.clone(), e))?;
            if tokens.is_empty() && !bound.ip().is_loopback() {
                return Err(token_needed(&bound.to_string()).into());
            }
            if settings.advertise.is_empty() && settings.listen.ends_with(":0") {
                settings.advertise = bound.to_string();
            }
            let dir = settings.data_dir.clone();
            let host = |e| StartError::Host(dir.clone(), e);
            fusefs_listener::make_private(&dir, &["raft"]).map_err(|e| host(HostError::Io(e)))?;
            let networking = Networking::of_server(&ServerPort {
                bound,
                token_file: settings.cluster_token_file.as_deref(),
                tokens: &tokens,
                insecure: settings.insecure,
                data_dir: &dir,
                is_new: fusefs_listener::is_unused(&dir),
            })?;
            let disk = RealDisk::open(dir.join("raft")).map_err(|e| host(HostError::Io(e)))?;
            let own = identify(&settings, &*disk, &*components.rng)?;
            let peers = if settings.peers.is_empty() { vec![own.addr.clone()] } else { settings.peers.clone() };
            let net = GrpcNet::new(GrpcSettings {
                cluster: MASTERS,
                node: own.node,
                address: own.addr.clone(),
                tokens: tokens.clone(),
                networking: networking.clone(),
            });
            let raft = fusefs_raft_host::HostComponents {
                disk,
                net,
                clock: components.clock.clone(),
                rng: components.rng.clone(),
            };
            let orders = settings.orders();
            let log = RaftLog::start(peers, own, Timers::default(), raft, orders).await.map_err(host)?;
            let core = Core::new(
                settings.clone(),
                tokens.clone(),
                log.clone(),
                Arc::new(GrpcOutside::over(networking.clone())),
                components.clock,
                components.rng,
            );
            core.transition.get_or_init(|| networking.transition().clone());
            Ok(Server { settings, listener, tokens, networking, log, core })
        })
    }

    /// The bound address.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// How far it has got from plain text.
    pub fn transition(&self) -> fusefs_wire::Transition {
        self.networking.transition().clone()
    }

    /// The core, to call it without a network.
    pub fn core(&self) -> Arc<Core> {
        self.core.clone()
    }

    /// Serves until `shutdown` resolves, then ends in order.
    pub async fn run(self, shutdown: impl Future<Output = ()> + Send + 'static) -> Result<(), StartError> {
        self.run_boxed(Box::pin(shutdown)).await
    }

    /// The future is boxed so that it is compiled once, in this crate, and not in each one that awaits it.
    fn run_boxed(self, shutdown: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), StartError>> {
        Box::pin(self.serve(shutdown))
    }

    async fn serve(self, shutdown: BoxFuture<'static, ()>) -> Result<(), StartError> {
        let host = self.log.host().clone();
        let services = CallServices::default();
        let _ = services.peers.set(Box::new(PeerService::new(MASTERS, host.clone())));
        let peers = InterceptedService::new(GrpcServer::service(MASTERS, host), peer_auth(self.tokens.clone()));
        let router = tonic::service::Routes::new(MasterRpc(self.core.clone()).server())
            .add_service(peers)
            .into_axum_router()
            .merge(http::router(self.core.clone()))
            .fallback(fusefs_listener::unknown_route);
        let addr = self.settings.address().to_owned();
        let token = self.tokens.name();
        tracing::info!(%addr, masters = self.log.masters().len(), token, "master serves");
        let incoming = fusefs_listener::connections(&self.listener, self.networking.clone());
        let incoming = incoming.map_err(|e| StartError::Serve(e.to_string()))?;
        drop(self.listener);
        let (stop, mut stopped) = watch::channel(false);
        let serving = Admission::new(self.tokens.clone()).serve(incoming, router.into(), services, async move {
            let _ = stopped.wait_for(|s| *s).await;
        });
        if let Err(error) = self.core.keep_audit() {
            tracing::error!(%error, "there is no audit log");
        }
        let mut serving = tokio::spawn(serving);
        let background = tokio::spawn(self.core.clone().reconcile());
        let (mut following, problems) = (JoinSet::new(), self.core.problems().clone());
        following.spawn(watch_vitals(self.core.clone(), self.log.host().clone()));
        following.spawn(watch_networking(self.networking, problems.clone()));
        if let Some(file) = self.settings.cluster_token_file.clone() {
            following.spawn(follow_token_file(file, self.tokens, problems));
        }
        let result = tokio::select! {
            biased;
            () = shutdown => Ok(()),
            end = &mut serving => Err(StartError::Serve(format!("{end:?}"))),
            why = self.core.removed() => Err(StartError::Removed(why)),
        };
        background.abort();
        drop(following);
        // Watches end and waiting calls are refused, so that connections can finish.
        self.log.shutdown().await;
        self.core.announce();
        stop.send_replace(true);
        if result.is_ok() && tokio::time::timeout(DRAIN, &mut serving).await.is_err() {
            tracing::warn!("some connections have not ended after {DRAIN:?}; they are cut");
            serving.abort();
        }
        result
    }
}

/// Who this master is. Its disk knows that. A new one has the number of its place in `--peers`, or one of its own if it
/// joins the others.
fn identify(settings: &MasterSettings, disk: &dyn Disk, rng: &dyn Rng) -> Result<MasterIdentity, SettingsError> {
    // The raft host reports a damaged one.
    let known = Superblock::read(disk).ok().flatten();
    let node = match known {
        Some(found) => found.node,
        None if settings.orders().ask() == JoinMode::Join => NodeId(rng.next_u128()),
        None => master_node(settings.masters()?.1),
    };
    Ok(MasterIdentity { node, addr: settings.dialled()?.to_owned() })
}

/// Lets only holders of the cluster token talk raft.
fn peer_auth(tokens: ClusterTokens) -> impl FnMut(Request<()>) -> Result<Request<()>, Status> + Clone {
    move |request: Request<()>| admit_peer(&tokens, &request).map(|()| request)
}
