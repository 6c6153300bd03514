//! Sources, and the families that are linked to them. A family has its own copy of each, for its catalog.

use super::volume::no_number;
use crate::{
    ClusterState,
    command::{Applied, ClusterOutcome, Reject, reject, sources::SourceCommand},
    family::Family,
    history::Behaviour::RestoredSources,
    valid,
    view::{identity, store_place},
};
use fusefs_types::{
    FamilyId, FsError, VolumeId,
    cluster::{IMPORTED_LABEL, IMPORTER, SOURCES_MAX, SourceRecord, SourceStatus, StoreKind, StoreRecord, VolumeState},
};

/// The path of `inner` below `outer`, if it lies there. Empty for the same place.
fn path_below<'a>(outer: &StoreRecord, inner: &'a StoreRecord) -> Option<&'a str> {
    let (a, b) = (identity(outer), identity(inner));
    let is_same_bucket = (a.0, a.2) == (b.0, b.2) && (a.1 == b.1 || outer.is_aws() && inner.is_aws());
    let rest = inner.prefix.strip_prefix(&outer.prefix).filter(|_| is_same_bucket)?;
    if rest.is_empty() || outer.prefix.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

/// The same at any two endpoints, since a server may have many names.
pub fn path_below_alias<'a>(outer: &StoreRecord, inner: &'a StoreRecord) -> Option<&'a str> {
    path_below(&StoreRecord { endpoint: inner.endpoint.clone(), ..outer.clone() }, inner)
}

fn check_apart(store: &StoreRecord, source: &StoreRecord) -> Result<(), Reject> {
    let (inner, outer) = (&source.name, &store.name);
    match path_below(store, source) {
        Some(_) => reject(FsError::Invalid, format!("source {inner} would lie in store {outer}, which is written to")),
        None => Ok(()),
    }
}

fn is_linked(family: &Family, source: &SourceRecord) -> bool {
    family.sources.contains_key(&source.place.name)
}

/// See [`SourceStatus::unsaved`]. The last backup of a deleted volume keeps its name through all attempts.
fn unsaved(family: &Family) -> Vec<String> {
    let mut all = Vec::new();
    for branch in family.branches.values() {
        let mut unpublished = branch.kept().filter(|(_, point)| point.made_in > family.published).map(|(n, _)| n);
        if !branch.deleted {
            all.extend(unpublished.chain(branch.open).map(|n| format!("{}@{n}", branch.spec.name)));
        } else if branch.is_saving() || unpublished.next().is_some() {
            all.push(format!("the last backup of {}", branch.spec.name));
        }
    }
    all
}

impl ClusterState {
    /// The source of that name.
    pub fn source(&self, name: &str) -> Result<&SourceRecord, Reject> {
        let missing = || format!("no source named {}; `fusefs source list` shows them all", valid::clip(name));
        self.sources.get(name).map_or_else(|| reject(FsError::NotFound, missing()), Ok)
    }

    /// All sources.
    pub fn source_list(&self) -> Vec<SourceStatus> {
        let status = |source: &SourceRecord| SourceStatus {
            record: source.clone(),
            families: self.families().filter(|family| is_linked(family, source)).map(|family| family.id).collect(),
            stores: self
                .stores()
                .filter_map(|store| path_below_alias(&source.place, store))
                .map(str::to_owned)
                .collect(),
            unsaved: self.families().filter(|family| is_linked(family, source)).flat_map(unsaved).collect(),
        };
        self.sources.values().map(status).collect()
    }

    /// Refuses a new store that would contain a source.
    pub fn check_no_source_in(&self, store: &StoreRecord) -> Result<(), Reject> {
        self.sources.values().try_for_each(|source| check_apart(store, &source.place))
    }

    /// The same by bucket and prefix alone, for a store that can still be given another prefix.
    pub fn check_no_source_in_alias(&self, store: &StoreRecord) -> Result<(), Reject> {
        let Some(source) = self.sources.values().find(|source| path_below_alias(store, &source.place).is_some()) else {
            return Ok(());
        };
        let (inner, outer) = (&source.place.name, &store.name);
        let remedy = "which is written to; give the store a prefix of its own";
        reject(
            FsError::Invalid,
            format!("by its bucket and prefix, source {inner} would lie in store {outer}, {remedy}"),
        )
    }

    /// Refuses a source that cannot be added, before anything is contacted.
    pub fn check_source(&self, new: &SourceRecord) -> Result<(), Reject> {
        let name = &new.place.name;
        valid::name("source", name)?;
        valid::store(&new.place)?;
        new.sts.iter().try_for_each(valid::sts)?;
        if new.place.kind != StoreKind::S3 {
            return reject(FsError::Invalid, "a source is a bucket; copy the files of a directory into a mount");
        }
        self.stores().try_for_each(|store| check_apart(store, &new.place))?;
        match self.sources.get(name) {
            Some(old) if !old.is_like(new) => {
                reject(FsError::Exists, format!("source {name} is {}; choose another name", store_place(&old.place)))
            }
            None if self.sources.len() >= SOURCES_MAX => {
                reject(FsError::NoSpace, format!("a cluster has at most {SOURCES_MAX} sources"))
            }
            _ => Ok(()),
        }
    }

    /// Refuses to restore a family whose sources this cluster cannot take.
    pub fn admit_sources(&self, family: &Family) -> Result<(), Reject> {
        if !family.sources.is_empty() && !RestoredSources.holds_at(self.level) {
            return reject(FsError::UpgradeNeeded, "its volumes have imported files, which not all masters know yet");
        }
        match family.sources.iter().find(|(name, own)| self.sources.get(*name).is_some_and(|old| !old.is_like(own))) {
            Some((name, _)) => reject(FsError::Exists, format!("this cluster has another source named {name}")),
            None => Ok(()),
        }
    }

    pub(super) fn change_sources(&mut self, command: &SourceCommand) -> Applied {
        match command {
            SourceCommand::Add(source) => self.add_source(source)?,
            SourceCommand::Remove((name, free)) => self.remove_source(name, free)?,
            SourceCommand::Link((name, volume)) => self.link_source(name, *volume)?,
            SourceCommand::Finish((name, volume)) => {
                self.source(name)?;
                let labels = &mut self.volumes.get_mut(volume).ok_or_else(|| no_number(*volume))?.spec.labels;
                labels.retain(|(key, _)| key != IMPORTED_LABEL);
                labels.push((IMPORTED_LABEL.to_owned(), name.clone()));
                self.note_settings(*volume);
            }
        }
        Ok(ClusterOutcome::Ok)
    }

    fn add_source(&mut self, source: &SourceRecord) -> Result<(), Reject> {
        self.check_source(source)?;
        self.sources.insert(source.place.name.clone(), source.clone());
        self.backups.families.values_mut().filter(|f| is_linked(f, source)).for_each(|f| link(f, source));
        Ok(())
    }

    fn link_source(&mut self, name: &str, volume: VolumeId) -> Result<(), Reject> {
        let source = self.source(name)?.clone();
        let ready = self.volume(volume).filter(|v| v.state == VolumeState::Ready).cloned();
        let (family, _) = self.enrol(&ready.ok_or_else(|| no_number(volume))?);
        self.backups.families.entry(family).and_modify(|family| link(family, &source));
        Ok(())
    }

    fn remove_source(&mut self, name: &str, free: &[FamilyId]) -> Result<(), Reject> {
        let importers = self.sessions().filter(|x| x.client == IMPORTER && x.ending.is_none() && !x.read_only);
        let busy: Vec<FamilyId> = importers.filter_map(|x| Some(self.branch_of(x.volume)?.0.id)).collect();
        if self.families().any(|f| f.sources.contains_key(name) && (!free.contains(&f.id) || busy.contains(&f.id))) {
            return reject(
                FsError::InUse,
                format!("an import may be using source {name}; try again when it has ended"),
            );
        }
        self.sources.remove(name);
        for family in self.backups.families.values_mut() {
            if family.sources.remove(name).is_some() {
                family.changed();
            }
        }
        Ok(())
    }
}

fn link(family: &mut Family, source: &SourceRecord) {
    if family.sources.insert(source.place.name.clone(), source.clone()).as_ref() != Some(source) {
        family.changed();
    }
}
