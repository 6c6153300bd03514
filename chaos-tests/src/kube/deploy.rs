//! The release: an S3 server as a pod, and the chart.

use super::{
    agent::{Agent, ROOT},
    apps::cpu_share,
    cluster::{APPS, FUSE, KubeCluster, RELEASE, back_seconds, in_path, name, text, until},
};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime},
};
use tempfile::TempDir;

const S3_DIR: &str = "/var/lib/fusefs-test/s3";
/// Users of the S3 server besides its owner.
const S3_USERS_DIR: &str = "/var/lib/fusefs-test/s3-users";
const DATA_DIR: &str = "/var/lib/fusefs-test";
const KEYS: (&str, &str) = ("rootkey", "rootsecret");
/// Buckets of the S3 server. Each is a store: `main` for all volumes, `spare` for those of the class of that name.
const BUCKETS: [(&str, &str); 2] = [("main", "fusefs"), ("spare", "spare")];
/// Store and StorageClass whose keys a step makes wrong.
pub const SPARE: &str = BUCKETS[1].0;
/// The cluster's token.
pub const TOKEN: &str = "a-long-token-that-is-for-tests-only";
/// Number of the first release: one is below it.
const GENERATION: u64 = 2;
/// Secret with the certificates.
const CERTIFICATES: &str = "fs-tls";
/// What all objects of the release have.
const PART: &str = "app.kubernetes.io/part-of=fusefs";
/// Time for images to start and servers to elect.
const PATIENCE: Duration = Duration::from_secs(240);

/// The installed release.
pub struct Release<'a> {
    cluster: &'a KubeCluster,
    /// Values without the image's tag.
    values: Value,
    /// Image of all roles.
    image: String,
    /// Whether the chart is that of an upgrade.
    upgraded: bool,
    /// Directory with authority and certificate; None = the release speaks plain text.
    certificates: Option<TempDir>,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new("."))
}

/// The program helm.
pub fn helm() -> Result<PathBuf, String> {
    let own = root().join("target/tools/bin/helm");
    let given = std::env::var_os("FUSEFS_HELM").map(PathBuf::from);
    let found = given.or_else(|| in_path("helm")).or_else(|| own.is_file().then_some(own));
    found.ok_or_else(|| "helm is not installed (go install helm.sh/helm/v3/cmd/helm@latest)".into())
}

/// Repository and tag of a reference.
fn split(image: &str) -> (&str, &str) {
    match image.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, tag),
        _ => (image, "latest"),
    }
}

impl<'a> Release<'a> {
    /// Installs everything and waits until it serves.
    pub fn install(cluster: &'a KubeCluster, agent: &Agent<'_>) -> Result<Release<'a>> {
        if !cluster.settings.keep {
            sweep(cluster, agent)?;
        }
        cluster.apply_json(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": APPS}}))?;
        let s3 = s3_server(cluster)?;
        // A run before this one may have added some, and they have replicas.
        let old = cluster.get("statefulset", RELEASE, "fs-metanode")?;
        let metanodes = old.and_then(|set| set["spec"]["replicas"].as_u64()).unwrap_or(0).max(3);
        let values = values(cluster, &s3, metanodes)?;
        let certificates = cluster.settings.tls.then(new_authority).transpose()?;
        let image = cluster.settings.image.clone();
        let mut release = Release { cluster, values, image, upgraded: false, certificates };
        release.show_certificates()?;
        cluster.apply(&release.render()?)?;
        release.ready(PATIENCE)?;
        Ok(release)
    }

    /// Objects of the release.
    fn render(&self) -> Result<String> {
        self.helm(&["template"])
    }

    /// Runs helm with the present chart and values; returns what it prints.
    fn helm(&self, command: &[&str]) -> Result<String> {
        let mut values = self.values.clone();
        let (repository, tag) = split(&self.image);
        values["image"] = json!({"repository": repository, "tag": tag, "pullPolicy": "IfNotPresent"});
        let file = std::env::temp_dir().join(format!("fusefs-kube-values-{}.json", std::process::id()));
        std::fs::write(&file, values.to_string())?;
        let next = if self.upgraded { std::env::var_os("FUSEFS_KUBE_CHART_NEXT") } else { None };
        let chart = next.or_else(|| std::env::var_os("FUSEFS_KUBE_CHART")).map(PathBuf::from);
        let chart = chart.unwrap_or_else(|| root().join("deploy/helm/fusefs"));
        let mut program = Command::new(helm().map_err(anyhow::Error::msg)?);
        program.args(command).arg("fs").arg(chart).args(["-n", RELEASE, "-f"]).arg(&file);
        if let Some(more) = std::env::var_os("FUSEFS_KUBE_VALUES") {
            program.arg("-f").arg(more);
        }
        let out = program.output().context("helm")?;
        std::fs::remove_file(&file)?;
        ensure!(out.status.success(), "helm {}: {}", command.join(" "), String::from_utf8_lossy(&out.stderr));
        Ok(String::from_utf8(out.stdout)?)
    }

    /// Applies chart and image of before or after an upgrade. Helm counts revisions, by which old and new controllers
    /// are told apart. Who only renders the chart has to count: `generation` gets the number so far.
    fn apply_version(&mut self, image: &str, upgraded: bool, generation: impl Fn(u64) -> u64) -> Result<()> {
        self.count(generation);
        (self.image, self.upgraded) = (image.to_owned(), upgraded);
        self.cluster.apply(&self.render()?)
    }

    fn count(&mut self, generation: impl Fn(u64) -> u64) {
        let now = self.values["fuse"]["generation"].as_u64().unwrap_or(GENERATION);
        self.values["fuse"]["generation"] = json!(generation(now));
    }

    /// Applies the next chart with another image.
    pub fn upgrade(&mut self, image: &str) -> Result<()> {
        self.apply_version(image, true, |now| now + 1)
    }

    /// The same, but fuse pods stay as they are: an earlier client cannot go on with the journal of a later one.
    pub fn upgrade_servers(&mut self, image: &str) -> Result<()> {
        self.apply_version(image, true, |now| now - 1)
    }

    /// Takes [`Release::upgrade_servers`] back.
    pub fn go_back(&mut self) -> Result<()> {
        let image = self.cluster.settings.image.clone();
        self.apply_version(&image, false, |now| now + 1)
    }

    /// Changes values as users do, with `helm upgrade`. Objects that were only rendered become Helm's own before.
    pub fn upgrade_with_helm(&mut self, change: impl FnOnce(&mut Value)) -> Result<()> {
        if self.cluster.list("secrets", Some(RELEASE), "owner=helm,name=fs")?.is_empty() {
            self.helm(&["install", "--take-ownership"])?;
        }
        change(&mut self.values);
        self.count(|now| now + 1);
        self.helm(&["upgrade"]).map(drop)
    }

    /// Has kubelet give changed Secrets to the pods now. By itself it takes a minute or two.
    pub fn hand_out(&self) -> Result<()> {
        let now = SystemTime::UNIX_EPOCH.elapsed()?.as_millis();
        let note = format!("fusefs-test/secrets={now}");
        self.cluster.run(&["annotate", "pods", "-n", RELEASE, "-l", PART, &note, "--overwrite"]).map(drop)
    }

    /// Whether servers, driver and mounts speak TLS.
    pub fn speaks_tls(&self) -> bool {
        self.certificates.is_some()
    }

    /// Puts the present certificates into the values, as an object beside those of the chart.
    fn show_certificates(&mut self) -> Result<()> {
        let Some(dir) = &self.certificates else { return Ok(()) };
        let mut files = json!({});
        for file in [fusefs_wire::CA_FILE, fusefs_wire::CERTIFICATE_FILE, fusefs_wire::KEY_FILE] {
            files[file] = json!(std::fs::read_to_string(dir.path().join(file))?);
        }
        self.values["tls"] = json!({"mode": "required", "existingSecret": CERTIFICATES});
        self.values["extraObjects"] = json!([{
            "apiVersion": "v1", "kind": "Secret",
            "metadata": {
                "name": CERTIFICATES, "namespace": RELEASE, "labels": {"app.kubernetes.io/part-of": "fusefs"},
            },
            "stringData": files,
        }]);
        Ok(())
    }

    /// Makes the next authority, which all have to trust before it signs anything. Returns the file that all need; None
    /// = the release speaks plain text.
    pub fn replace_authority(&mut self) -> Result<Option<String>> {
        self.certify(fusefs_wire::replace_authority, fusefs_wire::CA_FILE)
    }

    /// Makes the next certificate of the servers, signed by the newest authority. Returns as above.
    pub fn renew_certificate(&mut self) -> Result<Option<String>> {
        self.certify(fusefs_wire::renew, fusefs_wire::CERTIFICATE_FILE)
    }

    fn certify(
        &mut self,
        make: impl FnOnce(&Path) -> Result<(), fusefs_wire::AuthorityError>,
        file: &str,
    ) -> Result<Option<String>> {
        let Some(dir) = &self.certificates else { return Ok(None) };
        make(dir.path())?;
        let made = std::fs::read_to_string(dir.path().join(file))?;
        self.show_certificates()?;
        Ok(Some(made))
    }

    /// Applies the chart with so many metanodes.
    pub fn scale_metanodes(&mut self, count: u64) -> Result<()> {
        self.values["metanodes"] = metanodes(self.cluster, count)?;
        self.cluster.apply(&self.render()?)
    }

    /// Ends the last metanode, which the masters have forgotten, and removes what belongs to it, as operators do.
    pub fn end_last_metanode(&mut self, agent: &Agent<'_>) -> Result<()> {
        let (c, places) = (self.cluster, self.places("metanode"));
        let (last, i) = (places.last().context("a metanode")?, places.len() - 1);
        let server = format!("fs-metanode-{i}");
        self.scale_metanodes(i as u64)?;
        until(&format!("end of {server}"), PATIENCE, || Ok(c.get("pod", RELEASE, &server)?.is_none()))?;
        c.delete("persistentvolumeclaim", RELEASE, &format!("data-{server}"))?;
        c.delete("persistentvolume", "", &server)?;
        c.delete("service", RELEASE, &server)?;
        until(&format!("end of the volume of {server}"), PATIENCE, || {
            Ok(c.get("persistentvolume", "", &server)?.is_none())
        })?;
        agent.everywhere(&format!("rm -rf {ROOT}{}", text(&last["path"]))).map(drop)
    }

    /// `host:port` by which a server is known.
    pub fn address(&self, role: &str, i: usize) -> String {
        let port = if role == "master" { 7000 } else { 7001 };
        format!("{}:{port}", text(&self.values[format!("{role}s")]["clusterIPs"][i]))
    }

    /// Node and path of the volume of each server of a role.
    fn places(&self, role: &str) -> Vec<Value> {
        self.values[format!("{role}s")]["storage"]["hostPaths"].as_array().cloned().unwrap_or_default()
    }

    /// Numbers of the servers of a role whose volumes are on a node.
    pub fn servers_on(&self, node: &str, role: &str) -> Vec<usize> {
        let places = self.places(role);
        (0..places.len()).filter(|i| places[*i]["node"] == node).collect()
    }

    /// Deletes the volume of a server with its claim, and gives it an empty one on `node`.
    pub fn new_volume(&mut self, role: &str, i: usize, node: &str) -> Result<()> {
        let (c, server) = (self.cluster, format!("fs-{role}-{i}"));
        let claim = format!("data-{server}");
        let uid = |claim: &Value| text(&claim["metadata"]["uid"]);
        let old = uid(&c.get("persistentvolumeclaim", RELEASE, &claim)?.context("claim of the server")?);
        c.delete("persistentvolumeclaim", RELEASE, &claim)?;
        c.delete("pod", RELEASE, &server)?;
        until(&format!("end of the claim of {server}"), PATIENCE, || {
            Ok(c.get("persistentvolumeclaim", RELEASE, &claim)?.is_none_or(|now| uid(&now) != old))
        })?;
        c.delete("persistentvolume", "", &server)?;
        until(&format!("end of the volume of {server}"), PATIENCE, || {
            Ok(c.get("persistentvolume", "", &server)?.is_none())
        })?;
        // The StatefulSet has made pod and claim anew, and they wait for a volume. Nothing is in this directory.
        let path = format!("{DATA_DIR}/{role}-{i}-after-{old}");
        self.values[format!("{role}s")]["storage"]["hostPaths"][i] = json!({"node": node, "path": path});
        self.cluster.apply(&self.render()?)
    }

    /// Changes the secret key that the masters have for the spare store; None = the right one.
    pub fn spare_key(&self, wrong: Option<&str>) -> Result<()> {
        let patch = json!({"stringData": {"secret_key": wrong.unwrap_or(KEYS.1)}}).to_string();
        let secret = format!("fs-store-{SPARE}");
        self.cluster.run(&["patch", "secret", &secret, "-n", RELEASE, "--type=merge", "-p", &patch])?;
        self.hand_out()
    }

    /// Queries the masters with the program itself; returns what `--json` prints.
    pub fn ask(&self, command: &[&str]) -> Result<Value> {
        ask_masters(self.cluster, command)
    }

    /// Kind and name of everything that has a roll-out.
    pub fn workloads(&self) -> Result<Vec<String>> {
        let mut all = vec![];
        for kind in ["statefulset", "daemonset", "deployment"] {
            let found = self.cluster.list(kind, Some(RELEASE), PART)?;
            all.extend(found.iter().map(|o| format!("{kind}/{}", name(o))));
        }
        Ok(all)
    }

    /// Waits until servers, driver and store are there.
    pub fn ready(&self, patience: Duration) -> Result<()> {
        for one in self.workloads()? {
            // Keeper and mountd are replaced by hand only, so they have no roll-out to wait for.
            if one.contains("keeper") || one.contains("mountd") {
                self.all_ready(&one, patience)?;
            } else {
                self.cluster.rolled_out(RELEASE, &one, patience)?;
            }
        }
        until("jobs of the stores", patience, || {
            let jobs = self.cluster.list("jobs", Some(RELEASE), "app.kubernetes.io/component=store")?;
            Ok(!jobs.is_empty() && jobs.iter().all(|j| j["status"]["succeeded"].as_u64() == Some(1)))
        })
        .map(drop)
    }

    fn all_ready(&self, what: &str, patience: Duration) -> Result<()> {
        let set = what.split('/').next_back().unwrap_or_default();
        until(&format!("pods of {what}"), patience, || {
            let set = self.cluster.get("daemonset", RELEASE, set)?.context("gone")?;
            Ok(set["status"]["numberReady"].as_u64() >= Some(self.cluster.nodes.len() as u64))
        })
        .map(drop)
    }

    /// Objects in the buckets, without the mark by which a cluster knows its store.
    pub fn objects(&self) -> Result<Vec<String>> {
        let list = "cd /data && find * -type f ! -name fusefs-marker";
        let all = self.cluster.exec(APPS, "s3", "tools", &["bash", "-c", list])?;
        Ok(all.lines().map(str::to_owned).collect())
    }
}

/// Removes everything that an installation made, on the nodes, too.
pub fn sweep(c: &KubeCluster, agent: &Agent<'_>) -> Result<()> {
    for kind in ["statefulsets", "pods", "persistentvolumeclaims"] {
        c.run(&["delete", kind, "-n", APPS, "-l", "app!=agent", "--ignore-not-found", "--timeout=100s"])?;
    }
    until("end of volumes", PATIENCE, || Ok(driver_volumes(c)?.is_empty()))?;
    let namespaced = "statefulsets,daemonsets,deployments,jobs,services,configmaps,secrets,serviceaccounts,\
         networkpolicies,poddisruptionbudgets,resourcequotas,roles,rolebindings,pods,persistentvolumeclaims";
    for namespace in [RELEASE, FUSE] {
        c.run(&["delete", namespaced, "-n", namespace, "-l", PART, "--ignore-not-found", "--timeout=100s"])?;
        c.run(&["delete", "namespace", namespace, "--ignore-not-found", "--timeout=100s"])?;
    }
    let global = "clusterroles,clusterrolebindings,csidrivers,storageclasses,priorityclasses,persistentvolumes";
    c.run(&["delete", global, "-l", PART, "--ignore-not-found", "--timeout=100s"])?;
    c.run(&["delete", "service", "s3", "-n", APPS, "--ignore-not-found"])?;
    agent.everywhere(&format!("rm -rf {ROOT}{DATA_DIR} {ROOT}/var/lib/fusefs-csi"))?;
    Ok(())
}

/// Persistent volumes and attachments of the driver.
pub fn driver_volumes(cluster: &KubeCluster) -> Result<Vec<String>> {
    let volumes = cluster.list("persistentvolumes", None, "")?;
    let mut left: Vec<String> = volumes
        .iter()
        .filter(|v| v["spec"]["csi"]["driver"] == "csi.fusefs.io")
        .map(|v| format!("pv {}", name(v)))
        .collect();
    let attachments = cluster.list("volumeattachments", None, "")?;
    left.extend(attachments.iter().filter(|a| a["spec"]["attacher"] == "csi.fusefs.io").map(|a| {
        format!("attachment of {} to {}", a["spec"]["source"]["persistentVolumeName"], a["spec"]["nodeName"])
    }));
    Ok(left)
}

/// An authority that signs the certificates of a release.
fn new_authority() -> Result<TempDir> {
    let dir = tempfile::tempdir()?;
    fusefs_wire::init(dir.path())?;
    Ok(dir)
}

/// Sends the S3 server a command about its users. The server is the first process of its container.
pub fn s3_admin(cluster: &KubeCluster, order: &[&str]) -> Result<()> {
    let own = ["/proc/1/exe", "admin", "--access", KEYS.0, "--secret", KEYS.1];
    let command = [&own[..], &["--endpoint-url", "http://127.0.0.1:7070"], order].concat();
    cluster.exec(APPS, "s3", "s3", &command).map(drop)
}

/// Starts the S3 server on the first node; returns its URL.
pub fn s3_server(cluster: &KubeCluster) -> Result<String> {
    let tools = |name: &str, script: &str| {
        json!({
            "name": name, "image": cluster.settings.toolbox, "imagePullPolicy": "IfNotPresent",
            "command": ["bash", "-c", script], "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        })
    };
    cluster.apply_json(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "s3", "namespace": APPS},
        "spec": {"selector": {"app": "s3"}, "ports": [{"port": 7070}]},
    }))?;
    cluster.apply_json(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "s3", "namespace": APPS, "labels": {"app": "s3"}},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": cluster.nodes[0]},
            "terminationGracePeriodSeconds": 1,
            "volumes": [
                {"name": "data", "hostPath": {"path": S3_DIR, "type": "DirectoryOrCreate"}},
                {"name": "users", "hostPath": {"path": S3_USERS_DIR, "type": "DirectoryOrCreate"}},
            ],
            "initContainers": [tools("buckets", &format!("cd /data && mkdir -p {}", BUCKETS.map(|b| b.1).join(" ")))],
            "containers": [
                {
                    "name": "s3", "image": cluster.settings.s3_image, "imagePullPolicy": "IfNotPresent",
                    "args": ["--port", ":7070", "--iam-dir=/users", "posix", "/data"],
                    "resources": cpu_share(),
                    "env": [
                        {"name": "ROOT_ACCESS_KEY", "value": KEYS.0}, {"name": "ROOT_SECRET_KEY", "value": KEYS.1},
                        {"name": "VGW_KEEP_ALIVE", "value": "true"},
                    ],
                    "volumeMounts": [
                        {"name": "data", "mountPath": "/data"}, {"name": "users", "mountPath": "/users"},
                    ],
                },
                tools("tools", "trap exit TERM; while :; do sleep 3600 & wait; done"),
            ],
        },
    }))?;
    cluster.run(&["wait", "--for=condition=Ready", "pod/s3", "-n", APPS, "--timeout=100s"])?;
    let service = cluster.get("service", APPS, "s3")?.context("service s3")?;
    Ok(format!("http://{}:7070", text(&service["spec"]["clusterIP"])))
}

/// Values of the chart for any cluster, even one without DNS, storage or registry. Memory, priorities and everything
/// else are the chart's own, as users have them.
fn values(cluster: &KubeCluster, s3: &str, count: u64) -> Result<Value> {
    let store = |(name, bucket): (&str, &str)| {
        json!({
            "name": name, "url": format!("{s3}/{bucket}"), "region": "us-east-1", "accessKey": KEYS.0,
            "secretKey": KEYS.1,
        })
    };
    let mut masters = servers(cluster, "master", 51, 3)?;
    // The S3 server speaks no TLS. As a variable, because an earlier chart refuses values that it does not know.
    let plain = ("FUSEFS_INSECURE_STORES", "true".to_owned());
    let back = back_seconds().map(|seconds| ("FUSEFS_LEVEL_AFTER_MS", (seconds * 1000).to_string()));
    masters["env"] =
        [plain].into_iter().chain(back).map(|(name, value)| json!({"name": name, "value": value})).collect();
    Ok(json!({
        "fullnameOverride": "fs",
        "namespace": {"create": true},
        "runtime": cluster.settings.runtime,
        "log": {"json": false},
        "token": {"value": TOKEN},
        "masters": masters,
        "metanodes": metanodes(cluster, count)?,
        "fuse": {"generation": GENERATION},
        // A foreign pod there has to get as far as the masters' refusal.
        "networkPolicy": {"clients": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": APPS}}}]},
        "stores": BUCKETS.map(store),
        "storageClasses": [
            {"name": "fusefs", "parameters": {"store": "main", "purge": "true"}},
            {"name": SPARE, "parameters": {"store": SPARE, "purge": "true"}},
        ],
    }))
}

fn metanodes(cluster: &KubeCluster, count: u64) -> Result<Value> {
    let mut values = servers(cluster, "metanode", 61, count)?;
    values["failureDomainField"] = json!("metadata.name");
    Ok(values)
}

/// Values of a role: addresses of the Service range from the `first` on, and directories of the two nodes in turn.
fn servers(cluster: &KubeCluster, role: &str, first: u64, count: u64) -> Result<Value> {
    let api = cluster.get("service", "default", "kubernetes")?.context("service kubernetes")?;
    let api = text(&api["spec"]["clusterIP"]);
    let Some((net, _)) = api.rsplit_once('.') else { bail!("the service network of {api} is not IPv4") };
    let addresses: Vec<String> = (first..first + count).map(|host| format!("{net}.{host}")).collect();
    // Servers that exist stay where they are: a persistent volume cannot be changed.
    let known = cluster.list("persistentvolumes", None, PART)?;
    let place = |(i, node): (u64, &String)| {
        let volume = known.iter().find(|v| name(v) == format!("fs-{role}-{i}"));
        let Some(volume) = volume else { return json!({"node": node, "path": format!("{DATA_DIR}/{role}-{i}")}) };
        let terms = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"];
        json!({"node": terms[0]["matchExpressions"][0]["values"][0], "path": volume["spec"]["hostPath"]["path"]})
    };
    let places: Vec<Value> = (0..count).zip(cluster.nodes.iter().cycle()).map(place).collect();
    Ok(json!({
        "replicas": count, "clusterIPs": addresses,
        "storage": {"type": "hostPath", "size": "5Gi", "hostPaths": places},
    }))
}

/// As [`Release::ask`].
pub fn ask_masters(cluster: &KubeCluster, command: &[&str]) -> Result<Value> {
    let mut whole = vec!["fusefs"];
    whole.extend(command);
    whole.extend(["--json", "--master", "127.0.0.1:7000"]);
    // The master of a lost node does not respond.
    let mut last = None;
    for i in 0..3 {
        match cluster.ask(RELEASE, &format!("fs-master-{i}"), &whole) {
            Ok(said) => return Ok(said),
            Err(e) => last = Some(e),
        }
    }
    Err(last.context("no master")?)
}
