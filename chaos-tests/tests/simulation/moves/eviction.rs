//! A machine with a lock is cut off while a standby waits, under faults of the servers, and returns. The volume has
//! no setting.

use super::{
    cluster::{MoveCluster, NODES, VOLUME},
    situations::{ask, envelope, partition_of, work},
};
use crate::sim::{
    SimOutcome,
    env::{SimRng, pause_ms},
    nodes::Who,
    work::create,
};
use fusefs_meta_client::MetaClient;
use fusefs_metanode::Injected;
use fusefs_types::{
    Ino, MountId,
    cluster::{MasterCall, SessionRequest},
    lock::{LOCK_END, LockOp, LockOwner, LockSpace, SetLock},
    ops::{Envelope, NewNode, Write, WriteReply},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The mount of the first client.
const HOLDER: MountId = MountId(0x1000);
/// A pause that must evict no session.
const PAUSE_S: u64 = 300;

/// Plays one seed. `skips_fences` injects a bug.
pub async fn play(seed: u64, skips_fences: bool) -> Result<SimOutcome, String> {
    let cluster = MoveCluster::new(seed, Injected::default()).await?;
    cluster.masters.skips_fences.store(skips_fences, Ordering::Relaxed);
    let result = Box::pin(history(&cluster, seed)).await;
    cluster.end();
    cluster.net.violations().into_iter().next().map_or(result, Err).map(|()| SimOutcome::default())
}

async fn history(c: &Arc<MoveCluster>, seed: u64) -> Result<(), String> {
    let (holder, bases) = work(c, seed).await?;
    let pair = Rivals { c, holder, standby: c.mount(1).await?, bases, rng: SimRng::new(seed ^ 0xe71c) };
    if !pair.locks(&pair.holder).await? {
        return Err("the first lock is refused".into());
    }
    pair.pause(seed % 4).await?;
    pair.die(if seed % 6 == 3 { 3 } else { seed % 3 }).await?;
    c.net.heal();
    pause_ms(10_000).await;
    let (session, token, client) = (pair.holder.grant().session, pair.holder.grant().token, String::new());
    let request = SessionRequest { volume: VOLUME.into(), mount: HOLDER, session, token, client, read_only: false };
    ask(c, MasterCall::MayReturn(request)).await?;
    match pair.holder.ended() && !pair.locks(&*c.mount(2).await?).await? {
        true => Ok(()),
        false => Err("the machine returns with its session or its lock".into()),
    }
}

struct Rivals<'a> {
    c: &'a Arc<MoveCluster>,
    holder: Arc<MetaClient>,
    standby: Arc<MetaClient>,
    /// A directory of each partition. The lock is on the first.
    bases: Vec<Ino>,
    rng: Arc<SimRng>,
}

impl Rivals<'_> {
    async fn locks(&self, client: &MetaClient) -> Result<bool, String> {
        let (ino, owner) = (self.bases[0], LockOwner { space: LockSpace::Flock, id: 1 });
        let lock = SetLock {
            ino,
            owner,
            start: 0,
            end: LOCK_END,
            op: LockOp::Write,
            pid: 1,
            wait: false,
            memory: Default::default(),
        };
        match timeout(Duration::from_secs(10), client.write_internal(Write::SetLock(lock))).await {
            Ok(Err(error)) => Err(format!("a lock: {error}")),
            tried => Ok(matches!(tried, Ok(Ok(WriteReply::Locked { .. })))),
        }
    }

    /// Whether the standby gets the lock within so many seconds.
    async fn takes_over(&self, seconds: u64) -> Result<bool, String> {
        let end = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < end {
            if self.locks(&self.standby).await? {
                return Ok(true);
            }
            pause_ms(500).await;
        }
        Ok(false)
    }

    fn isolate(&self, who: Who) {
        for other in (0..NODES).map(Who::Node).chain([Who::Master, Who::Client(0), Who::Client(1)]) {
            self.c.net.cut(who, other);
            self.c.net.cut(other, who);
        }
    }

    /// The holder is silent while no one waits, its machine vouches, or the masters or the metanodes receive nothing.
    async fn pause(&self, kind: u64) -> Result<(), String> {
        self.isolate(Who::Client(0));
        match kind {
            0 => pause_ms(PAUSE_S * 1000).await,
            1 => {
                for _ in 0..PAUSE_S / 5 {
                    ask(self.c, MasterCall::Vouch(HOLDER, 0)).await?;
                    self.takes_over(5).await?;
                }
            }
            _ => {
                self.takes_over(20).await?;
                (0..NODES).for_each(|n| self.isolate(if kind == 2 { Who::Master } else { Who::Node(n) }));
                self.takes_over(PAUSE_S).await?;
            }
        }
        self.c.net.heal();
        if self.takes_over(20).await? { Err(format!("a pause of kind {kind} has evicted the holder")) } else { Ok(()) }
    }

    /// The holder stays away, beside no fault, a failover, a partition that learns of the end late, or an outage of the
    /// masters, from whose end the time counts.
    async fn die(&self, kind: u64) -> Result<(), String> {
        self.isolate(Who::Client(0));
        let (mut died, far) = (Instant::now(), partition_of(self.c, self.bases[self.bases.len() - 1])?.id);
        if self.takes_over(5 + self.rng.below(40)).await? {
            return Err("the holder is evicted early".into());
        }
        let leads = |n: &usize| {
            self.c.net.nodes.live(*n).and_then(|live| live.core.host().group(far)).is_some_and(|g| g.status().is_leader)
        };
        let leader = (0..NODES).find(leads).ok_or("no leader")?;
        match kind {
            0 => {}
            1 => self.c.kill(leader, None),
            2 => self.c.masters.delay_orders(far, 30_000 + 60_000 - died.elapsed().as_millis() as u64),
            _ => {
                self.isolate(Who::Master);
                if self.takes_over(PAUSE_S).await? {
                    return Err("the holder has lost its lock without the masters".into());
                }
                self.c.net.heal();
                self.isolate(Who::Client(0));
                died = Instant::now();
            }
        }
        let limit_s = [70, 75, 150, 70][kind as usize];
        if !self.takes_over(limit_s - died.elapsed().as_secs()).await? {
            return Err(format!("the standby still waits after {limit_s} s, with a fault of kind {kind}"));
        }
        for live in self.c.net.nodes.all() {
            for base in &self.bases {
                let late = Envelope { op: Some(self.holder.next_internal_op()), ..envelope(&self.holder) };
                if live.core.serve_write(late, create(*base, "late", NewNode::File)).await.result.is_ok() {
                    return Err("a write of the holder lands after the standby has its lock".into());
                }
            }
        }
        Ok(())
    }
}
