//! The tests of `kill_replay`, whose executable is also the workload process.

mod controls;
mod fence;
mod kills;
mod oracle;
mod outages;
mod remounts;
mod secrets;
mod shared;
mod upgrade;
mod world;

use fusefs_chaos_tests::{
    named_tests,
    runner::{self, NamedTest},
};
use std::process::ExitCode;

const TESTS: &[NamedTest] = named_tests! {
    oracle::the_workload_is_clean_on_a_local_disk,
    oracle::the_workload_is_clean_in_memory,
    oracle::every_injected_corruption_is_caught,
    oracle::every_change_of_the_tree_is_caught,
    oracle::the_workload_is_clean_on_a_quiet_mount,
    kills::a_hundred_kills_are_pauses_when_the_kernel_resends,
    #[ignore = "full: repeats a test for kernels before 6.9"]
    kills::a_hundred_kills_are_pauses_with_request_slots,
    #[ignore = "full: kills a client at every step of its start"]
    kills::every_step_of_a_resume_may_be_the_last,
    #[ignore = "full: repeats a test for kernels before 6.9"]
    kills::every_step_of_a_resume_from_slots_may_be_the_last,
    #[ignore = "full: repeats the kills for another process or namespace"]
    kills::the_keeper_may_be_killed,
    #[ignore = "full: repeats the kills for another process or namespace"]
    kills::the_supervisor_may_be_killed,
    #[ignore = "full: repeats the kills for another process or namespace"]
    kills::keeper_and_client_may_be_killed_in_turn,
    kills::a_client_that_answers_for_partitions_may_be_killed,
    kills::a_client_whose_closes_do_not_wait_may_be_killed,
    kills::upgrades_under_load_are_pauses,
    #[ignore = "full: repeats the kills for another process or namespace"]
    kills::an_application_in_a_private_mount_namespace_notices_nothing,
    kills::nothing_is_left_of_killed_processes,
    upgrade::a_rolling_upgrade_and_its_rollback_fail_no_call,
    #[ignore = "full: repeats the upgrade from a rare state"]
    upgrade::a_rolling_upgrade_of_partitions_whose_levels_lag_fails_no_call,
    #[ignore = "full: repeats a test of the snapshot's format with processes"]
    upgrade::the_last_release_reads_what_a_metanode_stores_before_the_levels_rise,
    shared::locks_between_two_mounts_survive_kills_of_both,
    #[ignore = "full: waits out an outage"]
    outages::a_leader_and_the_client_may_die_together,
    outages::a_leader_and_the_client_may_die_together_with_request_slots,
    #[ignore = "full: waits out an outage"]
    outages::ten_seconds_without_the_store_are_a_pause,
    #[ignore = "full: repeats a test for kernels before 6.9"]
    outages::five_seconds_without_the_store_are_a_pause_with_request_slots,
    outages::past_the_close_timeout_each_close_fails_once_and_nothing_is_lost,
    #[ignore = "full: waits out an outage"]
    outages::a_client_that_was_stopped_past_its_lease_goes_on,
    outages::blocked_applications_can_be_killed,
    outages::a_fenced_mount_answers_estale_and_unmounts,
    #[ignore = "full: remounts many times"]
    remounts::remounts_at_once_lose_nothing,
    #[ignore = "full: waits for secrets to expire"]
    secrets::each_secret_changes_three_times_while_the_mount_is_killed,
    #[ignore = "full: a negative control, which must fail"]
    controls::without_dedupe_applications_see_errors,
    #[ignore = "full: a negative control, which must fail"]
    controls::without_resend_applications_hang,
    #[ignore = "full: a negative control, which must fail"]
    controls::without_trunc_seq_replay_brings_cut_bytes_back,
    fence::without_a_fence_an_old_commit_lands,
};

/// Seed of this run: `FUSEFS_REPLAY_SEED`, or a fixed one per test.
fn seed(default: u64) -> u64 {
    std::env::var("FUSEFS_REPLAY_SEED").ok().and_then(|v| v.parse().ok()).unwrap_or(default)
}

pub fn main() -> ExitCode {
    runner::main(TESTS)
}
