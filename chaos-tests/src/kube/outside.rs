//! What nothing inside a cluster can do to it: cut its power, stop its API server. The environment has commands for it.

use super::cluster::var;
use anyhow::{Context, Result, ensure};
use std::{
    fs::File,
    io::{Read, Seek, Write},
    process::Command,
};

/// Longest time of such a command in seconds.
const SECONDS_MAX: &str = "600";

/// A command of the environment. In it `{node}` stands for the name of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutsideCommand {
    /// Cuts a node's power and starts it again.
    Reboot,
    /// Cuts a node's power.
    Off,
    /// Starts it again.
    On,
    /// Cuts the power of all nodes and of the control plane at once, and starts them again.
    Blackout,
    /// Stops the API server.
    ApiOff,
    /// Starts it again.
    ApiOn,
    /// Stops etcd.
    EtcdOff,
    /// Starts it again.
    EtcdOn,
    /// Runs the script on its standard input on a node, as root, without Kubernetes.
    Shell,
}

impl OutsideCommand {
    /// The variable that has the command.
    pub fn variable(self) -> &'static str {
        match self {
            OutsideCommand::Reboot => "FUSEFS_KUBE_NODE_REBOOT",
            OutsideCommand::Off => "FUSEFS_KUBE_NODE_OFF",
            OutsideCommand::On => "FUSEFS_KUBE_NODE_ON",
            OutsideCommand::Blackout => "FUSEFS_KUBE_BLACKOUT",
            OutsideCommand::ApiOff => "FUSEFS_KUBE_API_OFF",
            OutsideCommand::ApiOn => "FUSEFS_KUBE_API_ON",
            OutsideCommand::EtcdOff => "FUSEFS_KUBE_ETCD_OFF",
            OutsideCommand::EtcdOn => "FUSEFS_KUBE_ETCD_ON",
            OutsideCommand::Shell => "FUSEFS_KUBE_NODE_SHELL",
        }
    }

    /// Whether the environment has it.
    pub fn given(self) -> bool {
        var(self.variable()).is_some()
    }

    /// Runs it for a node with `input` on standard input; returns what it prints.
    pub fn run(self, node: &str, input: &str) -> Result<String> {
        let command = var(self.variable()).with_context(|| format!("{} is not set", self.variable()))?;
        let command = command.replace("{node}", node);
        // Files, not pipes: what the command leaves in the background may keep them open.
        let (mut script, mut said): (File, File) = (tempfile::tempfile()?, tempfile::tempfile()?);
        script.write_all(input.as_bytes())?;
        script.rewind()?;
        let status = Command::new("timeout")
            .args(["--kill-after=5", SECONDS_MAX, "sh", "-c", &command])
            .stdin(script)
            .stdout(said.try_clone()?)
            .status()
            .with_context(|| command.clone())?;
        ensure!(status.success(), "{command}: {status}");
        said.rewind()?;
        let mut text = String::new();
        said.read_to_string(&mut text)?;
        Ok(text)
    }
}
