//! Quotas, the trash and imports.

use super::*;
use fusefs_chaos_tests::{
    stack::{BUCKET, scratch},
    versitygw,
};

#[test]
fn a_quota_refuses_files_also_after_kills() -> Result<()> {
    let mut stack = two_mounts(SINGLE, "")?;
    let dir = stack.at(0).join("limited");
    fs::create_dir(&dir)?;
    run(&stack, &format!("quota set {} --inodes 20", dir.display()))?;
    shell(&stack, 0, "cd limited; touch $(seq 10); sync .")?;
    kill_client(&stack, 0)?;
    kill_each_metanode(&mut stack)?;
    let mut names = 100..;
    eventually(HANG, || {
        let created = fs::write(dir.join(names.next().context("no name")?.to_string()), "");
        Ok(created.is_err_and(|e| e.raw_os_error() == Some(libc::EDQUOT)))
    })?;
    fs::write(stack.at(0).join("outside"), "").context("the quota limits another directory")
}

#[test]
fn a_removed_file_returns_from_the_trash_after_kills() -> Result<()> {
    let (mut stack, data) = (two_mounts(SINGLE, "--trash 1h")?, random(3, 1 << 20));
    fs::write(stack.at(0).join("report"), &data)?;
    // The trash takes younger files for temporary ones.
    shell(&stack, 0, "sleep 11; rm report; sync .")?;
    kill_client(&stack, 0)?;
    kill_each_metanode(&mut stack)?;
    run(&stack, &format!("trash restore {} report", stack.at(1).display()))?;
    ensure!(fs::read(stack.at(1).join("report"))? == data);
    Ok(())
}

#[test]
fn an_imported_file_is_edited_through_a_kill_and_its_source_stays() -> Result<()> {
    let (stack, dir, mut data) = (two_mounts(SINGLE, "")?, scratch()?, random(4, 1 << 20));
    let object = dir.path().join(BUCKET).join("d/object");
    fs::create_dir(dir.path().join(BUCKET))?;
    fs::write(dir.path().join("body"), &data)?;
    let source = versitygw::start(dir.path())?;
    let put = format!(
        "curl -sSf --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u {}:{} -X PUT -H content-type:a/b \
         -H x-amz-content-sha256:UNSIGNED-PAYLOAD --data-binary @body {}/{BUCKET}/d/object",
        source.access_key, source.secret_key, source.endpoint
    );
    sh(dir.path(), "sh", &["-c", &put])?;
    run(&stack, &format!("source add lake {}/{BUCKET}", source.endpoint))?;
    ensure!(json(&stack, "import lake work")?["created"] == 1);
    let mut application = Application::start(stack.at(0))?;
    application.does("f = open('d/object', O_RDWR); pwrite(f, b'edit', 5)")?;
    kill_client(&stack, 0)?;
    application.does("close(f)")?;
    ensure!(fs::read(&object)? == data, "the source was changed");
    data[5..9].copy_from_slice(b"edit");
    ensure!(fs::read(stack.at(1).join("d/object"))? == data);
    Ok(())
}
