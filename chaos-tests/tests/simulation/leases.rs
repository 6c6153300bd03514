//! Clients that serve lookups from memory while a lease holds (PROTOCOL 53), and change the same names. Their replies
//! must be linearizable like all else.

use crate::sim::{
    env::{SimRng, pause_ms},
    work::{SimClient, create, rename, unlink},
};
use fusefs_types::{
    Ino,
    ops::{NewNode, RenameMode, WriteReply},
};
use std::sync::Arc;
use tokio::time::Instant;

/// A directory in which a change has waited gets no lease for long. So the clients go on to the next one together.
const DIRS: usize = 12;
const STAY_MS: u128 = 500;
const FILES: [&str; 2] = ["x", "y"];
/// Operations of a client, and the longest pause behind one.
const STEPS: u64 = 100;
const PAUSE_MS: u64 = 120;

/// Makes the directories, in all partitions.
pub async fn found(worker: &mut SimClient) -> Result<Vec<Ino>, String> {
    let mut dirs = Vec::new();
    for (n, base) in (0..DIRS).zip(worker.bases().into_iter().cycle()) {
        match worker.write(create(base, &format!("leased{n}"), NewNode::Directory)).await {
            Ok(WriteReply::Created { attr, .. }) => dirs.push(attr.ino),
            odd => return Err(format!("mkdir answered {odd:?}")),
        }
    }
    Ok(dirs)
}

/// Mostly reads; the search judges each reply.
pub async fn run(mut worker: SimClient, rng: Arc<SimRng>, dirs: Vec<Ino>) -> Result<SimClient, String> {
    let begun = Instant::now();
    for _ in 0..STEPS {
        let now = (begun.elapsed().as_millis() / STAY_MS) as usize;
        let (dir, before) = (dirs[now % DIRS], dirs[(now + DIRS - 1) % DIRS]);
        let [x, y] = [(); 2].map(|()| rng.pick(&FILES).unwrap_or_default());
        let write = match rng.below(24) {
            0 | 1 => Some(create(dir, x, NewNode::File)),
            2 => Some(unlink(dir, x, false)),
            3 => Some(rename((before, x), (dir, y), RenameMode::Replace)),
            4 => Some(rename((dir, x), (before, y), RenameMode::Replace)),
            _ => None,
        };
        match write {
            Some(write) => drop(worker.write(write).await),
            None => drop(worker.lookup(dir, x).await?),
        }
        pause_ms(rng.below(PAUSE_MS)).await;
    }
    Ok(worker)
}
