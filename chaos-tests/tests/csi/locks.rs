//! Local locks, asked for by a volume's context or by a mount option.

use super::on_runtime;
use anyhow::{Result, ensure};
use fusefs_chaos_tests::csi::{driver::Driver, process::Runtime};
use fusefs_proto::csi::volume_capability::access_mode::Mode;

pub fn local_locks_are_for_volumes_of_one_node() -> Result<()> {
    on_runtime(Runtime::Mountd, 1, |rig| {
        let usual = rig.create("locks", Mode::SingleNodeMultiWriter)?;
        let (mut by_context, mut by_option) = (usual.clone(), usual.clone());
        by_context.context.insert("localLocks".into(), "true".into());
        by_option.flags.push("local_locks".into());
        for (mut volume, is_local) in [(usual, false), (by_context, true), (by_option, true)] {
            let staged = rig.stage(&volume, 0)?;
            let file = staged.staging.join("lock").display().to_string();
            // The kernel lists only the locks that it keeps.
            let script = r#"exec 9>"$0"; flock 9 && cat /proc/self/fdinfo/9"#;
            let (is_locked, said) = rig.nodes[0].namespace.run(&["sh", "-c", script, &file])?;
            ensure!(is_locked && said.contains("FLOCK") == is_local, "{said}");
            rig.unstage(&staged)?;
            if is_local {
                volume.mode = Mode::MultiNodeMultiWriter;
                ensure!(rig.stage(&volume, 0).is_err_and(|e| e.to_string().contains("ReadWriteOnce")));
                rig.detach(&volume.id, 0)?;
            }
        }
        Ok(())
    })
}
