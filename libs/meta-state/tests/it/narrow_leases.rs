//! A model of narrow read leases: the leader's table and a real partition, with ideal clients. Overlapping commands are
//! applied in any order, and a cache under a valid lease must equal the partition after each of them.

use crate::{read_leases::cacheable, util::*};
use fusefs_meta_state::{ChangeAuthor, ChangeRing, CommandTicket, Footprint, LEVEL, NarrowLeaseBug, NarrowLeases};
use fusefs_types::{
    Attr, Hlc, Incarnation, Ino, SessionId, Token,
    command::Body,
    ops::*,
    read_lease::InodeChange,
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 300;
const STEPS: u32 = 400;
const CLIENTS: usize = 3;
const NAMES: [&str; 3] = ["a", "b", "c"];
const LEASE_MS: u64 = 300;

#[derive(Default)]
struct ModelClient {
    incarnation: u32,
    count: Option<u64>,
    table: u64,
    valid_until_ms: u64,
    cache: BTreeMap<Ino, (Attr, Option<Vec<DirEntry>>)>,
}

/// A command that is unapplied, or whose caller has not seen its result.
struct ModelCommand {
    body: Option<Body>,
    /// The client and its incarnation. None: the cluster.
    sender: Option<(usize, u32)>,
    /// None: its caller has gone away, and it is in doubt.
    ticket: Option<CommandTicket>,
    free_ms: u64,
}

struct LeaseModel {
    rig: Rig,
    leases: NarrowLeases,
    ring: ChangeRing,
    clients: [ModelClient; CLIENTS],
    commands: Vec<ModelCommand>,
    dirs: [Ino; 2],
    inos: Vec<Ino>,
    now_ms: u64,
    random: u64,
    counts: BTreeMap<&'static str, u64>,
}

fn identity(client: usize, incarnation: u32) -> (SessionId, Token) {
    (SessionId(100 + client as u128), Token { attach: 0, incarnation: Incarnation(incarnation) })
}

impl LeaseModel {
    fn new(seed: u64, bug: Option<NarrowLeaseBug>) -> LeaseModel {
        let mut rig = Rig::new();
        rig.internal(Internal::SetLevel { level: LEVEL }).unwrap();
        let dirs = ["one", "two"].map(|name| rig.mkdir(ROOT, name));
        let files = dirs.iter().flat_map(|dir| NAMES.map(|name| rig.file(*dir, name)));
        let inos = files.chain(dirs).chain([ROOT]).collect();
        let leases = NarrowLeases::new(0).for_tests(seed.is_multiple_of(4).then_some(4), bug);
        let (ring, clients, commands, counts) = Default::default();
        LeaseModel { rig, leases, ring, clients, commands, dirs, inos, now_ms: 0, random: seed, counts }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn count(&mut self, what: &'static str, has_happened: bool) {
        *self.counts.entry(what).or_default() += u64::from(has_happened);
    }

    fn any_name(&mut self) -> (Ino, fusefs_types::Name) {
        let (dir, file) = (self.below(2), self.below(NAMES.len()));
        (self.dirs[dir], name(NAMES[file]))
    }

    fn any_inode(&mut self) -> Ino {
        let named = self.inos.iter().copied().filter(|ino| cacheable(&self.rig.p, *ino).is_some());
        let named: Vec<Ino> = named.collect();
        named[self.below(named.len())]
    }

    fn any_write(&mut self) -> Write {
        let ((parent, name), (new_parent, new_name), ino) = (self.any_name(), self.any_name(), self.any_inode());
        match self.below(12) {
            0..=2 => {
                let node = NewNode::File;
                Write::Create(Create { parent, name, node, mode: 0o644, masked: 0, uid: 0, gid: 0, exclusive: true })
            }
            3 | 4 => Write::Unlink(Unlink { parent, name, directory: false }),
            5 | 6 => Write::Rename(Rename { parent, name, new_parent, new_name, mode: RenameMode::Replace }),
            7 => Write::Rename(Rename { parent, name, new_parent, new_name, mode: RenameMode::Exchange }),
            8 => Write::Link(Link { ino, parent, name }),
            _ => Write::SetAttr(SetAttr { ino, uid: Some(self.below(1000) as u32), ..SetAttr::default() }),
        }
    }

    /// A delegate removes a name and returns the directory.
    fn batch(&mut self, delegation: u64, parent: Ino) -> Body {
        let name = self.any_name().1;
        let found = self.rig.p.find(parent, &name).map(|(_, entry)| entry.ino.0);
        let unlink = found.map(|_| WriteBehindBody::Write(Write::Unlink(Unlink { parent, name, directory: false })));
        let (told, found) = (Hlc(self.rig.clock), Vec::from_iter(found));
        let op = |body| WriteBehindOp { told, makes: Ino(0), print: 0, found: found.clone(), body };
        let ops = unlink.into_iter().chain([WriteBehindBody::Return(parent)]).map(op).collect();
        let mut batch = WriteBehindBatch { session: SESSION, token: token(), delegation, first: 1, ops, ends: false };
        batch.first += self.rig.p.standing(&batch).map_or(0, |reply| reply.watermark);
        Body::WriteBehind(batch)
    }

    fn any_body(&mut self) -> Body {
        let dir = self.any_name().0;
        match (self.rig.p.delegated_dir(dir), self.below(16)) {
            (Some(delegated), 0..=2) => Body::Internal(Internal::Revoke { delegation: delegated.delegation, term: 1 }),
            (Some(delegated), _) => self.batch(delegated.delegation, dir),
            (None, 0) => Body::Client(self.rig.caller(), Write::Delegate(Delegate { dir, known: 0 })),
            (None, _) => Body::Client(self.rig.caller(), self.any_write()),
        }
    }

    /// The partition knows one session, and the table sees those of the clients.
    fn begin(&mut self, client: usize) {
        let (body, is_transaction) = (self.any_body(), self.below(24) == 0);
        let sender = (!matches!(body, Body::Internal(_))).then_some((client, self.clients[client].incarnation));
        let mut as_sent = body.clone();
        let (session, token) = identity(client, self.clients[client].incarnation);
        match &mut as_sent {
            Body::Client(caller, _) => (caller.session, caller.token) = (session, token),
            Body::WriteBehind(batch) => (batch.session, batch.token) = (session, token),
            Body::Internal(_) => {}
        }
        if sender.is_some() {
            self.clients[client].valid_until_ms = 0;
        }
        let footprint = || if is_transaction { Footprint::Unbounded } else { self.rig.p.footprint(&body) };
        let admission = self.leases.begin(ChangeAuthor::of(&as_sent).unwrap(), self.now_ms, footprint);
        assert!(admission.free_ms <= self.now_ms + LEASE_MS, "a command waits for more than one lease");
        self.count("waits", admission.free_ms > self.now_ms);
        self.count("bypasses", admission.bypasses_lease);
        let (ticket, free_ms) = (Some(admission.ticket), admission.free_ms);
        self.commands.push(ModelCommand { body: Some(body), sender, ticket, free_ms });
    }

    /// Takes a command one step further.
    fn advance(&mut self, at: usize) {
        let is_abandoned = self.below(16) == 0;
        let command = &mut self.commands[at];
        if self.now_ms < command.free_ms {
            return;
        }
        if is_abandoned && let Some(ticket) = command.ticket.take() {
            self.leases.end(ticket, true);
        } else if let Some(body) = command.body.take() {
            let is_batch = matches!(body, Body::WriteBehind(_));
            self.rig.apply(body);
            let changed = self.rig.last.take().unwrap().changed;
            self.count("batches", is_batch && !changed.is_empty());
            self.ring.push(&changed);
            let new: Vec<Ino> =
                changed.iter().map(|change| change.ino).filter(|ino| !self.inos.contains(ino)).collect();
            self.inos.extend(new);
        } else if let Some(ticket) = self.commands.remove(at).ticket {
            self.leases.end(ticket, false);
        }
    }

    fn read(&mut self, at: usize) {
        let (session, token) = identity(at, self.clients[at].incarnation);
        if self.commands.iter().any(|command| command.sender == Some((at, token.incarnation.0))) {
            return;
        }
        let (ino, count, now_ms) = (self.any_inode(), self.ring.push(&[]), self.now_ms);
        self.leases.sync(count, |from| self.ring.between(from, count));
        let is_settled = self.commands.iter().all(|command| command.ticket.is_some() || command.body.is_none());
        if !self.leases.is_open(session, now_ms, || is_settled, |_| false) {
            return;
        }
        let candidates = BTreeSet::from_iter(self.rig.p.may_lease_inode(ino, Hlc(u64::MAX)).then_some(ino));
        let (table, covered) = self.leases.grant((session, token), (now_ms, now_ms + LEASE_MS), candidates);
        self.count("covered amid commands", !covered.is_empty() && !self.commands.is_empty());
        let client = &mut self.clients[at];
        match self.ring.between(client.count, count).filter(|_| table == client.table) {
            Some(changes) => changes.iter().for_each(|change| _ = client.cache.remove(&change.ino)),
            None => client.cache.clear(),
        }
        (client.count, client.table, client.valid_until_ms) = (Some(count), table, now_ms + LEASE_MS);
        client.cache.extend(covered.into_iter().map(|ino| (ino, cacheable(&self.rig.p, ino).unwrap())));
    }

    fn step(&mut self) {
        let (client, command) = (self.below(CLIENTS), self.below(self.commands.len().max(1)));
        match self.below(64) {
            0..=7 if self.commands.len() < 3 => self.begin(client),
            8..=25 if !self.commands.is_empty() => self.advance(command),
            26..=31 => self.now_ms += self.below(400) as u64,
            // Packing waits for no lease, but lists the inodes whose extents it has moved.
            32 | 33 => {
                let ino = self.any_inode();
                self.ring.push(&[InodeChange { ino, atime: None }]);
            }
            34 => {
                let incarnation = self.clients[client].incarnation + 1;
                self.clients[client] = ModelClient { incarnation, ..ModelClient::default() };
            }
            _ => self.read(client),
        }
    }

    fn check(&self) -> Result<(), String> {
        let leased = self.clients.iter().filter(|client| self.now_ms < client.valid_until_ms);
        let is_outdated = |(ino, cached): &(&Ino, &_)| cacheable(&self.rig.p, **ino).as_ref() != Some(*cached);
        let outdated = leased.flat_map(|client| &client.cache).find(is_outdated);
        outdated.map_or(Ok(()), |(ino, _)| Err(format!("inode {ino} is outdated under a valid lease")))
    }
}

/// Returns what has happened how often.
fn play(seed: u64, bug: Option<NarrowLeaseBug>) -> Result<BTreeMap<&'static str, u64>, String> {
    let mut model = LeaseModel::new(seed, bug);
    for step in 0..STEPS {
        let index = model.rig.index;
        model.step();
        if model.rig.index != index {
            model.check().map_err(|why| format!("seed {seed}, step {step}: {why}"))?;
        }
    }
    Ok(model.counts)
}

/// Checks: PROTOCOL 99.
#[test]
fn nothing_changes_under_a_narrow_lease_in_any_order_of_overlapping_commands() {
    let seeds = std::env::var("FUSEFS_SIM_SEEDS").map_or(SEEDS, |seeds| SEEDS.max(seeds.parse().unwrap()));
    let all: Vec<_> = (0..seeds).map(|seed| play(seed, None).unwrap()).collect();
    for needed in ["waits", "bypasses", "batches", "covered amid commands"] {
        let times: u64 = all.iter().filter_map(|counts| counts.get(needed)).sum();
        println!("{times} {needed}");
        assert!(times > 0, "there were no {needed}");
    }
}

/// Checks: PROTOCOL 99.
#[test]
fn each_bug_of_narrow_leases_is_caught() {
    use NarrowLeaseBug::*;
    for bug in [
        ReplacesTableEarly,
        CoversPending,
        CoversAmidRenames,
        RenewsAmidChanges,
        ExpiresEntriesEarly,
        IgnoresUnbounded,
        IgnoresFootprints,
    ] {
        let caught = (0..10 * SEEDS).find_map(|seed| play(seed, Some(bug)).err());
        println!("{bug:?}: {}", caught.unwrap_or_else(|| panic!("{bug:?} is not caught")));
    }
}
