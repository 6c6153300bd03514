//! The tests of `csi_chaos`, whose executable is also the workload process in the pods.

mod cache;
mod eviction;
mod fence;
mod groups;
mod handed;
mod journals;
mod kills;
mod locks;
mod loss;
mod smoke;
mod steps;
mod transfer;

use anyhow::Result;
use fusefs_chaos_tests::{
    csi::process::{Rig, Runtime},
    named_tests, needs,
    replay::now_ns,
    runner::{self, NamedTest},
};
use std::process::ExitCode;

const TESTS: &[NamedTest] = named_tests! {
    smoke::pods_notice_nothing_while_each_part_of_the_driver_is_killed,
    smoke::the_plugin_mounts_and_binds_again_after_all_holders_are_killed,
    #[ignore = "full: repeats a smoke test with 64 kills"]
    kills::pods_notice_nothing_while_everything_is_killed,
    #[ignore = "full: repeats a test with the other runtime"]
    kills::handed_over_pods_notice_nothing_while_everything_is_killed,
    loss::total_loss_converges,
    #[ignore = "full: repeats a test with the other runtime"]
    loss::handed_over_total_loss_converges,
    handed::handed_over_journals_are_replayed_or_parked,
    #[ignore = "full: repeats a test with the other runtime"]
    handed::a_host_that_dies_before_it_serves_leaves_no_mount,
    #[ignore = "full: kills a plugin at every step of every call"]
    steps::every_step_of_every_call_may_be_the_last,
    steps::a_panic_fails_only_its_call,
    journals::unpublishing_commits_closed_files_and_shared_claims_get_a_warning,
    journals::a_late_replay_spares_what_another_node_has_written_also_after_a_reboot,
    transfer::a_plugin_may_die_while_it_transfers_a_mount,
    #[ignore = "full: tries every access mode"]
    fence::access_modes_hold_between_nodes,
    fence::a_detached_node_that_comes_back_cannot_write,
    #[ignore = "full: waits out an eviction"]
    eviction::only_a_frozen_node_is_evicted_and_its_pods_get_their_mount_back,
    #[ignore = "full: waits for five minutes"]
    eviction::no_call_fails_while_plugin_and_mount_host_are_down_for_five_minutes,
    cache::a_pod_that_is_scheduled_again_reads_its_model_with_no_get,
    #[ignore = "full: fills the node cache"]
    cache::volumes_share_one_limit_and_take_their_caches_with_them,
    #[ignore = "full: a rare option of a claim"]
    locks::local_locks_are_for_volumes_of_one_node,
    groups::a_pod_with_a_group_starts_after_one_without,
    groups::a_pod_with_only_a_group_edits_a_claim_of_the_documented_importing_class,
};

/// Seed of this run: `FUSEFS_CSI_SEED`, or a fixed one per test.
fn seed(default: u64) -> u64 {
    std::env::var("FUSEFS_CSI_SEED").ok().and_then(|v| v.parse().ok()).unwrap_or(default)
}

/// Runs a scenario on a rig whose nodes mount by themselves.
fn on(nodes: usize, scenario: impl FnOnce(&Rig) -> Result<()>) -> Result<()> {
    on_runtime(Runtime::Process, nodes, scenario)
}

/// Runs a scenario on a rig; after a failure the logs are kept.
fn on_runtime(runtime: Runtime, nodes: usize, scenario: impl FnOnce(&Rig) -> Result<()>) -> Result<()> {
    needs::root("mount namespaces")?;
    let rig = Rig::start(nodes, runtime)?;
    let result = scenario(&rig);
    if result.is_err() {
        rig.keep_logs();
        for daemon in rig.daemons() {
            println!("the log of {} ends with:\n{}", daemon.name, daemon.log_tail());
        }
    }
    result
}

fn seconds(since: u64) -> f64 {
    (now_ns() - since) as f64 / 1e9
}

pub fn main() -> ExitCode {
    runner::main(TESTS)
}
