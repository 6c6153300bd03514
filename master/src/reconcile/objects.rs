//! Lists the objects that partitions have records of.

use super::context::JobContext;
use fusefs_types::{
    ObjectId, PartitionId,
    backup::ObjectLife,
    cluster::{NodeCall, NodeReply},
};

/// Object ids asked for at once, and keys deleted at once (S3 takes 1000).
pub(super) const PAGE: u32 = 1000;

/// One page of the objects that a partition knows.
pub(super) async fn objects_of(
    cx: &JobContext<'_>,
    partition: PartitionId,
    after: Option<ObjectId>,
) -> Result<Vec<ObjectId>, String> {
    match cx.commands.command_leader(partition, &NodeCall::ListObjects(partition, after, PAGE)).await {
        Ok(NodeReply::Objects(objects)) => Ok(objects),
        Ok(_) => Err(format!("partition {partition} answers something else than was asked")),
        Err(r) => Err(format!("partition {partition} cannot be asked for its objects: {}", r.error)),
    }
}

/// One page of the objects that a partition knows, with their stamps.
pub(super) async fn lives_of(
    cx: &JobContext<'_>,
    partition: PartitionId,
    after: Option<ObjectId>,
    limit: u32,
) -> Result<Vec<ObjectLife>, String> {
    match cx.commands.command_leader(partition, &NodeCall::ObjectLives(partition, after, limit)).await {
        Ok(NodeReply::Lives(objects)) => Ok(objects),
        Ok(_) => Err(format!("partition {partition} answers something else than was asked")),
        Err(r) => Err(format!("partition {partition} cannot be asked for its objects: {}", r.error)),
    }
}
