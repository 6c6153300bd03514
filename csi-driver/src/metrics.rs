//! What the driver counts, in the Prometheus text format: calls here, and what each [`Source`] adds. It has a port of
//! its own and asks for no token. It reveals names of volumes, and nothing of their contents.

mod port;

use axum::{
    Router,
    extract::Request,
    middleware::{Next, from_fn},
    response::Response,
    routing::get,
};
use fusefs_types::metrics::Metric;
use fusefs_wire::Networking;
use parking_lot::Mutex;
use port::MetricsPort;
use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};
use tokio::{net::TcpListener, time::Instant};
use tonic::{Code, Status, service::Routes};

/// How many calls run.
const CALLS_RUNNING: Metric = Metric::gauge("fusefs_csi_calls_running", &["call"], "CSI calls that run now");
/// How calls ended.
const CALLS: Metric =
    Metric::counter("fusefs_csi_calls_total", &["call", "code"], "CSI calls that have ended, by their answer");
/// How long calls took.
const CALL_SECONDS: Metric = Metric::histogram("fusefs_csi_call_seconds", &["call"], "How long CSI calls took");
/// Of runtimes with fuse pods.
pub const MOUNT_SERVING: Metric = Metric::gauge(
    "fusefs_mount_serving",
    &["volume"],
    "Node plugin: 1 while a client serves the mount of a volume, 0 while its applications wait",
);
/// What was repaired, or could not be.
pub const MOUNT_EVENTS: Metric = Metric::counter(
    "fusefs_mount_events_total",
    &["reason"],
    "Node plugin: events about its mounts and its node, by reason",
);
/// Pods by their state.
pub const FUSE_PODS: Metric = Metric::gauge(
    "fusefs_fuse_pods",
    &["state"],
    "Controller: fuse pods that are wanted, of these the ready, broken and outdated ones, and needless ones",
);
/// Exactly one controller has 1.
pub const FUSE_PODS_LEADER: Metric =
    Metric::gauge("fusefs_fuse_pods_leader", &[], "Controller: 1 while it makes and changes fuse pods");
/// Only the controller that changes fuse pods knows them.
pub const FORGOTTEN_VOLUMES: Metric =
    Metric::gauge("fusefs_forgotten_volumes", &[], "Controller: volumes whose claims are gone");
/// The same.
pub const SHORT_VOLUMES: Metric = Metric::gauge(
    "fusefs_volumes_short_of_replicas",
    &[],
    "Controller: volumes with fewer working replicas than their StorageClass promises",
);
/// All metrics of the driver.
pub const METRICS: &[Metric] = &[
    CALLS_RUNNING,
    CALLS,
    CALL_SECONDS,
    MOUNT_SERVING,
    MOUNT_EVENTS,
    FUSE_PODS,
    FUSE_PODS_LEADER,
    FORGOTTEN_VOLUMES,
    SHORT_VOLUMES,
];

/// Upper ends of the histogram's buckets, as Prometheus writes them.
const BUCKETS: [(&str, Duration); 5] = [
    ("0.01", Duration::from_millis(10)),
    ("0.1", Duration::from_millis(100)),
    ("1", Duration::from_secs(1)),
    ("10", Duration::from_secs(10)),
    ("100", Duration::from_secs(100)),
];
/// Longest name of a call.
const NAME_BYTES_MAX: usize = 64;
/// Most names of calls; the interface has fewer.
const NAMES_MAX: usize = 128;
/// Every call without a name of its own.
const OTHER: &str = "other";

/// Something that is counted elsewhere.
pub trait Source: Send + Sync + 'static {
    /// Appends lines. Must not wait.
    fn metrics(&self, out: &mut String);
}

/// The calls of one name.
#[derive(Clone, Debug, Default)]
struct Calls {
    running: u64,
    /// How often each code was returned.
    codes: BTreeMap<i32, u64>,
    buckets: [u64; BUCKETS.len()],
    sum: Duration,
}

/// See the module.
#[derive(Default)]
pub struct Metrics {
    calls: Mutex<BTreeMap<String, Calls>>,
    sources: Mutex<Vec<Arc<dyn Source>>>,
}

/// A call that runs. If it is dropped before it has a code, its caller has hung up.
struct Running {
    metrics: Arc<Metrics>,
    name: String,
    begin: Instant,
    code: Code,
}

impl Drop for Running {
    fn drop(&mut self) {
        let (mut calls, took) = (self.metrics.calls.lock(), self.begin.elapsed());
        let Some(of_name) = calls.get_mut(&self.name) else { return };
        of_name.running = of_name.running.saturating_sub(1);
        *of_name.codes.entry(self.code.into()).or_default() += 1;
        of_name.sum = of_name.sum.saturating_add(took);
        let wide_enough = BUCKETS.iter().zip(&mut of_name.buckets).filter(|((_, end), _)| took <= *end);
        wide_enough.for_each(|(_, count)| *count += 1);
    }
}

impl Metrics {
    /// Shows what `source` counts, too.
    pub fn add(&self, source: Arc<dyn Source>) {
        self.sources.lock().push(source);
    }

    /// The same routes, with every call counted.
    pub(crate) fn counting(self: Arc<Metrics>, routes: Routes) -> Routes {
        let observed = move |request: Request, next: Next| self.clone().observe(request, next);
        Routes::from(routes.into_axum_router().layer(from_fn(observed)))
    }

    async fn observe(self: Arc<Metrics>, request: Request, next: Next) -> Response {
        let mut running = self.begin(request.uri().path());
        let response = next.run(request).await;
        // Errors have their code in the header; a successful response has it behind the body.
        running.code = Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code());
        response
    }

    fn begin(self: Arc<Metrics>, path: &str) -> Running {
        let mut name = call_name(path);
        {
            let mut calls = self.calls.lock();
            if !calls.contains_key(name) && calls.len() >= NAMES_MAX {
                name = OTHER;
            }
            calls.entry(name.to_owned()).or_default().running += 1;
        }
        Running { name: name.to_owned(), begin: Instant::now(), code: Code::Cancelled, metrics: self }
    }

    /// Everything that is counted.
    pub fn text(&self) -> String {
        let mut out = String::new();
        let calls = self.calls.lock().clone();
        let mut family = |metric: Metric, lines: &dyn Fn(&mut String, &str, &Calls)| {
            metric.begin(&mut out);
            calls.iter().for_each(|(call, counted)| lines(&mut out, call, counted));
        };
        family(CALLS_RUNNING, &|out, call, c| CALLS_RUNNING.line(out, &[call], c.running));
        family(CALLS, &|out, call, c| {
            for (code, count) in &c.codes {
                CALLS.line(out, &[call, &format!("{:?}", Code::from(*code))], count);
            }
        });
        family(CALL_SECONDS, &histogram);
        let sources = self.sources.lock().clone();
        sources.iter().for_each(|source| source.metrics(&mut out));
        out
    }

    /// Shows the text at `/metrics` of a port, until the future is dropped. `networking`: whether the port speaks TLS.
    pub async fn serve(self: Arc<Metrics>, port: u16, networking: Networking) -> io::Result<()> {
        let both = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await;
        let listener = match both {
            Ok(listener) => listener,
            // A machine without IPv6.
            Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?,
        };
        self.serve_on(MetricsPort::new(listener, networking)?).await
    }

    async fn serve_on(self: Arc<Metrics>, port: MetricsPort) -> io::Result<()> {
        let text = move || {
            let metrics = self.clone();
            async move { metrics.text() }
        };
        axum::serve(port, Router::new().route("/metrics", get(text))).await
    }
}

fn histogram(out: &mut String, call: &str, c: &Calls) {
    let buckets = BUCKETS.iter().zip(c.buckets).map(|((end, _), count)| (*end, count));
    CALL_SECONDS.distribution(out, &[call], buckets, c.codes.values().sum(), c.sum.as_secs_f64());
}

/// The call in a path such as `/csi.v1.Node/NodeStageVolume`.
fn call_name(path: &str) -> &str {
    let name = path.strip_prefix("/csi.v1.").and_then(|rest| rest.split_once('/')).map_or(OTHER, |(_, name)| name);
    let plain = !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.bytes().all(|b| b.is_ascii_alphanumeric());
    if plain { name } else { OTHER }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixed;

    impl Source for Fixed {
        fn metrics(&self, out: &mut String) {
            out.push_str("fusefs_fixed 1\n");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_are_counted_by_name_code_and_time() {
        let metrics = Arc::new(Metrics::default());
        metrics.add(Arc::new(Fixed));
        let mut staged = metrics.clone().begin("/csi.v1.Node/NodeStageVolume");
        assert!(metrics.text().contains("fusefs_csi_calls_running{call=\"NodeStageVolume\"} 1\n"));
        tokio::time::advance(Duration::from_millis(500)).await;
        staged.code = Code::Ok;
        drop(staged);
        drop(metrics.clone().begin("/csi.v1.Node/NodeStageVolume")); // its caller hung up
        let text = metrics.text();
        for line in [
            "fusefs_csi_calls_running{call=\"NodeStageVolume\"} 0",
            "fusefs_csi_calls_total{call=\"NodeStageVolume\",code=\"Ok\"} 1",
            "fusefs_csi_calls_total{call=\"NodeStageVolume\",code=\"Cancelled\"} 1",
            "fusefs_csi_call_seconds_bucket{call=\"NodeStageVolume\",le=\"0.1\"} 1",
            "fusefs_csi_call_seconds_bucket{call=\"NodeStageVolume\",le=\"1\"} 2",
            "fusefs_csi_call_seconds_bucket{call=\"NodeStageVolume\",le=\"+Inf\"} 2",
            "fusefs_csi_call_seconds_sum{call=\"NodeStageVolume\"} 0.5",
            "fusefs_csi_call_seconds_count{call=\"NodeStageVolume\"} 2",
            "fusefs_fixed 1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }

    #[tokio::test]
    async fn the_port_speaks_both_tls_and_plain_text() {
        let metrics = Arc::new(Metrics::default());
        metrics.add(Arc::new(Fixed));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let serving =
            tokio::spawn(metrics.serve_on(MetricsPort::new(listener, Networking::self_made().unwrap()).unwrap()));
        for scheme in ["http", "https"] {
            let mut curl = tokio::process::Command::new("curl");
            curl.args(["-sk", &format!("{scheme}://{addr}/metrics")]).env("no_proxy", "*");
            let reply = curl.output().await.unwrap().stdout;
            assert!(String::from_utf8_lossy(&reply).contains("fusefs_fixed 1"), "{scheme}");
        }
        serving.abort();
    }

    #[test]
    fn paths_from_outside_make_neither_lines_nor_endless_names() {
        assert_eq!(call_name("/csi.v1.Controller/CreateVolume"), "CreateVolume");
        for bad in ["/", "/csi.v1.Node/", "/csi.v1.Node/a\"}", "/other.Service/Call", "/csi.v1.Node/a/b"] {
            assert_eq!(call_name(bad), OTHER, "{bad}");
        }
        let metrics = Arc::new(Metrics::default());
        (0..1000).for_each(|n| drop(metrics.clone().begin(&format!("/csi.v1.Node/x{n}"))));
        assert_eq!(metrics.calls.lock().len(), NAMES_MAX + 1);
    }
}
