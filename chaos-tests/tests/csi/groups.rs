//! Pods with and without `fsGroup` on one node. kubelet stages a volume once, for whichever comes first.

use super::on;
use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::csi::{
    driver::{Driver, Published},
    pod::PodView,
    process::Rig,
};
use fusefs_chaos_tests::s3double::vendors::{VendorBucket, VendorDouble};
use fusefs_proto::csi::{
    node_client::NodeClient,
    volume_capability::{AccessType, access_mode::Mode},
};
use tonic::Code;

/// Publishes the volume of `first` to another pod, which has this `fsGroup`.
fn publish_for_group(rig: &Rig, first: &Published, group: u32) -> Result<Result<Published, Code>> {
    let pod = format!("group-{group}");
    let published = Published { target: rig.target(0, &first.staged.volume.id, &pod), pod, ..first.clone() };
    std::fs::create_dir_all(published.target.parent().context("a parent")?)?;
    let mut request = rig.publish_request(&published);
    if let Some(AccessType::Mount(mount)) = request.volume_capability.as_mut().and_then(|c| c.access_type.as_mut()) {
        mount.volume_mount_group = group.to_string();
    }
    let publish = async |c| NodeClient::new(c).node_publish_volume(request.clone()).await;
    let reply = rig.caller.settled("NodePublish", &rig.nodes[0].plugin, publish)?;
    Ok(reply.map(|_| published).map_err(|status| status.code()))
}

pub fn a_pod_with_a_group_starts_after_one_without() -> Result<()> {
    on(1, |rig| {
        let volume = rig.create("groups", Mode::MultiNodeMultiWriter)?;
        let staged = rig.stage(&volume, 0)?;
        let backup = rig.publish(&staged, "backup", false)?;
        let application = publish_for_group(rig, &backup, 2000)?.map_err(|code| anyhow!("refused: {code:?}"))?;
        let pod = rig.pod(&application, PodView::Private)?;
        let script = r#"echo 1 >"$0/file" && stat -c %g "$0/file""#;
        let member = ["setpriv", "--reuid", "1000", "--regid", "1000", "--groups", "2000", "sh", "-c", script];
        let wrote = pod.namespace.run(&[&member[..], &[&pod.data.display().to_string()]].concat())?;
        ensure!(wrote == (true, "2000".to_owned()), "a member of the group: {wrote:?}");
        drop(pod);
        rig.kill_plugin(Some(0))?;
        ensure!(publish_for_group(rig, &backup, 3000)? == Err(Code::AlreadyExists), "a second group was admitted");
        [application, backup].iter().try_for_each(|published| rig.unpublish(published))?;
        rig.unstage(&staged)?;
        rig.delete(&volume)
    })
}

pub fn a_pod_with_only_a_group_edits_a_claim_of_the_documented_importing_class() -> Result<()> {
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations/import.md"))?;
    let class = manual.split_once("{name: lake, parameters: {").and_then(|(_, rest)| rest.split_once('}'));
    let pairs = class.context("the manual has no such class")?.0.split(", ").filter_map(|pair| pair.split_once(": "));
    let parameters = Vec::from_iter(pairs.map(|(key, value)| (key, value.trim_matches('"'))));
    let mut bucket = VendorBucket::default();
    for key in ["sets/top", "sets/d/edited", "sets/d/removed"] {
        bucket.put(key, "old ");
    }
    let lake = VendorDouble::start(bucket)?;
    on(1, |rig| {
        rig.stack.fusefs(&["source", "add", "lake", &format!("{}/lake", lake.endpoint()), "--anonymous"])?;
        let volume = rig.create_with("imported", Mode::MultiNodeMultiWriter, &parameters)?;
        let staged = rig.stage(&volume, 0)?;
        let backup = rig.publish(&staged, "backup", false)?;
        let application = publish_for_group(rig, &backup, 4711)?.map_err(|code| anyhow!("refused: {code:?}"))?;
        let pod = rig.pod(&application, PodView::Private)?;
        let script = r#"cd "$0"; for f in top d/edited d/made; do printf + >>$f; done; rm d/removed; cat top d/*"#;
        let member = ["setpriv", "--reuid", "1000", "--regid", "1000", "--groups", "4711", "sh", "-ec", script];
        let edited = pod.namespace.run(&[&member[..], &[&pod.data.display().to_string()]].concat())?;
        ensure!(edited == (true, "old +old ++".to_owned()), "a member of the group: {edited:?}");
        drop(pod);
        [application, backup].iter().try_for_each(|published| rig.unpublish(published))?;
        rig.unstage(&staged)?;
        rig.delete(&volume)
    })
}
