//! One run: install, break, delete, look for leftovers.

use super::{crowd, drain, foreign, full, smoke};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    Agent, App, KubeCluster, KubeSettings, Mark, NodePart, OutsideCommand, Release, Table,
    cluster::{APPS, FUSE, LOOK_AT_MANY, name, text, until, until_every},
    deploy,
};
use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

/// Loops that prove that a pod works again.
pub const LOOPS: u64 = 20;
/// Longest time that anything may need to work again.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// Longest time until nothing is left of what a step has made.
const CLEARED: Duration = Duration::from_secs(1200);
/// Longest time in which nothing more of it goes.
const STANDSTILL: Duration = Duration::from_secs(150);

/// Entry point of the test.
pub fn main() -> ExitCode {
    let test = libtest_mimic::Trial::test("csi_kube", || {
        let settings = KubeSettings::from_env().and_then(|s| deploy::helm().map(|_| s))?;
        run(settings).map_err(|e| format!("{e:#}").into())
    });
    libtest_mimic::run(&libtest_mimic::Arguments::from_args(), vec![test]).exit_code()
}

fn run(settings: KubeSettings) -> Result<()> {
    let began = Instant::now();
    let cluster = KubeCluster::connect(settings)?;
    println!(
        "csi_kube: nodes {:?}, runtime {}, image {}",
        cluster.nodes, cluster.settings.runtime, cluster.settings.image
    );
    let agent = Agent::start(&cluster)?;
    let mut release = Release::install(&cluster, &agent)?;
    println!("installed after {:.0} s", began.elapsed().as_secs_f64());
    let mut run = Run { cluster: &cluster, agent, table: Table::default(), began, failures: 0, names: 0 };
    let result = steps(&mut run, &mut release);
    println!("\n{}", run.table.markdown());
    println!("{} published files were read on the other node", run.names);
    result?;
    if !cluster.settings.keep {
        deploy::sweep(&cluster, &run.agent)?;
        cluster.delete("namespace", "", APPS)?;
    }
    println!("csi_kube: all of it in {:.0} s", began.elapsed().as_secs_f64());
    ensure!(run.failures == 0, "{} steps failed", run.failures);
    ensure!(run.table.errors() == 0, "{} operations of applications failed", run.table.errors());
    Ok(())
}

fn steps<'a>(run: &mut Run<'a>, release: &mut Release<'a>) -> Result<()> {
    let (a, b) = smoke::start(run)?;
    let volume = volume_of(run.cluster, smoke::CLAIM)?;
    run.fault("a foreign pod without token", &[&a, &b], |r| foreign::refused(r.cluster, &volume))?;
    smoke::kills(run, &a, &b)?;
    run.total_loss(&b, &[&a])?;
    crowd::run(run, &[&a, &b])?;
    drain::run(run, release, &a, &b)?;
    if run.cluster.settings.full {
        full::run(run, release, &a, &b)?;
    }
    smoke::end(run, &[&a, &b])?;
    run.leftovers(release)
}

/// Name in fusefs of the volume of a claim.
pub fn volume_of(c: &KubeCluster, claim: &str) -> Result<String> {
    let claim = c.get("persistentvolumeclaim", APPS, claim)?.context("claim")?;
    let volume = c.get("persistentvolume", "", &text(&claim["spec"]["volumeName"]))?.context("volume")?;
    Ok(text(&volume["spec"]["csi"]["volumeHandle"]))
}

/// What every step needs.
pub struct Run<'a> {
    /// Cluster.
    pub cluster: &'a KubeCluster,
    /// Agents.
    pub agent: Agent<'a>,
    /// Results.
    pub table: Table,
    /// Start.
    pub began: Instant,
    /// Steps that did not do what they should, whatever applications saw.
    pub failures: usize,
    /// Files that one application has published and the other one has read.
    pub names: u64,
}

impl<'a> Run<'a> {
    /// Prints a step and the time since the start.
    pub fn step(&self, what: &str) {
        println!("[{:6.1} s] {what}", self.began.elapsed().as_secs_f64());
    }

    /// Whether `FUSEFS_KUBE_ONLY` allows the fault.
    pub fn wanted(&self, fault: &str) -> bool {
        self.cluster.settings.only.as_ref().is_none_or(|only| only.iter().any(|text| fault.contains(text.as_str())))
    }

    /// Whether the fault is wanted, and the environment has the commands for it. Says which are missing.
    pub fn able(&self, fault: &str, commands: &[OutsideCommand]) -> bool {
        let missing: Vec<&str> = commands.iter().filter(|c| !c.given()).map(|c| c.variable()).collect();
        let wanted = self.wanted(fault);
        if wanted && !missing.is_empty() {
            println!("SKIPPED {fault}: not set: {} (chaos-tests/src/kube/mod.rs)", missing.join(", "));
        }
        wanted && missing.is_empty()
    }

    /// The parts that hold mounts on a node.
    pub fn holders(&self) -> Vec<NodePart> {
        if self.cluster.settings.runtime == "pod" {
            vec![NodePart::Plugin, NodePart::Keeper, NodePart::Supervisor, NodePart::Client]
        } else {
            vec![NodePart::Plugin, NodePart::Keeper, NodePart::Mountd, NodePart::Supervisor, NodePart::Client]
        }
    }

    /// A mark for each application.
    pub fn marks(&self, apps: &[&App<'a>]) -> Result<Vec<Mark>> {
        apps.iter().map(|a| a.mark()).collect()
    }

    /// Adds a line to the table from what the applications have logged since their marks; fails if one does not go on.
    /// Returns the longest operation.
    pub fn judge(
        &mut self,
        fault: &str,
        times: usize,
        apps: &[&App<'a>],
        marks: &[Mark],
        note: &str,
    ) -> Result<Duration> {
        let mut errors = vec![];
        let mut longest = (Duration::ZERO, String::new());
        for (app, mark) in apps.iter().zip(marks) {
            app.progress(mark, LOOPS, PATIENCE).with_context(|| app.trouble(mark))?;
            let said = app.since(mark)?;
            self.names += said.names;
            errors.append(&mut said.errors.iter().map(|e| format!("{}: {e}", app.name)).collect());
            if said.longest.0 > longest.0 {
                longest = said.longest;
            }
        }
        for error in &errors {
            println!("    {error}");
        }
        let pause = longest.0;
        self.table.add(fault, times, errors.len(), longest, note);
        Ok(pause)
    }

    /// Kills parts of a node at once, waits until they are back and the applications went on.
    pub fn kill(&mut self, node: &str, parts: &[NodePart], apps: &[&App<'a>]) -> Result<()> {
        let names: Vec<&str> = parts.iter().map(|p| p.describe()).collect();
        let fault = format!("SIGKILL {}", names.join(" + "));
        if !self.wanted(&fault) {
            return Ok(());
        }
        self.step(&fault);
        let marks = self.marks(apps)?;
        let killed = self.agent.kill(node, parts)?;
        let back = self.agent.back(node, parts, &killed, PATIENCE)?;
        let note = format!("{} back after {:.1} s", processes(killed.len()), back.as_secs_f64());
        self.judge(&fault, 1, apps, &marks, &note).map(drop)
    }

    /// Runs `act`, and judges what the applications saw meanwhile.
    pub fn fault(
        &mut self,
        fault: &str,
        apps: &[&App<'a>],
        act: impl FnOnce(&mut Run<'a>) -> Result<String>,
    ) -> Result<()> {
        self.fault_within(fault, Duration::MAX, apps, act)
    }

    /// The same, and no operation of the applications may take longer than `most`. That guards against a hang: the time
    /// itself depends on the machine, and is a figure of the table.
    pub fn fault_within(
        &mut self,
        fault: &str,
        most: Duration,
        apps: &[&App<'a>],
        act: impl FnOnce(&mut Run<'a>) -> Result<String>,
    ) -> Result<()> {
        if !self.wanted(fault) {
            return Ok(());
        }
        self.step(fault);
        let marks = self.marks(apps)?;
        let began = Instant::now();
        let note = match act(self) {
            Ok(note) if note.is_empty() => format!("{:.1} s", began.elapsed().as_secs_f64()),
            Ok(note) => note,
            Err(e) => {
                println!("    FAILED: {e:#}");
                self.failures += 1;
                format!("FAILED: {}", e.to_string().lines().next().unwrap_or_default())
            }
        };
        let pause = self.judge(fault, 1, apps, &marks, &note)?;
        if pause > most {
            println!("    FAILED: an operation took {pause:.1?}, and may take {most:?}");
            self.failures += 1;
        }
        Ok(())
    }

    /// Runs `act`, then removes everything with the label of the step, also after an error. No more may be left then
    /// than there was before.
    pub fn tidy(&mut self, step: &str, act: impl FnOnce(&mut Run<'a>) -> Result<String>) -> Result<String> {
        let before = self.footprint()?;
        let result = act(self);
        let cleared = self.clear(step, &before);
        let (note, took) = (result?, cleared?);
        Ok(format!("{note}; deleted, and nothing left after {:.0} s", took.as_secs_f64()))
    }

    fn clear(&self, step: &str, before: &[String]) -> Result<Duration> {
        let (kinds, label) = ("statefulsets,pods,persistentvolumeclaims", format!("step={step}"));
        self.cluster.run(&["delete", kinds, "-n", APPS, "-l", &label, "--ignore-not-found", "--wait=false"])?;
        let (mut left, mut least, mut since) = (vec![], usize::MAX, Instant::now());
        let took = until_every(LOOK_AT_MANY, &format!("an end of {step} without leftovers"), CLEARED, || {
            left = beyond(self.footprint()?, before);
            if left.len() < least {
                (least, since) = (left.len(), Instant::now());
            }
            Ok(left.is_empty() || since.elapsed() > STANDSTILL)
        });
        let took = took.with_context(|| format!("left over: {left:#?}"))?;
        ensure!(left.is_empty(), "left over of {step}, for {STANDSTILL:?}: {left:#?}");
        Ok(took)
    }

    /// Kills all holders of a node at once: mounts are lost, applications see errors, and all works again without help.
    pub fn total_loss(&mut self, lost: &App<'a>, others: &[&App<'a>]) -> Result<()> {
        if !self.wanted("total loss") {
            return Ok(());
        }
        self.step("total loss");
        let holders = self.holders();
        let marks = self.marks(others)?;
        let mark = lost.mark()?;
        let began = Instant::now();
        let before = self.agent.mounts(&lost.node)?;
        let killed = self.agent.kill(&lost.node, &holders)?;
        until("errors of the applications", PATIENCE, || Ok(!lost.since(&mark)?.errors.is_empty()))?;
        let again = until(&format!("I/O of {} after the loss", lost.name), PATIENCE, || {
            let said = lost.since(&mark)?;
            Ok(said.restarted && said.loops > 0)
        });
        again.with_context(|| lost.trouble(&mark))?;
        let took = began.elapsed();
        self.agent.back(&lost.node, &holders, &killed, PATIENCE)?;
        let after = self.agent.mounts(&lost.node)?;
        ensure!(before == after, "mounts before {before:#?} and after {after:#?}");
        let said = lost.since(&mark)?;
        for error in &said.errors {
            println!("    expected: {}: {error}", lost.name);
        }
        let note = format!(
            "{} at once; lost pod: {} errors, its container writes again after {:.1} s, synced data intact; \
             other node:",
            processes(killed.len()),
            said.errors.len(),
            took.as_secs_f64()
        );
        self.judge("total loss: every holder of a node", 1, others, &marks, &note).map(drop)
    }

    /// Checks that nothing is left of volumes.
    pub fn leftovers(&mut self, release: &Release<'_>) -> Result<()> {
        self.step("looking for leftovers");
        let mut left = vec![];
        let took = until("an end without leftovers", PATIENCE, || {
            left = self.left(release)?;
            Ok(left.is_empty())
        });
        let took = took.with_context(|| format!("left over: {left:#?}"))?;
        let none = (Duration::ZERO, String::new());
        let note = format!(
            "after {:.1} s no volume, PV, VolumeAttachment, fuse pod, process, mount, staging directory, target, \
             record, object",
            took.as_secs_f64()
        );
        self.table.add("everything deleted", 1, 0, none, &note);
        Ok(())
    }

    fn left(&self, release: &Release<'_>) -> Result<Vec<String>> {
        let mut left = self.footprint()?;
        left.extend(release.objects()?.iter().map(|o| format!("object {o}")));
        Ok(left)
    }

    /// What volumes have in the cluster and on its nodes, without their objects.
    fn footprint(&self) -> Result<Vec<String>> {
        let mut all = deploy::driver_volumes(self.cluster)?;
        let known = deploy::ask_masters(self.cluster, &["volume", "list"])?;
        all.extend(known.as_array().context("volumes")?.iter().map(|v| format!("volume {} of the masters", v["name"])));
        let pods = self.cluster.list("pods", Some(FUSE), "").unwrap_or_default();
        all.extend(pods.iter().map(|p| format!("fuse pod {}", name(p))));
        for node in &self.cluster.nodes {
            all.extend(self.agent.mounts(node)?.iter().map(|m| format!("{node}: mount {m}")));
            for part in [NodePart::Supervisor, NodePart::Client] {
                let running = self.agent.processes(node, &[part])?;
                all.extend(running.iter().map(|_| format!("{node}: process of a {}", part.describe())));
            }
        }
        all.extend(self.agent.everywhere(LEFT)?.lines().map(str::to_owned));
        Ok(all)
    }
}

/// What is in `now` and not in `before`; what is there several times counts as often.
fn beyond(mut now: Vec<String>, before: &[String]) -> Vec<String> {
    for known in before {
        if let Some(at) = now.iter().position(|one| one == known) {
            now.swap_remove(at);
        }
    }
    now
}

/// Lists what volumes leave on a node: staging directories, targets, records, journals.
const LEFT: &str = "cd /proc/1/root/var/lib
    find kubelet/plugins/kubernetes.io/csi/csi.fusefs.io -mindepth 1 -maxdepth 1 2>/dev/null
    find kubelet/pods -maxdepth 4 -path '*/volumes/kubernetes.io~csi/*' 2>/dev/null | while read -r d; do
        [ ! -e \"$d/vol_data.json\" ] || ! grep -q csi.fusefs.io \"$d/vol_data.json\" || echo \"$d\"; done
    find fusefs-csi/records fusefs-csi/mounts -mindepth 1 2>/dev/null
    find fusefs-csi/hosts -mindepth 1 -maxdepth 1 2>/dev/null; true";

fn processes(n: usize) -> String {
    if n == 1 { "1 process,".into() } else { format!("{n} processes,") }
}
