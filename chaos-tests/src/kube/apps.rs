//! Applications: pods that do verified I/O on a volume and log the results.

use super::cluster::{APPS, KubeCluster, text, until, until_every};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::time::Duration;

/// Time between two looks at a task that takes minutes.
const TASK_LOOK: Duration = Duration::from_secs(3);
/// What each script begins with.
const OPS: &str = include_str!("ops.sh");
const WORKLOAD: &str = concat!(include_str!("spool.sh"), include_str!("workload.sh"));
const TASKS: &str = include_str!("tasks.sh");

/// Where the volume of a pod comes from and how it is mounted.
#[derive(Clone, Debug, Default)]
pub struct Use {
    /// Name of the claim; empty = a generic ephemeral volume.
    pub claim: String,
    /// Only this directory of the volume; empty = all of it.
    pub sub_path: String,
    /// Storage class and size of an ephemeral volume.
    pub ephemeral: Option<(String, String)>,
}

/// What a pod of the tests does. The default is the workload, for the whole run.
#[derive(Clone, Copy, Debug, Default)]
pub struct AppJob<'s> {
    /// Another pod with the workload on the same volume; empty = none.
    pub peer: &'s str,
    /// Task of `tasks.sh`; empty = the workload.
    pub task: &'s str,
    /// Variables that say how much of the task.
    pub amounts: &'s [(&'s str, u64)],
    /// The step that the pod belongs to, see [`of_step`]; empty = none.
    pub step: &'s str,
}

/// The command of a job.
pub(super) fn script(task: &str) -> String {
    [OPS, if task.is_empty() { WORKLOAD } else { TASKS }].concat()
}

/// The object with a label that names the step which made it. The step removes all of them at its end.
pub fn of_step(mut object: Value, step: &str) -> Value {
    object["metadata"]["labels"]["step"] = json!(step);
    object
}

/// Resources of a container whose time is measured, or that such a one waits for. Without a request it has the least
/// weight that there is, and shares even that with all other pods without one: on a busy node it hardly runs.
pub(super) fn cpu_share() -> Value {
    json!({"requests": {"cpu": "100m"}})
}

/// A PersistentVolumeClaim.
pub fn claim(name: &str, class: &str, mode: &str, size: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": APPS},
        "spec": {
            "accessModes": [mode], "storageClassName": class,
            "resources": {"requests": {"storage": size}},
        },
    })
}

/// A pod on a node with a volume at /data and a directory of the node at /state.
pub fn pod(cluster: &KubeCluster, name: &str, node: &str, volume: &Use, command: &[&str]) -> Value {
    let source = match &volume.ephemeral {
        None => json!({"name": "data", "persistentVolumeClaim": {"claimName": volume.claim}}),
        Some((class, size)) => json!({"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": class,
            "resources": {"requests": {"storage": size}},
        }}}}),
    };
    let mut mount = json!({"name": "data", "mountPath": "/data"});
    if !volume.sub_path.is_empty() {
        mount["subPath"] = json!(volume.sub_path);
    }
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": APPS, "labels": {"app": "load"}},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "terminationGracePeriodSeconds": 10,
            "automountServiceAccountToken": false,
            "tolerations": [{"operator": "Exists"}],
            "volumes": [source, {"name": "state", "emptyDir": {}}],
            "containers": [{
                "name": "app", "image": cluster.settings.toolbox, "imagePullPolicy": "IfNotPresent",
                "command": command,
                "volumeMounts": [mount, {"name": "state", "mountPath": "/state"}],
            }],
        },
    })
}

/// A pod with a job.
pub struct App<'a> {
    cluster: &'a KubeCluster,
    /// Name of the pod.
    pub name: String,
    /// Node that it runs on.
    pub node: String,
}

/// A moment in the life of a pod.
#[derive(Clone, Debug)]
pub struct Mark {
    /// Number of the container. While a container waits for its start, the pod still shows the log of the one before.
    life: u64,
    lines: usize,
}

/// What a pod has logged since a mark.
#[derive(Clone, Debug, Default)]
pub struct Said {
    /// Operations that failed.
    pub errors: Vec<String>,
    /// Longest operation.
    pub longest: (Duration, String),
    /// Files that its peer had published, and that it has read.
    pub names: u64,
    /// Loops of the container that runs now.
    pub loops: u64,
    /// Whether this is another container than that of the mark.
    pub restarted: bool,
}

pub(super) fn field<'t>(line: &'t str, key: &str) -> Option<&'t str> {
    line.split(' ').find_map(|w| w.strip_prefix(key)?.strip_prefix('='))
}

pub(super) fn number(line: &str, key: &str) -> u64 {
    field(line, key).and_then(|v| v.parse().ok()).unwrap_or(0)
}

/// Number of the container that wrote these lines.
fn life(lines: &[String]) -> Option<u64> {
    lines.iter().find(|l| l.starts_with("BEGIN")).map(|l| number(l, "gen"))
}

fn loops(lines: &[String]) -> u64 {
    lines.iter().filter(|l| l.starts_with("LOOP")).map(|l| number(l, "n")).max().unwrap_or(0)
}

impl<'a> App<'a> {
    /// Creates a pod with the workload.
    pub fn start(cluster: &'a KubeCluster, name: &str, node: &str, volume: &Use, peer: &str) -> Result<App<'a>> {
        App::with(cluster, name, node, volume, &AppJob { peer, ..AppJob::default() })
    }

    /// Creates a pod with a job.
    pub fn with(cluster: &'a KubeCluster, name: &str, node: &str, volume: &Use, job: &AppJob<'_>) -> Result<App<'a>> {
        let mut object = pod(cluster, name, node, volume, &["bash", "-c", &script(job.task)]);
        let words = [("ME", name), ("PEER", job.peer), ("TASK", job.task)].map(|(k, v)| (k, v.to_owned()));
        let amounts = job.amounts.iter().map(|(k, v)| (*k, v.to_string()));
        let variable = |(name, value): (&str, String)| json!({"name": name, "value": value});
        object["spec"]["containers"][0]["env"] = words.into_iter().chain(amounts).map(variable).collect();
        object["spec"]["containers"][0]["resources"] = cpu_share();
        if !job.step.is_empty() {
            object = of_step(object, job.step);
        }
        cluster.apply_json(&object)?;
        Ok(App { cluster, name: name.into(), node: node.into() })
    }

    fn logs(&self, previous: bool) -> Result<Vec<String>> {
        let mut args = vec!["logs", "-n", APPS, self.name.as_str()];
        if previous {
            args.push("--previous");
        }
        Ok(self.cluster.run(&args)?.lines().map(str::to_owned).collect())
    }

    /// The present moment.
    pub fn mark(&self) -> Result<Mark> {
        let mut mark = None;
        until(&format!("logs of {}", self.name), Duration::from_secs(60), || {
            let lines = self.logs(false)?;
            mark = life(&lines).map(|life| Mark { life, lines: lines.len() });
            Ok(mark.is_some())
        })?;
        mark.context("a mark")
    }

    /// What the pod has logged since the mark.
    pub fn since(&self, mark: &Mark) -> Result<Said> {
        let now = self.logs(false)?;
        let lives = life(&now).unwrap_or(mark.life + 1).saturating_sub(mark.life);
        let mut lines: Vec<String> = vec![];
        if lives == 0 {
            lines.extend(now.iter().skip(mark.lines).cloned());
        } else {
            let before = self.logs(true).unwrap_or_default();
            let skip = if life(&before) == Some(mark.life) { mark.lines } else { 0 };
            lines.extend(before.into_iter().skip(skip));
            lines.extend(now.iter().cloned());
        }
        let mut said = Said { loops: loops(&now), restarted: lives > 0, ..Said::default() };
        said.errors = lines.iter().filter(|l| l.starts_with("ERROR")).cloned().collect();
        let silent = lives.saturating_sub(said.errors.len() as u64);
        // kubelet may have removed a container's log; the next container repeats its last words.
        let words =
            lines.iter().find_map(|l| l.strip_prefix("BEFORE ")).unwrap_or("ERROR the container ended without a word");
        said.errors.extend((0..silent).map(|_| words.to_owned()));
        for line in lines.iter().filter(|l| l.starts_with("LOOP") || l.starts_with("END")) {
            said.names += number(line, "names");
            let took = Duration::from_micros(number(line, "max"));
            if took > said.longest.0 {
                said.longest = (took, field(line, "op").unwrap_or_default().to_owned());
            }
        }
        Ok(said)
    }

    /// Waits for `more` loops; those of a new container count from its start.
    pub fn progress(&self, mark: &Mark, more: u64, patience: Duration) -> Result<Duration> {
        let mut from = None;
        until(&format!("progress of {}", self.name), patience, || {
            let lines = self.logs(false)?;
            let (life, now) = (life(&lines), loops(&lines));
            if from.is_none_or(|(l, _)| l != life) {
                from = Some((life, if life == Some(mark.life) { now } else { 0 }));
            }
            Ok(life.is_some() && from.is_some_and(|(_, start)| now >= start + more))
        })
    }

    /// Waits until the pod has done its first I/O.
    pub fn works(&self, patience: Duration) -> Result<Duration> {
        let none = Mark { life: 0, lines: 0 };
        let result = until(&format!("first I/O of {}", self.name), patience, || {
            Ok(self.logs(false)?.iter().any(|l| l.starts_with("LOOP")))
        });
        result.with_context(|| self.trouble(&none))
    }

    /// Waits until its task is done, and calls `look` now and then meanwhile. Fails with the first failed operation.
    pub fn finish(&self, patience: Duration, mut look: impl FnMut() -> Result<()>) -> Result<Duration> {
        let mut error = None;
        let took = until_every(TASK_LOOK, &format!("end of the task of {}", self.name), patience, || {
            look()?;
            let lines = self.logs(false)?;
            error = lines.iter().find(|l| l.starts_with("ERROR") || l.starts_with("BEFORE")).cloned();
            Ok(error.is_some() || lines.iter().any(|l| l.starts_with("DONE")))
        })?;
        match error {
            None => Ok(took),
            Some(error) => bail!("{}: {error}", self.name),
        }
    }

    /// Errors and events of the pod, for a message.
    pub fn trouble(&self, since: &Mark) -> String {
        let said = self.since(since).map(|s| s.errors.join("\n")).unwrap_or_default();
        let events = self.cluster.run(&["get", "events", "-n", APPS, "--sort-by=.lastTimestamp"]).unwrap_or_default();
        let mine: Vec<&str> = events.lines().filter(|l| l.contains(&self.name)).collect();
        format!("{}\n{said}\n{}", self.name, mine.join("\n"))
    }

    /// Deletes the pod without waiting.
    pub fn delete(&self) -> Result<()> {
        self.cluster.delete("pod", APPS, &self.name)
    }
}

/// Waits until a pod has ended; fails unless it succeeded.
pub fn ended(cluster: &KubeCluster, name: &str, patience: Duration) -> Result<()> {
    let mut phase = String::new();
    until(&format!("end of {name}"), patience, || {
        phase = text(&cluster.get("pod", APPS, name)?.context("gone")?["status"]["phase"]);
        Ok(phase == "Succeeded" || phase == "Failed")
    })?;
    let said = cluster.run(&["logs", "-n", APPS, name]).unwrap_or_default();
    ensure!(phase == "Succeeded", "{name}: {phase}: {said}");
    Ok(())
}
