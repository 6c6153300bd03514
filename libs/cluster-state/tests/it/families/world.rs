//! The masters' state with one family, its store, and the one partition of each volume. Steps follow the reconciler.

use crate::fixture::{VOLUME, cluster, log};
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, LEVEL,
    command::backup::{BackupCommand, FamilyTime, FinishPoint, Reaped, RetireVolume, ReviveVolume, needs_digest},
    command::{CreateVolume, DeleteVolume},
    family::{Family, catalog::CatalogName},
    record::Volume,
};
use fusefs_types::{
    Hlc, Incarnation, NodeId, ObjectId, SessionId, StoreId, VolumeId,
    backup::{BackupSchedule, ChainId, FROM_LABEL, ObjectLife, PartitionImage, PointNeeds},
    cluster::{VolumeSpec, VolumeState},
};
use std::collections::{BTreeMap, BTreeSet};

/// A mistake of those who act on the masters' state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A clone deletes objects of its source.
    NoFloor,
    /// Objects are deleted while a point is being made.
    NoHorizon,
    /// Points are dropped although their catalog is not written.
    DropBeforeCatalog,
    /// A volume that starts from a point does not continue above its stamps.
    OldStamps,
    /// A pass over a ledger ignores the points.
    ReapAll,
    /// It deletes nothing.
    NoReap,
}

#[derive(Clone, Default)]
struct Partition {
    stamp: u64,
    objects: Vec<ObjectLife>,
}

impl Partition {
    fn in_use(&self) -> impl Iterator<Item = ObjectId> {
        self.objects.iter().filter(|object| object.death.is_none()).map(|object| object.id)
    }
}

pub struct World {
    s: ClusterState,
    rng: u64,
    bug: Option<Bug>,
    clock_ms: u64,
    partitions: BTreeMap<VolumeId, Partition>,
    /// By the random number of an image's part.
    images: BTreeMap<u64, Partition>,
    uploads: BTreeMap<VolumeId, (u64, Partition)>,
    ledgers: BTreeMap<ChainId, Vec<ObjectLife>>,
    store: BTreeSet<ObjectId>,
    /// Objects that were in the store when a cluster was lost, and that its catalog did not need.
    strays: BTreeSet<ObjectId>,
    /// Snapshots that were reported as made and are not deleted.
    promised: BTreeSet<String>,
    /// The catalog of the masters' state, and that in the store.
    latest: Option<(CatalogName, Vec<u8>)>,
    pub catalog: Option<Vec<u8>>,
    pub counts: BTreeMap<&'static str, u64>,
}

fn new_cluster() -> ClusterState {
    let mut s = cluster(1, 1, 1);
    log(&mut s, ClusterCommand::SetLevel(LEVEL));
    s
}

fn deletion(name: &str) -> ClusterCommand {
    ClusterCommand::DeleteVolume(DeleteVolume { name: name.into(), force: true, at_ns: 1 })
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>) -> World {
        World {
            s: new_cluster(),
            rng: seed,
            bug,
            clock_ms: 0,
            partitions: BTreeMap::from([(VOLUME, Partition { stamp: 1, objects: Vec::new() })]),
            images: BTreeMap::new(),
            uploads: BTreeMap::new(),
            ledgers: BTreeMap::new(),
            store: BTreeSet::new(),
            strays: BTreeSet::new(),
            promised: BTreeSet::new(),
            latest: None,
            catalog: None,
            counts: BTreeMap::new(),
        }
    }

    fn random(&mut self) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.rng ^ (self.rng >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 8
    }

    fn pick<T>(&mut self, mut all: Vec<T>) -> Option<T> {
        let at = self.random() as usize % all.len().max(1);
        (at < all.len()).then(|| all.swap_remove(at))
    }

    fn volume(&mut self, state: VolumeState) -> Option<Volume> {
        self.pick(self.s.volumes().filter(|v| v.state == state).cloned().collect())
    }

    fn family(&self) -> Option<Family> {
        self.s.families().next().cloned()
    }

    fn send(&mut self, command: BackupCommand) -> Option<ClusterOutcome> {
        self.s.apply(&ClusterCommand::Backup(command)).ok()
    }

    fn time(&self) -> FamilyTime {
        FamilyTime { clock_ms: self.clock_ms, default: BackupSchedule { every_ms: 1, keep_ms: 80 } }
    }

    pub fn step(&mut self) -> Result<(), String> {
        self.clock_ms += 1;
        let done = match self.random() % 100 {
            0..25 => self.write(),
            25..45 => self.point(),
            45..50 => self.snapshot(),
            50..53 => self.delete_snapshot(),
            53..58 => self.clone_volume(),
            58..61 if self.s.volumes().filter(|v| v.state == VolumeState::Ready).count() > 1 => self.delete_volume(),
            61 => self.restore(),
            62 | 63 => self.undelete_or_purge(),
            _ => self.background(),
        };
        *self.counts.entry(done.unwrap_or("nothing")).or_default() += 1;
        if let Some(family) = self.family().filter(|family| family.sequence > 0) {
            let (name, bytes) = (family.catalog_name(), family.encode_catalog());
            if self.latest.as_ref().is_some_and(|latest| latest.0 == name && latest.1 != bytes) {
                return Err(format!("after {done:?}, the catalog {} has other bytes", name.key()));
            }
            self.latest = Some((name, bytes));
        }
        self.check()
    }

    fn background(&mut self) -> Option<&'static str> {
        match self.random() % 6 {
            0 => self.publish(),
            1 => self.load(),
            2 => self.remove(),
            3 => self.reap(),
            4 => self.send(BackupCommand::Age((self.family()?.id, self.time()))).map(|_| "age"),
            _ => self.collect(),
        }
    }

    fn write(&mut self) -> Option<&'static str> {
        let (v, counter) = (self.volume(VolumeState::Ready)?, self.random());
        let p = self.partitions.get_mut(&v.id)?;
        p.stamp += 1;
        let living = p.in_use().count();
        if let Some(old) = p.objects.iter_mut().filter(|o| o.death.is_none()).nth(counter as usize % (living + 3)) {
            old.death = Some(Hlc(p.stamp));
        }
        let id = ObjectId { session: SessionId(1), incarnation: Incarnation(1), counter };
        p.objects.push(ObjectLife { id, birth: Hlc(p.stamp), death: None, size: 1 });
        self.store.insert(id);
        Some("write")
    }

    fn point(&mut self) -> Option<&'static str> {
        let v = self.volume(VolumeState::Ready)?;
        self.point_of(&v)
    }

    fn point_of(&mut self, v: &Volume) -> Option<&'static str> {
        let Some((point, state)) = self.uploads.remove(&v.id) else {
            let ClusterOutcome::Generation(point) = self.send(BackupCommand::Begin(v.id))? else { panic!("no number") };
            self.uploads.insert(v.id, (point, self.partitions[&v.id].clone()));
            return Some("begin");
        };
        let part = self.random();
        let chain = ChainId { generation: self.family()?.generation, point, nonce: part };
        let (partition, stamp) = (v.partitions[0], Hlc(state.stamp));
        let images = vec![PartitionImage { partition, stamp, chain, part, ..PartitionImage::default() }];
        self.images.insert(part, state);
        let finish = FinishPoint { volume: v.id, point, images, bytes: 0, at_ns: 1, time: self.time() };
        self.send(BackupCommand::Finish(finish)).map(|_| "point")
    }

    fn snapshot(&mut self) -> Option<&'static str> {
        let wanted = (self.volume(VolumeState::Ready)?.id, format!("s{}", self.clock_ms));
        self.send(BackupCommand::WantSnapshot(wanted)).map(|_| "snapshot")
    }

    fn snapshots(&self) -> Vec<String> {
        let branches = self.s.families().flat_map(|family| family.branches.values());
        branches.flat_map(|branch| branch.points.values()).flat_map(|point| point.names.clone()).collect()
    }

    fn delete_snapshot(&mut self) -> Option<&'static str> {
        let name = self.pick(self.snapshots())?;
        self.promised.remove(&name);
        self.send(BackupCommand::DeleteSnapshot(name)).map(|_| "delete a snapshot")
    }

    fn clone_volume(&mut self) -> Option<&'static str> {
        let v = self.volume(VolumeState::Ready)?;
        let branches = self.s.families().flat_map(|family| family.branches.values());
        let points = branches.flat_map(|b| b.points.keys().map(move |number| format!("{}@{number}", b.spec.name)));
        let mut sources: Vec<String> = points.collect();
        sources.extend(self.snapshots().into_iter().chain([v.spec.name.clone()]));
        let labels = vec![(FROM_LABEL.into(), self.pick(sources)?)];
        let spec = VolumeSpec { name: format!("c{}", self.clock_ms), labels, ..v.spec };
        let placement = vec![vec![NodeId(1)]];
        let create = CreateVolume { spec, placement, redundancy: String::new(), hash_key: [1; 16], at_ns: 1 };
        self.send(BackupCommand::Clone(create)).map(|_| "clone")
    }

    fn load(&mut self) -> Option<&'static str> {
        let v = self.volume(VolumeState::Creating)?;
        let (family, branch) = self.s.branch_of(v.id)?;
        let mut p = self.images[&family.point(branch.seed?)?.images[0].part].clone();
        let after = family.needs(branch, 0).stamps.last().map_or(0, |stamp| stamp.0);
        p.stamp = if self.bug == Some(Bug::OldStamps) { 0 } else { p.stamp.max(after) + 1 };
        self.partitions.insert(v.id, p);
        log(&mut self.s, ClusterCommand::VolumeReady(v.id));
        Some("load")
    }

    fn delete_volume(&mut self) -> Option<&'static str> {
        let state = if self.random().is_multiple_of(4) { VolumeState::Creating } else { VolumeState::Ready };
        let v = self.volume(state)?;
        if self.s.branch_of(v.id).is_some_and(|(_, branch)| branch.is_being_restored()) {
            self.strays.extend(&self.store); // no partition has its records
        }
        if self.random().is_multiple_of(2) {
            let delete = DeleteVolume { name: v.spec.name, force: true, at_ns: 1 };
            return self.send(BackupCommand::DeleteRetaining(delete)).map(|_| "retain");
        }
        self.s.apply(&deletion(&v.spec.name)).ok().map(|_| "delete a volume")
    }

    fn undelete_or_purge(&mut self) -> Option<&'static str> {
        let family = self.family()?;
        let (number, old) = self.pick(family.branches.iter().filter(|(_, b)| b.is_retained()).collect())?;
        let branch = (family.id, *number);
        if self.random().is_multiple_of(4) {
            return self.send(BackupCommand::Purge(branch)).map(|_| "purge");
        }
        let (point, placement) = (family.newest(old)?, vec![vec![NodeId(1)]]);
        let revive = ReviveVolume { branch, point, placement, redundancy: String::new(), at_ns: 1 };
        self.send(BackupCommand::Undelete((revive, old.spec.name.clone()))).map(|_| "undelete")
    }

    fn publish(&mut self) -> Option<&'static str> {
        let family = self.family().filter(|family| family.published < family.sequence)?;
        if self.bug != Some(Bug::DropBeforeCatalog) || self.random().is_multiple_of(4) {
            self.catalog = (!family.is_pointless()).then(|| family.encode_catalog());
            self.promised = self.snapshots().into_iter().collect();
        }
        self.send(BackupCommand::Published((family.id, family.sequence))).map(|_| "publish")
    }

    fn collect(&mut self) -> Option<&'static str> {
        let v = self.volume(VolumeState::Ready)?;
        let mut permit = self.s.permit(v.partitions[0])?;
        permit.until.take_if(|_| self.bug == Some(Bug::NoHorizon));
        if self.bug == Some(Bug::NoFloor) {
            permit.needs.floor = Hlc(0);
        }
        let is_due = |death: Hlc| permit.until.is_none_or(|until| death <= until);
        let objects = &mut self.partitions.get_mut(&v.id)?.objects;
        let gone: Vec<_> = objects.extract_if(.., |o| o.death.is_some_and(is_due) && !permit.needs.keeps(o)).collect();
        self.store.retain(|id| gone.iter().all(|object| object.id != *id));
        gone.first().map(|_| "collect")
    }

    fn remove(&mut self) -> Option<&'static str> {
        let v = self.volume(VolumeState::Deleting)?;
        if self.s.awaits_point(v.id) {
            return self.point_of(&v);
        }
        let objects = self.partitions.get(&v.id).map(|p| p.objects.clone()).unwrap_or_default();
        if let Some((family, _)) = self.s.branch_of(v.id).filter(|(_, branch)| !branch.points.is_empty()) {
            let generation = Some(family.generation).filter(|_| family.published == family.sequence)?;
            let ledger = match self.send(BackupCommand::Begin(v.id)) {
                Some(ClusterOutcome::Generation(point)) => Some((ChainId { generation, point, nonce: 0 }, vec![1])),
                _ => None,
            };
            self.ledgers.extend(ledger.iter().map(|(chain, _)| (*chain, objects.clone())));
            self.send(BackupCommand::Retire(RetireVolume { volume: v.id, ledger })).expect("it retires");
            return Some("retire");
        }
        let floor = self.s.needs(v.id, 0).floor;
        self.store.retain(|id| !objects.iter().any(|object| object.id == *id && object.birth > floor));
        log(&mut self.s, ClusterCommand::VolumeGone(v.id));
        Some("remove")
    }

    fn reap(&mut self) -> Option<&'static str> {
        let family = self.family()?;
        let due = family.branches.iter().filter_map(|(n, b)| Some((*n, b.ledger.clone()?, family.to_reap(b)?)));
        let (number, ledger, needs) = self.pick(due.collect())?;
        let now = match self.bug {
            Some(Bug::ReapAll) => PointNeeds { stamps: Vec::new(), ..needs[0].clone() },
            Some(Bug::NoReap) => PointNeeds { floor: Hlc(u64::MAX), stamps: Vec::new() },
            _ => needs[0].clone(),
        };
        let was_kept = |object: &ObjectLife| ledger.reaped.first().is_none_or(|before| before.keeps(object));
        for object in self.ledgers[&ledger.chain].iter().filter(|object| !now.keeps(object) && was_kept(object)) {
            self.store.remove(&object.id);
        }
        let reaped = Reaped { branch: (family.id, number), needs: needs_digest(&needs), held_bytes: 0 };
        self.send(BackupCommand::Reaped(reaped)).map(|_| "reap")
    }

    /// Everything but the store is lost.
    fn restore(&mut self) -> Option<&'static str> {
        let catalog = self.catalog.clone()?;
        let old = Family::decode_catalog(&catalog).unwrap();
        let needed: BTreeSet<ObjectId> = self.needed_by(&old).collect();
        self.strays.extend(self.store.difference(&needed));
        if old.branches.values().any(|branch| branch.deleted && branch.ledger.is_none()) {
            self.strays.extend(needed); // its records were lost before they were in a ledger
        }
        self.s = new_cluster();
        (self.partitions, self.uploads, self.latest) = Default::default();
        log(&mut self.s, deletion("vol"));
        log(&mut self.s, ClusterCommand::VolumeGone(VOLUME));
        self.send(BackupCommand::Stage((0, catalog.into()))).expect("it is staged");
        self.send(BackupCommand::Adopt((StoreId(1), old.generation + 1))).expect("it is adopted");
        let family = self.family()?;
        for (number, branch) in family.branches.iter().filter(|(_, branch)| branch.is_unplaced()) {
            let mut point = family.newest(branch).expect("a point to start from");
            if self.random().is_multiple_of(4) {
                point = self.pick(branch.kept().map(|(number, _)| number).collect()).unwrap_or(point);
                self.strays.extend(&self.store); // only later points know some of them
            }
            let branch = (family.id, *number);
            let placement = vec![vec![NodeId(1)]];
            let revive = ReviveVolume { branch, point, placement, redundancy: String::new(), at_ns: 1 };
            self.send(BackupCommand::Revive(revive)).expect("it is revived");
        }
        Some("restore")
    }

    fn needed_by(&self, family: &Family) -> impl Iterator<Item = ObjectId> {
        let points = family.branches.values().flat_map(|branch| branch.kept());
        points.flat_map(|(_, point)| self.images[&point.images[0].part].in_use())
    }

    fn check(&self) -> Result<(), String> {
        let stored = self.catalog.as_ref().map(|bytes| Family::decode_catalog(bytes).map_err(|e| e.to_string()));
        let families: Vec<Family> = stored.transpose()?.into_iter().chain(self.family()).collect();
        let living = self.s.volumes().filter(|v| v.state == VolumeState::Ready);
        let in_use = living.flat_map(|v| self.partitions[&v.id].in_use());
        let mut needed = in_use.chain(families.iter().flat_map(|family| self.needed_by(family)));
        if let Some(id) = needed.find(|id| !self.store.contains(id)) {
            return Err(format!("at step {}, the needed {id:?} is deleted", self.clock_ms));
        }
        match self.promised.iter().find(|name| self.s.snapshot(name).is_none()) {
            Some(name) => Err(format!("at step {}, snapshot {name} is lost", self.clock_ms)),
            None => Ok(()),
        }
    }

    /// Deletes all volumes and snapshots in a random order. Nothing of them may stay.
    pub fn delete_everything(&mut self) -> Result<(), String> {
        for _ in 0..3000 {
            self.clock_ms += 1;
            match self.random() % 8 {
                0 => self.delete_volume(),
                1 => self.delete_snapshot(),
                _ => self.background(),
            };
            self.check()?;
            if self.s.volumes().count() + self.s.families().count() == 0 {
                let left = self.store.difference(&self.strays).count();
                return if left == 0 { Ok(()) } else { Err(format!("{left} objects stay for ever")) };
            }
        }
        Err(format!("it never ends: {:?}", self.family()))
    }
}
