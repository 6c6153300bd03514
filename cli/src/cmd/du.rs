//! `fusefs du`.

use crate::{
    args::PathArgs,
    cluster::ClusterClient,
    progress::Terminal,
    show::{bytes, json},
};
use anyhow::Result;
use fusefs_admin::files::{du::count_tree, place};
use fusefs_types::tree::TreeSum;
use serde_json::{Value, json as j};
use std::path::Path;

/// Executes the command.
pub async fn run(a: PathArgs) -> Result<()> {
    let place = place::find_settled(&Terminal, &a.path)?;
    let sum = count_tree(&*ClusterClient::new(&a.cluster)?, &place).await?;
    if a.output.json {
        return json(&value(&a.path, &sum));
    }
    println!("{} in {} files and {} directories, {} stored", bytes(sum.bytes), sum.files, sum.dirs, bytes(sum.stored));
    Ok(())
}

/// For scripts.
pub(super) fn value(path: &Path, sum: &TreeSum) -> Value {
    j!({"path": path.display().to_string(), "files": sum.files, "directories": sum.dirs, "bytes": sum.bytes,
        "stored_bytes": sum.stored})
}
