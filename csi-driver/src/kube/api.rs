//! Calls to the API server. Each ends within seconds; a call without a response may have been executed.

use super::names;
use async_trait::async_trait;
use futures::{Stream, StreamExt, stream::BoxStream};
use k8s_openapi::{
    api::{
        apps::v1::DaemonSet,
        core::v1::{Node, Pod},
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::{
    Api, Client, Config,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions, WatchEvent, WatchParams},
};
use serde_json::json;
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// How long a connection may take.
const CONNECT: Duration = Duration::from_secs(1);
/// How long a request for a Node may take.
const NODE_CALL: Duration = Duration::from_secs(2);
/// Pauses between such requests while there is no response.
const NODE_RETRY_FIRST: Duration = Duration::from_millis(250);
const NODE_RETRY_MOST: Duration = Duration::from_secs(15);
/// Objects in one page of a list.
const PAGE: u32 = 500;
/// Most pages of a list.
const PAGES_MAX: usize = 200;
/// Seconds after which the server ends a watch. So the driver notices a watch over a dead connection.
pub(super) const WATCH_SECONDS: u32 = 30;
/// How much longer than [`WATCH_SECONDS`] the driver trusts a silent watch.
const WATCH_SLACK: Duration = Duration::from_secs(5);

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// No such object.
    #[error("not found: {0}")]
    NotFound(String),
    /// The name is taken.
    #[error("exists already: {0}")]
    Exists(String),
    /// The object is another one, or changed meanwhile.
    #[error("conflict: {0}")]
    Conflict(String),
    /// The server does not remember that far back: list again.
    #[error("too old: {0}")]
    Gone(String),
    /// The server refuses the call. Repeating it does not help until its roles, quotas or policies change.
    #[error("refused: {0}")]
    Refused(String),
    /// No response, or none that says what happened.
    #[error("the API server does not answer: {0}")]
    Unavailable(String),
}

impl From<kube::core::Status> for ApiError {
    fn from(s: kube::core::Status) -> ApiError {
        let said = if s.message.is_empty() { s.reason.clone() } else { s.message.clone() };
        match s.code {
            _ if s.is_already_exists() => ApiError::Exists(said),
            404 => ApiError::NotFound(said),
            409 => ApiError::Conflict(said),
            410 => ApiError::Gone(said),
            400..=499 if s.code != 408 && s.code != 429 => ApiError::Refused(said),
            _ => ApiError::Unavailable(said),
        }
    }
}

impl From<kube::Error> for ApiError {
    fn from(e: kube::Error) -> ApiError {
        match e {
            kube::Error::Api(status) => (*status).into(),
            kube::Error::InferConfig(e) => ApiError::Refused(e.to_string()),
            other => ApiError::Unavailable(other.to_string()),
        }
    }
}

/// Result of a call.
pub type ApiResult<T> = Result<T, ApiError>;

/// Pods as of one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodList {
    /// Pods.
    pub pods: Vec<Pod>,
    /// Version of that moment, from which a watch can begin.
    pub version: String,
}

/// What a watch says.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// A pod is new or different.
    Set(Box<Pod>),
    /// A pod is gone. This was its last state.
    Deleted(Box<Pod>),
    /// No pod has changed up to this version.
    Bookmark(String),
}

/// Fuse pods.
#[async_trait]
pub trait Pods: Send + Sync + 'static {
    /// All pods, as of one moment.
    async fn list(&self) -> ApiResult<PodList>;
    /// Changes since a version.
    async fn watch(&self, version: &str) -> ApiResult<BoxStream<'static, ApiResult<Change>>>;
    /// One pod; None = there is none.
    async fn get(&self, name: &str) -> ApiResult<Option<Pod>>;
    /// Creates.
    async fn create(&self, pod: &Pod) -> ApiResult<Pod>;
    /// Deletes the pod with this uid. A pod that is gone counts as deleted. It gets `grace` seconds to end, its own
    /// when None; with 0 the server forgets it without asking its node.
    async fn delete(&self, name: &str, uid: &str, grace: Option<u32>) -> ApiResult<()>;
    /// Changes the pod with this uid in place.
    async fn update(&self, name: &str, uid: &str, update: &Update) -> ApiResult<()>;
    /// Uid of a Node object; None = there is none.
    async fn node(&self, name: &str) -> ApiResult<Option<String>>;
    /// Whether the node plugins of all nodes have their newest version and run; true when that cannot be known.
    async fn plugins_are_new(&self) -> ApiResult<bool> {
        Ok(true)
    }
}

/// Another image for a pod that exists.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Update {
    /// Version of the pod that this was decided for. The server refuses the change if the pod has another one.
    pub version: String,
    /// The image.
    pub image: String,
    /// Generation of the controller that changes it.
    pub generation: u64,
    /// Restarts of its container before the change.
    pub restarts: i32,
    /// The pod's controller (in its owner references), when it has none yet.
    pub owner: Option<OwnerReference>,
}

/// Connects as in a pod, or as KUBECONFIG says.
pub async fn connect() -> ApiResult<Client> {
    let config = Config::infer().await.map_err(|e| ApiError::Refused(e.to_string()))?;
    connect_with(config)
}

/// Connects. Nothing is sent yet.
pub fn connect_with(mut config: Config) -> ApiResult<Client> {
    config.connect_timeout = Some(CONNECT);
    // The callers of [`Pods`] deal with lost responses themselves.
    config.default_retry = false;
    Ok(Client::try_from(config)?)
}

/// Ends a call that takes too long. Its connection is closed.
pub async fn within<T, E: Into<ApiError>>(limit: Duration, call: impl Future<Output = Result<T, E>>) -> ApiResult<T> {
    match tokio::time::timeout(limit, call).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(ApiError::Unavailable(format!("no answer within {} ms", limit.as_millis()))),
    }
}

/// Most pods of a node, as kubelet says; None until that is known. After a reboot the way to the API server may open
/// later than the node plugin starts, and mounts must not wait for it.
pub fn most_pods(client: Client, node: &str) -> watch::Receiver<Option<u64>> {
    let (told, most) = watch::channel(None);
    let (nodes, node): (Api<Node>, String) = (Api::all(client), node.to_owned());
    tokio::spawn(async move {
        let mut retry = NODE_RETRY_FIRST;
        loop {
            match within(NODE_CALL, nodes.get_opt(&node)).await {
                Ok(found) => {
                    if let Some(pods) = found.and_then(pods_of) {
                        told.send_replace(Some(pods));
                        return;
                    }
                }
                Err(error) => tracing::warn!(%error, "not known yet how many pods this node runs"),
            }
            sleep_until(Instant::now() + retry).await;
            retry = (retry * 2).min(NODE_RETRY_MOST);
        }
    });
    most
}

fn pods_of(node: Node) -> Option<u64> {
    let allocatable = node.status?.allocatable?;
    allocatable.get("pods")?.0.parse().ok()
}

/// [`Pods`] of a real API server.
#[derive(Clone)]
pub struct KubePods {
    api: Api<Pod>,
    nodes: Api<Node>,
    /// DaemonSet of the node plugins, and its name.
    plugins: Option<(Api<DaemonSet>, String)>,
    node: Option<String>,
    limit: Duration,
}

impl KubePods {
    /// Fuse pods of a namespace.
    pub fn new(client: Client, namespace: &str) -> KubePods {
        let nodes = Api::all(client.clone());
        let api = Api::namespaced(client, namespace);
        KubePods { api, nodes, plugins: None, node: None, limit: Duration::from_secs(5) }
    }

    /// Knows the DaemonSet of the node plugins, too.
    pub fn with_plugins(self, client: Client, namespace: &str, name: &str) -> KubePods {
        KubePods { plugins: Some((Api::namespaced(client, namespace), name.to_owned())), ..self }
    }

    /// Lists and watches only the pods of one node.
    pub fn of_node(self, node: &str) -> KubePods {
        KubePods { node: Some(node.to_owned()), ..self }
    }

    /// How long a call may take; a list may take three times as long.
    pub fn patience(self, limit: Duration) -> KubePods {
        KubePods { limit, ..self }
    }

    fn fields(&self) -> Option<String> {
        self.node.as_ref().map(|n| format!("spec.nodeName={n}"))
    }
}

#[async_trait]
impl Pods for KubePods {
    async fn list(&self) -> ApiResult<PodList> {
        let all = list_all(&self.api, Some(names::selector()), self.fields());
        let (pods, version) = within(self.limit * 3, all).await?;
        Ok(PodList { pods, version })
    }

    async fn watch(&self, version: &str) -> ApiResult<BoxStream<'static, ApiResult<Change>>> {
        let params = WatchParams {
            label_selector: Some(names::selector()),
            field_selector: self.fields(),
            timeout: Some(WATCH_SECONDS),
            bookmarks: true,
            ..WatchParams::default()
        };
        let events = within(self.limit, self.api.watch(&params, version)).await?;
        Ok(believed(events.map(change)).boxed())
    }

    async fn get(&self, name: &str) -> ApiResult<Option<Pod>> {
        within(self.limit, self.api.get_opt(name)).await
    }

    async fn create(&self, pod: &Pod) -> ApiResult<Pod> {
        within(self.limit, self.api.create(&PostParams::default(), pod)).await
    }

    async fn delete(&self, name: &str, uid: &str, grace: Option<u32>) -> ApiResult<()> {
        let params = DeleteParams {
            grace_period_seconds: grace,
            preconditions: Some(Preconditions { uid: Some(uid.to_owned()), resource_version: None }),
            ..DeleteParams::default()
        };
        match within(self.limit, self.api.delete(name, &params)).await {
            Ok(_) | Err(ApiError::NotFound(_)) => Ok(()),
            Err(e) => Err(e),
        }
    }

    async fn update(&self, name: &str, uid: &str, update: &Update) -> ApiResult<()> {
        let Update { version, image, generation, restarts, owner } = update;
        let annotations = json!({ names::RESTARTS: restarts.to_string(), names::GENERATION: generation.to_string() });
        let mut patch = json!({
            "metadata": { "uid": uid, "resourceVersion": version, "annotations": annotations },
            "spec": { "containers": [{ "name": super::pod::CONTAINER, "image": image }] },
        });
        if let Some(owner) = owner {
            patch["metadata"]["ownerReferences"] = json!([owner]);
        }
        let (params, patch) = (PatchParams::default(), Patch::Strategic(patch));
        within(self.limit, self.api.patch(name, &params, &patch)).await.map(|_| ())
    }

    async fn node(&self, name: &str) -> ApiResult<Option<String>> {
        let node = within(self.limit, self.nodes.get_metadata_opt(name)).await?;
        Ok(node.and_then(|n| n.metadata.uid))
    }

    async fn plugins_are_new(&self) -> ApiResult<bool> {
        let Some((sets, name)) = &self.plugins else { return Ok(true) };
        match within(self.limit, sets.get_opt(name)).await {
            Ok(set) => Ok(set.is_none_or(|set| rolled_out(&set))),
            Err(error) => Err(error),
        }
    }
}

/// Whether each node has a pod of the newest version that runs.
fn rolled_out(set: &DaemonSet) -> bool {
    let Some(status) = &set.status else { return false };
    let nodes = status.desired_number_scheduled;
    let all = |pods: Option<i32>| pods.unwrap_or(0) >= nodes;
    status.observed_generation >= set.metadata.generation
        && all(status.updated_number_scheduled)
        && all(status.number_available)
}

/// Lists all objects, page by page, and returns the version of the list, too.
pub async fn list_all<K>(
    api: &Api<K>,
    labels: Option<String>,
    fields: Option<String>,
) -> Result<(Vec<K>, String), kube::Error>
where
    K: Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    list_parts(api, labels, fields, Some).await
}

/// The same for a kind with many objects: only what `part` returns of each stays in memory.
pub async fn list_parts<K, T>(
    api: &Api<K>,
    labels: Option<String>,
    fields: Option<String>,
    part: impl Fn(K) -> Option<T>,
) -> Result<(Vec<T>, String), kube::Error>
where
    K: Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let mut params = ListParams { label_selector: labels, field_selector: fields, ..ListParams::default() }.limit(PAGE);
    let mut all = vec![];
    for _ in 0..PAGES_MAX {
        let page = api.list(&params).await?;
        all.extend(page.items.into_iter().filter_map(&part));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params.continue_token = Some(token),
            None => return Ok((all, page.metadata.resource_version.unwrap_or_default())),
        }
    }
    let status = kube::core::Status::failure("the list has too many pages", "TooManyPages").with_code(500);
    Err(kube::Error::Api(status.boxed()))
}

fn change(event: Result<WatchEvent<Pod>, kube::Error>) -> ApiResult<Change> {
    Ok(match event? {
        WatchEvent::Added(pod) | WatchEvent::Modified(pod) => Change::Set(Box::new(pod)),
        WatchEvent::Deleted(pod) => Change::Deleted(Box::new(pod)),
        WatchEvent::Bookmark(at) => Change::Bookmark(at.metadata.resource_version),
        WatchEvent::Error(status) => return Err((*status).into()),
    })
}

/// Ends a watch that is silent for longer than the server lets it be.
pub(super) fn believed<T>(events: impl Stream<Item = T> + Send + 'static) -> impl Stream<Item = T> + Send {
    let limit = Duration::from_secs(u64::from(WATCH_SECONDS)) + WATCH_SLACK;
    let events = Box::pin(events);
    futures::stream::unfold(events, move |mut events| async move {
        let next = tokio::time::timeout(limit, events.next()).await;
        next.ok().flatten().map(|item| (item, events))
    })
}
