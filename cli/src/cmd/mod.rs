//! One file per command.

mod backup;
mod bench;
#[cfg(all(target_os = "linux", feature = "csi"))]
mod ca_map;
mod complete;
mod context;
#[cfg(feature = "csi")]
mod csi;
#[cfg(all(target_os = "linux", feature = "csi"))]
mod csi_processes;
mod dev;
mod docs;
mod doctor;
#[cfg(target_os = "linux")]
mod du;
mod ending;
mod fsck;
#[cfg(all(test, target_os = "linux"))]
mod golden_tests;
#[cfg(target_os = "linux")]
mod handed;
mod helper;
mod import;
mod in_process;
#[cfg(target_os = "linux")]
mod info;
#[cfg(target_os = "linux")]
mod journal;
mod kernel_options;
mod key;
mod local;
mod masters;
#[cfg(target_os = "linux")]
mod metrics;
mod mount;
#[cfg(target_os = "linux")]
mod mount_processes;
mod mounted;
mod nfs_restart;
mod node;
mod odd_settings;
#[cfg(all(target_os = "linux", feature = "csi"))]
mod orphans;
#[cfg(all(test, target_os = "linux", feature = "csi"))]
mod pages_tests;
mod partition;
#[cfg(all(target_os = "linux", feature = "csi"))]
mod proofs;
#[cfg(target_os = "linux")]
mod quota;
mod recovery;
#[cfg(all(test, target_os = "linux", feature = "csi"))]
mod released_tests;
#[cfg(target_os = "linux")]
mod remount;
mod serve;
mod session;
#[cfg(target_os = "linux")]
mod signs;
mod snapshot;
mod source;
#[cfg(target_os = "linux")]
mod stats;
mod status;
mod status_volume;
mod store;
mod tls;
mod token;
mod top;
#[cfg(target_os = "linux")]
mod trace;
#[cfg(target_os = "linux")]
mod trash;
#[cfg(target_os = "linux")]
mod umount_helper;
mod unmounting;
#[cfg(all(test, target_os = "linux"))]
mod verdict_tests;
mod volume;
#[cfg(target_os = "linux")]
mod voucher;
#[cfg(target_os = "linux")]
mod warm;
mod watch;

use crate::{
    args::{Cli, CliCommand},
    process::{common_args, runtime},
};
use anyhow::Result;
use fusefs_admin::{externals, points, removal};
use fusefs_mount_host::end_signals;
use std::process::ExitCode;

pub use helper::{from_mount_helper, is_dry_run, is_mount_helper, is_remount};
#[cfg(target_os = "linux")]
pub use mount_processes::keeper_process;
#[cfg(target_os = "linux")]
pub use remount::remount;
#[cfg(target_os = "linux")]
pub use umount_helper::{is_umount_helper, umount_helper};

/// Executes the command line.
pub fn run(cli: Cli) -> Result<ExitCode> {
    if matches!(cli.command, CliCommand::Metanode(_)) {
        fusefs_metanode::use_one_arena();
    }
    let _held_back = crate::logging::start(&cli.log, cli.log_json);
    match cli.command {
        CliCommand::Bench(a) => bench::run(&a).map(done),
        CliCommand::Doctor(a) => doctor::run(&a).map(done),
        CliCommand::Context(c) => context::run(c).map(done),
        CliCommand::Key(c) => key::run(&c).map(done),
        CliCommand::Tls(c) => runtime()?.block_on(tls::run(c)).map(done),
        CliCommand::Complete { words } => complete::run(words).map(done),
        CliCommand::Completions { shell } => {
            complete::script(shell);
            Ok(ExitCode::SUCCESS)
        }
        CliCommand::Man { dir } => docs::man(&dir).map(done),
        CliCommand::Umount(a) => mounted::umount(&a).map(done),
        CliCommand::Mount(a) => mount::run(*a, common_args(&cli.log, cli.log_json)).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Metrics => {
            metrics::run();
            Ok(ExitCode::SUCCESS)
        }
        #[cfg(target_os = "linux")]
        CliCommand::Stats(a) => stats::run(&a).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Trace(a) => trace::run(a).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Trash(c) => trash::run(c).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Warm(a) => warm::run(&a).map(done),
        CliCommand::Top(a) => top::run(&a).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Journal(c) => journal::run(c).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Upgrade(a) => mounted::upgrade(&a).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Keeper(a) => mount_processes::keeper(&a).map(done),
        #[cfg(all(target_os = "linux", feature = "csi"))]
        CliCommand::NodeKeeper(a) => csi_processes::node_keeper(&a).map(done),
        #[cfg(all(target_os = "linux", feature = "csi"))]
        CliCommand::FusePod(a) => csi_processes::fuse_pod(&a, common_args(&cli.log, cli.log_json)).map(done),
        #[cfg(all(target_os = "linux", feature = "csi"))]
        CliCommand::Mountd(a) => csi_processes::mountd(&a, &common_args(&cli.log, cli.log_json)).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Adopt(a) => mount_processes::adopt(&a, common_args(&cli.log, cli.log_json)).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Client(a) => mount_processes::client(&a),
        #[cfg(target_os = "linux")]
        CliCommand::Vouch(a) => voucher::for_supervisor(&a).map(done),
        #[cfg(target_os = "linux")]
        CliCommand::KeeperVouch(a) => voucher::for_keeper(&a).map(done),
        CliCommand::Master(mut a) => match a.command.take() {
            Some(command) => runtime()?.block_on(masters::run(command)).map(done),
            None => ending::run(a.exit_with_parent, |end| serve::master(*a, end)).map(done),
        },
        CliCommand::Metanode(a) => ending::run(a.exit_with_parent, |end| serve::metanode(a, end)).map(done),
        other => runtime()?.block_on(run_async(other)),
    }
}

fn done((): ()) -> ExitCode {
    ExitCode::SUCCESS
}

async fn run_async(command: CliCommand) -> Result<ExitCode> {
    match command {
        CliCommand::Dev(a) => dev::run(*a).await.map(done),
        #[cfg(feature = "csi")]
        CliCommand::Csi(a) => csi::run(*a).await.map(done),
        CliCommand::Store(c) => store::run(c).await.map(done),
        CliCommand::Volume(c) => volume::run(c).await.map(done),
        CliCommand::Snapshot(c) => snapshot::run(c).await.map(done),
        CliCommand::Source(c) => source::run(c).await.map(done),
        CliCommand::Import(a) => import::run(a).await,
        CliCommand::Backup(c) => backup::run(c).await,
        CliCommand::Node(c) => node::run(c).await.map(done),
        CliCommand::Partition(c) => partition::run(c).await.map(done),
        CliCommand::Session(c) => session::run(c).await.map(done),
        CliCommand::Token(c) => token::run(c).await.map(done),
        CliCommand::Status(a) => status::run(a).await,
        CliCommand::Fsck(a) => fsck::run(a).await,
        #[cfg(target_os = "linux")]
        CliCommand::Info(a) => info::run(a).await.map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Du(a) => du::run(a).await.map(done),
        #[cfg(target_os = "linux")]
        CliCommand::Quota(c) => quota::run(c).await.map(done),
        // Commands that `run` executes, and on other systems than Linux those that need its /dev/fuse.
        _ => anyhow::bail!("this command does not exist on this system"),
    }
}
