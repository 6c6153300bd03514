//! Small writes become one put: what the blob file holds after restarts from every mixture of checkpoint and log.

use crate::local::{commit, content};
use crate::world::*;
use bytes::Bytes;
use fusefs_types::{
    Ino, PartitionId, Rng,
    ops::{Append, NewNode, Piece, Write},
};

/// Checks: SEMANTICS file-sizes.
#[tokio::test(start_paused = true)]
async fn joined_puts_survive_checkpoints_and_replays() {
    for seed in 1..=6 {
        let world = World::new(1, 1).await;
        let client = Client::new(&world, 1);
        let rng = SimRng::new(seed);
        let f = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
        let mut want: Vec<u8> = Vec::new();
        for i in 0..400u64 {
            let byte = i as u8 | 1;
            let len = 1 + (rng.next_u64() % 200) as usize;
            if rng.next_u64().is_multiple_of(2) {
                let pieces = vec![Piece::Inline { offset: 0, bytes: Bytes::from(vec![byte; len]) }];
                client.write(Write::Append(Append::new(f, pieces, len as u64))).await.unwrap();
                want.extend(vec![byte; len]);
            } else {
                let at = rng.next_u64() as usize % (want.len() + 50);
                client.write(commit(f, at as u64, &vec![byte; len])).await.unwrap();
                want.resize(want.len().max(at + len), 0);
                want[at..at + len].fill(byte);
            }
            if rng.next_u64().is_multiple_of(40) {
                let group = world.node(0).host().group(PartitionId(1)).unwrap();
                group.checkpoint().await.unwrap();
            }
            if rng.next_u64().is_multiple_of(60) {
                world.stop(0).await;
                world.start(0).await;
                assert!(content(&client, f).await == want, "seed {seed} after {i} writes and a restart");
            }
        }
        assert!(content(&client, f).await == want, "seed {seed}");
        assert_eq!(world.fsck().await, Vec::<String>::new(), "seed {seed}");
    }
}
