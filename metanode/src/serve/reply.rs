//! What surrounds a reply: the head with clock and map, the lease when no master can give one, and forwarding to the
//! leader for clients and metanodes that do not reach it themselves.

use crate::{
    loads::{data_in, timed, work_in},
    node::Metanode,
    replica::Replica,
};
use fusefs_types::{
    FsError, Ino, PartitionId, RangeKey, SessionId, Token, VolumeId, limits,
    ops::{Envelope, Read, ReadReply, Refusal, Reply, ReplyHead, Write, WriteReply},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// How often this node looks whether it reaches the leader, while it passes a request on.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The sender of a request.
struct Asker {
    volume: VolumeId,
    session: SessionId,
    token: Token,
    /// Generation of its partition map, 0 = it has none.
    map_generation: u64,
    /// It wants to know whether its session lives.
    prove: bool,
}

impl Asker {
    fn of(envelope: &Envelope) -> Asker {
        let Envelope { volume, session, token, map_generation, prove, .. } = *envelope;
        Asker { volume, session, token, map_generation, prove: prove && session.0 != 0 }
    }
}

/// Whether a request was refused because of the very leader that it names.
fn is_led_by<T>(result: &Result<T, Refusal>, named: &str) -> bool {
    matches!(result, Err(r) if r.error == FsError::NotLeader && r.leader.as_deref() == Some(named))
}

impl Metanode {
    /// Serves a client's mutation ([`Metanode::write`]), with a head. If the request asks for it, this node passes it
    /// on to the leader as it came. The leader authenticates it, and executes it only once.
    pub async fn serve_write(self: &Arc<Self>, envelope: Envelope, write: Write) -> Reply<WriteReply> {
        let (asker, key) = (Asker::of(&envelope), write.route());
        self.rpcs.add(write.name());
        if let Err(refusal) = self.may_change(&envelope, &write).await {
            return self.reply(&asker, Err(refusal), |_| None);
        }
        let copy = (!envelope.relay.is_empty()).then(|| (envelope.clone(), write.clone()));
        let written = data_in(&write);
        let (result, busy) = timed(self.write(envelope, write)).await;
        self.sessions.loads.add(asker.session, Some(written), (&result, busy));
        match copy {
            Some((mut envelope, write)) if self.goes_on(&result, &envelope, key) => {
                let leader = std::mem::take(&mut envelope.relay);
                self.pass(&leader, self.outside.pass_write(&leader, envelope, &write)).await
            }
            _ => self.reply(&asker, result, |node| node.local(asker.volume, key)),
        }
    }

    /// Serves a query ([`Metanode::read`]) with a head, or passes it on as it does a mutation.
    pub async fn serve_read(
        self: &Arc<Self>,
        envelope: Envelope,
        partition: PartitionId,
        read: Read,
    ) -> Reply<ReadReply> {
        let (asker, key) = (Asker::of(&envelope), read.route());
        self.rpcs.add(read.without_lease().name());
        if let Err(refusal) = self.may_see(&envelope, &read).await {
            return self.reply(&asker, Err(refusal), |_| None);
        }
        let copy = (!envelope.relay.is_empty()).then(|| (envelope.clone(), read.clone()));
        let (result, busy) = timed(self.read(envelope, partition, read)).await;
        self.sessions.loads.add(asker.session, None, (&result, busy));
        match copy {
            Some((mut envelope, read)) if self.goes_on(&result, &envelope, key) => {
                let leader = std::mem::take(&mut envelope.relay);
                self.pass(&leader, self.outside.pass_read(&leader, envelope, partition, &read)).await
            }
            _ => self.reply(&asker, result, |node| node.replica_for(asker.volume, partition, key)),
        }
    }

    /// Serves write-behind operations ([`Metanode::write_behind`]) with a head, or passes them on as it does a
    /// mutation. Their partition counts them, so a second copy is harmless.
    pub async fn serve_write_behind(
        self: &Arc<Self>,
        envelope: Envelope,
        partition: PartitionId,
        batch: WriteBehindBatch,
        opened: Vec<Ino>,
    ) -> Reply<WriteBehindReply> {
        let (asker, work) = (Asker::of(&envelope), work_in(&batch));
        self.rpcs.add("batch");
        let copy = (!envelope.relay.is_empty()).then(|| (envelope.clone(), batch.clone(), opened.clone()));
        let (result, busy) = timed(self.write_behind(envelope, partition, batch, opened)).await;
        self.sessions.loads.add_batch(asker.session, work, (&result, busy));
        match copy {
            Some((mut envelope, batch, opened)) if is_led_by(&result, &envelope.relay) => {
                let leader = std::mem::take(&mut envelope.relay);
                let call = self.outside.pass_write_behind(&leader, envelope, partition, (&batch, &opened));
                self.pass(&leader, call).await
            }
            _ => self.reply(&asker, result, |node| node.replica(partition)),
        }
    }

    /// The same for a step of another partition's transaction ([`Metanode::peer`]): a second copy is harmless.
    pub async fn serve_peer(self: &Arc<Self>, envelope: Envelope, message: TxnMessage) -> Reply<PartReply> {
        let (asker, key) = (Asker::of(&envelope), message.route());
        let copy = (!envelope.relay.is_empty()).then(|| (envelope.clone(), message.clone()));
        let result = self.peer(envelope, message).await;
        match copy {
            Some((mut envelope, message)) if self.goes_on(&result, &envelope, key) => {
                let leader = std::mem::take(&mut envelope.relay);
                self.pass(&leader, self.outside.pass_step(&leader, envelope, &message)).await
            }
            _ => self.reply(&asker, result, |_| None),
        }
    }

    /// Whether a request that names a leader goes on to it: it was refused because of this very leader. Requests of
    /// other metanodes, which alone have no session, go on from here, too, if no replica is here that could know
    /// better. A client takes the refusal for what it is: its map is old.
    fn goes_on<T>(&self, result: &Result<T, Refusal>, asked: &Envelope, key: RangeKey) -> bool {
        let elsewhere = matches!(result, Err(r) if r.error == FsError::WrongRange) && asked.session.0 == 0;
        is_led_by(result, &asked.relay) || (elsewhere && self.local(asked.volume, key).is_none())
    }

    /// Passes a request on, as long as the other metanode can be reached from here: a leader that no metanode reaches
    /// transfers leadership, and the sender must not wait for it.
    pub(crate) async fn pass<T>(&self, leader: &str, pass: impl Future<Output = Reply<T>>) -> Reply<T> {
        let cut_off = async {
            while self.host.reaches(leader) {
                tokio::time::sleep_until(Instant::now() + LOOK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            reply = pass => reply,
            () = cut_off => Reply { head: ReplyHead::default(), result: Err(FsError::Unavailable.into()) },
        }
    }

    fn replica_for(&self, volume: VolumeId, partition: PartitionId, key: RangeKey) -> Option<Arc<Replica>> {
        if partition.0 == 0 { self.local(volume, key) } else { self.replica(partition) }
    }

    /// Head of a reply, for a sender with a valid credential only.
    pub fn head(&self, volume: VolumeId) -> ReplyHead {
        let (hlc, level) = (self.seen(volume), self.level(volume));
        ReplyHead {
            hlc,
            map_generation: self.map_generation(volume),
            lease_ms: 0,
            level,
            time_ns: self.clock.wall_ns(),
        }
    }

    fn reply<T>(
        &self,
        asker: &Asker,
        result: Result<T, Refusal>,
        replica: impl FnOnce(&Metanode) -> Option<Arc<Replica>>,
    ) -> Reply<T> {
        if matches!(&result, Err(r) if r.error == FsError::Unauthenticated) {
            return Reply { head: ReplyHead::default(), result };
        }
        let mut head = self.head(asker.volume);
        if asker.map_generation != 0 && asker.map_generation != head.map_generation {
            self.maps.doubt(asker.volume);
        }
        if result.is_ok() && asker.prove {
            head.lease_ms = replica(self).map_or(0, |replica| self.lease(asker, &replica));
        }
        Reply { head, result }
    }

    /// The lease in ms of a session that this replica knows to live, while it surely leads; else 0. A partition that
    /// does not know the session proves nothing.
    fn lease(&self, asker: &Asker, replica: &Replica) -> u32 {
        let highest = replica.group.read_leased(|m| m.partition()?.session_token(asker.session));
        let fenced = replica.check_fence(asker.session).is_err();
        if fenced || !matches!(highest, Some(Ok(token)) if asker.token >= token) {
            return 0;
        }
        self.sessions.hear(asker.session, asker.token);
        limits::LEASE_MS as u32
    }
}
