//! Kubernetes for `fusefs csi`: fuse pods of the controller, events of the node.

use super::partitions::Leaders;
use crate::{
    args::{CsiArgs, CsiPodArgs, PullPolicyArg, RuntimeArg, host_name},
    cluster::components,
};
use anyhow::{Context, Result};
use fusefs_csi_driver::{
    Cluster, Controller, Masters, Metrics,
    kube::{
        Attachments, Client, Collector, Election, FusePods, KubeEvents, KubeInstallation, KubePodFinder, KubePods,
        PodSettings, PodUser,
        cache::Pace,
        collect::{Rules, Tools},
        connect,
        election::{Standing, Terms},
        events::EventLimits,
        most_pods,
        reconcile::Rhythm,
        shortage::{ShortageRules, ShortageTools, ShortageWatch},
    },
    node::{
        attachments,
        engine::{Events, LogEvents},
    },
    runtime::pod::HostFinder,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

const NO_SERVER: &str = "finding the API server (in a pod, or KUBECONFIG)";

fn settings(a: &CsiPodArgs) -> Result<PodSettings> {
    let namespace = a.fuse_namespace.clone().context("--runtime pod needs --fuse-namespace")?;
    let image = a.fuse_image.clone().context("--runtime pod needs --fuse-image")?;
    let pull_policy = match a.fuse_image_pull_policy {
        PullPolicyArg::Always => "Always",
        PullPolicyArg::IfNotPresent => "IfNotPresent",
        PullPolicyArg::Never => "Never",
    };
    Ok(PodSettings {
        pull_policy: pull_policy.into(),
        pull_secrets: a.fuse_image_pull_secrets.clone(),
        priority_class: a.fuse_priority_class.clone(),
        memory: a.fuse_memory,
        memory_request: a.fuse_memory_request,
        disk_cache: a.fuse_disk_cache,
        cpu: a.fuse_cpu_request.clone(),
        grace_seconds: a.fuse_grace.into(),
        user_namespace: a.fuse_user_namespace,
        service_account: a.fuse_service_account.clone().unwrap_or_default(),
        generation: a.fuse_generation,
        env: a.fuse_env.clone(),
        user: a.fuse_user.unwrap_or(PodUser::Image),
        selinux_type: a.fuse_selinux_type.clone(),
        ..PodSettings::new(namespace, image)
    })
}

/// What takes part in the election of the one controller that acts.
enum Candidacy {
    /// It makes a pod for each publication, too.
    Pods(Arc<FusePods>),
    /// There are no fuse pods.
    Claims(Election),
}

/// What the controller has from Kubernetes.
pub struct Attending {
    candidacy: Candidacy,
    masters: Masters,
    pub client: Client,
    standing: Arc<Standing>,
}

impl Attending {
    /// Gives the controller its fuse pods, if there are any. Looks for volumes whose claims are gone, and for claims
    /// whose volumes lack replicas.
    pub fn join(&self, a: &CsiArgs, controller: Controller, metrics: &Metrics) -> Result<Controller> {
        let tools = Tools {
            masters: self.masters.clone(),
            client: self.client.clone(),
            partitions: Arc::new(Leaders::of(&a.cluster)?),
            standing: Some(self.standing.clone()),
            inflight: controller.inflight().clone(),
            clock: components().clock,
        };
        let grace = Duration::from_secs(3600 * a.pods.forgotten_after);
        let rules = Rules { remove: a.pods.remove_forgotten, grace, ..Rules::default() };
        metrics.add(Arc::new(Collector::start(tools, rules)));
        let tools = ShortageTools {
            masters: self.masters.clone(),
            client: self.client.clone(),
            standing: Some(self.standing.clone()),
            clock: components().clock,
        };
        let rules = ShortageRules { replicas: a.replicas, ..ShortageRules::default() };
        metrics.add(Arc::new(ShortageWatch::start(tools, rules)));
        let controller = controller.with_installation(Arc::new(KubeInstallation::new(self.client.clone())));
        let Candidacy::Pods(pods) = &self.candidacy else { return Ok(controller) };
        metrics.add(pods.clone());
        Ok(controller.with_pods(pods.clone()))
    }

    /// Lets another controller go on at once.
    pub async fn resign(&self) {
        match &self.candidacy {
            Candidacy::Pods(pods) => pods.resign().await,
            Candidacy::Claims(election) => election.resign().await,
        }
    }
}

/// With `--runtime pod` or `--lease-namespace`: connects to the API server, and takes part in the election.
pub async fn attend(a: &CsiArgs, masters: Arc<dyn Cluster>) -> Result<Option<Attending>> {
    let settings = (a.node.runtime == RuntimeArg::Pod).then(|| settings(&a.pods)).transpose()?;
    let Some(namespace) = settings.as_ref().map(|s| &s.namespace).or(a.pods.lease_namespace.as_ref()) else {
        return Ok(None);
    };
    let client = connect().await.context(NO_SERVER)?;
    // The name of the pod: a container that is started again need not wait for the end of its own lease.
    let me = host_name()?;
    let clock = components().clock;
    let election = Election::start(client.clone(), namespace, me.trim(), clock, Terms::default());
    let (standing, masters) = (election.standing(), Masters::new(masters));
    let Some(settings) = settings else {
        return Ok(Some(Attending { candidacy: Candidacy::Claims(election), masters, client, standing }));
    };
    let mut pods = KubePods::new(client.clone(), &settings.namespace);
    if let Some((namespace, name)) = &a.pods.node_plugins {
        pods = pods.with_plugins(client.clone(), namespace, name);
    }
    let pods = FusePods::start(masters.clone(), Arc::new(pods), settings, Rhythm::default(), Some(election));
    Ok(Some(Attending { candidacy: Candidacy::Pods(Arc::new(pods)), masters, client, standing }))
}

/// What the node plugin has from Kubernetes.
pub struct Orchestrator {
    /// Where events go: in a pod to the API server and the log, elsewhere to the log.
    pub events: Arc<dyn Events>,
    /// With `--runtime pod`: finds the fuse pods.
    pub finder: Option<Arc<dyn HostFinder>>,
    /// Knows which volumes are attached when the masters do not respond.
    pub attachments: Option<Arc<dyn attachments::Attachments>>,
    /// Memory in bytes that a fuse pod requests.
    pub fuse_memory_request: u64,
    /// With `--runtime pod`: most pods of this node, as soon as the API server says so.
    pub most_pods: Option<watch::Receiver<Option<u64>>>,
}

/// Connects to Kubernetes, as far as this node needs it.
pub async fn of_node(a: &CsiArgs, metrics: &Metrics) -> Result<Orchestrator> {
    let (pods, fuse_memory_request) = (a.node.runtime == RuntimeArg::Pod, a.pods.fuse_memory_request);
    if !pods && std::env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        let events = Arc::new(LogEvents);
        return Ok(Orchestrator { events, finder: None, attachments: None, fuse_memory_request, most_pods: None });
    }
    let client = connect().await.context(NO_SERVER)?;
    let name = a.node.name()?;
    let events = KubeEvents::start(client.clone(), name.as_str(), components().clock, EventLimits::default());
    let attachments: Arc<dyn attachments::Attachments> = Arc::new(Attachments::new(client.clone()));
    let (events, attachments) = (Arc::new(events), Some(attachments));
    metrics.add(events.clone());
    let mut orchestrator = Orchestrator { events, finder: None, attachments, fuse_memory_request, most_pods: None };
    if pods {
        orchestrator.most_pods = Some(most_pods(client.clone(), name.as_str()));
        let namespace = a.pods.fuse_namespace.as_deref().context("--runtime pod needs --fuse-namespace")?;
        let pods = KubePods::new(client, namespace).of_node(name.as_str());
        orchestrator.finder = Some(Arc::new(KubePodFinder::start(Arc::new(pods), name.as_str(), Pace::default())));
    }
    Ok(orchestrator)
}
