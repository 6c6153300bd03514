//! The course of an import.

use crate::{
    allowance::Allowance,
    directories::Directories,
    files::{IS_DIRECTORY, ImportTarget},
    keys::split,
    listing::SourceListing,
    order::{ImportError, ImportObserver, ImportOrder, ImportResult, KeyOutcome},
    prune::{ListedKeys, prune},
    session::{ImportSession, at_name},
};
use fusefs_data_path::{
    Sources,
    object::{
        source::{ListedObject, SourcePage},
        sources::access_in,
    },
};
use fusefs_meta_client::{Components, MasterClient, MetaSettings};
use fusefs_types::{
    FsError,
    cluster::{IMPORTED_LABEL, MasterCall, MasterReply, SourceCall, SourceStatus},
    external::ExternalFile,
};
use futures::{StreamExt, future::OptionFuture, stream};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Keys that are worked on together.
const IN_FLIGHT: usize = 256;

/// Imports into the volumes of one cluster, as an admin.
pub struct Importer {
    settings: MetaSettings,
    world: Components,
    masters: Arc<MasterClient>,
    sources: Arc<Sources>,
}

impl Importer {
    /// Nothing is sent yet.
    pub fn new(settings: MetaSettings, world: Components) -> Importer {
        let masters = Arc::new(MasterClient::new(settings.clone(), world.transport.clone(), world.rng.clone()));
        let asked = masters.clone();
        let sources = Sources::new(move |name| {
            let masters = asked.clone();
            async move { access_in(masters.call(MasterCall::Sources(SourceCall::Access(name))).await) }
        });
        Importer { settings, world, masters, sources }
    }

    /// The cluster's sources, for reading.
    pub fn sources(&self) -> &Arc<Sources> {
        &self.sources
    }

    /// Opens a session of a volume.
    pub async fn session(&self, volume: &str, read_only: bool) -> ImportResult<ImportSession> {
        ImportSession::open(self.settings.clone(), self.world.clone(), volume, read_only).await
    }

    async fn call(&self, call: SourceCall) -> ImportResult<MasterReply> {
        self.masters.call(MasterCall::Sources(call)).await.map_err(ImportError::Masters)
    }

    /// The cluster's sources.
    pub async fn list(&self) -> ImportResult<Vec<SourceStatus>> {
        match self.call(SourceCall::List).await? {
            MasterReply::Sources(all) => Ok(all),
            _ => Err(FsError::Io.into()),
        }
    }

    /// The one of this name.
    pub async fn find(&self, name: &str) -> ImportResult<SourceStatus> {
        let found = self.list().await?.into_iter().find(|source| source.record.place.name == name);
        found.ok_or_else(|| ImportError::Refused(format!("no source is named {name}; see: fusefs source list")))
    }

    async fn listing<'a>(&'a self, order: &'a ImportOrder) -> ImportResult<SourceListing<'a>> {
        Ok(SourceListing { sources: &self.sources, order, stores: self.find(&order.source).await?.stores })
    }

    /// Reports what an import into an empty volume would do. It needs no volume.
    pub async fn survey(&self, order: &ImportOrder, observer: ImportObserver<'_>) -> ImportResult<()> {
        let listing = self.listing(order).await?;
        let mut page = listing.first().await?;
        loop {
            for listed in &page.objects {
                observer(
                    &listed.object.key,
                    &listing.verdict(listed).unwrap_or(KeyOutcome::Created(listed.object.size)),
                );
            }
            let Some(next) = page.next else { return Ok(()) };
            page = listing.after(&page.objects, &next).await?;
        }
    }

    /// Imports or refreshes. If the session expires during a pause of this process, it starts over.
    pub async fn run(&self, order: &ImportOrder, observer: ImportObserver<'_>) -> ImportResult<()> {
        loop {
            let session = self.session(&order.volume, order.is_dry_run).await?;
            let volume = &session.meta.grant().volume;
            let is_done = order.is_once && volume.labels.iter().any(|(key, _)| key == IMPORTED_LABEL);
            let target = ImportTarget { session: &session, order, observer, allowance: Allowance::default() };
            let done = if is_done { Ok(()) } else { self.pass(&target).await };
            session.close().await;
            match done {
                Err(ImportError::Volume(FsError::Stale | FsError::Fenced)) => {}
                Ok(()) if order.is_once && !is_done => {
                    return self.call(SourceCall::Finish(order.source.clone(), volume.id)).await.map(drop);
                }
                done => return done,
            }
        }
    }

    async fn pass(&self, target: &ImportTarget<'_>) -> ImportResult<()> {
        let (order, listing) = (target.order, self.listing(target.order).await?);
        let mut page = Some(listing.first().await?);
        if !order.is_dry_run {
            self.call(SourceCall::Link(order.source.clone(), target.session.meta.grant().volume.id)).await?;
        }
        let (directories, mut listed) = (Directories::new(target).await?, ListedKeys::default());
        let unusable = |why| ImportError::Refused(format!("cannot import into {:?}: {why}", order.directory));
        let (top, is_new) = directories.at(&order.directory).await?.map_err(unusable)?;
        while let Some(SourcePage { objects, next }) = page {
            objects.iter().filter(|_| order.deletes).for_each(|one| listed.add(&one.object.key));
            let next = OptionFuture::from(next.as_ref().map(|from| listing.after(&objects, from)));
            let (next, done) = tokio::join!(next, put_all((target, &directories), &listing, &objects));
            done?;
            page = next.transpose()?;
        }
        if order.deletes && !is_new { prune(target, &listing, top.ino, listed).await } else { Ok(()) }
    }
}

type Destination<'a> = (&'a ImportTarget<'a>, &'a Directories<'a>);

/// After an error the rest of the page is still tried, so that every change is reported.
async fn put_all(to: Destination<'_>, listing: &SourceListing<'_>, objects: &[ListedObject]) -> ImportResult<()> {
    let (mut parents, mut all, mut done) = (BTreeSet::new(), Vec::new(), Ok(()));
    for ListedObject { object, .. } in
        objects.iter().filter(|one| !matches!(listing.verdict(one), Some(KeyOutcome::Skipped(_))))
    {
        parents.extend(object.key.match_indices('/').map(|(slash, _)| &object.key[..slash]));
    }
    for listed in objects {
        let shadowed = parents.contains(&*listed.object.key).then_some(KeyOutcome::Skipped(IS_DIRECTORY));
        let verdict = listing.verdict(listed).or(shadowed);
        all.push(async move {
            Box::pin(put(to, listed, verdict)).await.map(|outcome| (to.0.observer)(&listed.object.key, &outcome))
        });
    }
    to.0.allowance.recount().await;
    let mut all = stream::iter(all).buffer_unordered(IN_FLIGHT);
    while let Some(one) = all.next().await {
        done = done.and(one);
    }
    done
}

async fn put(
    (target, directories): Destination<'_>,
    listed: &ListedObject,
    verdict: Option<KeyOutcome>,
) -> ImportResult<KeyOutcome> {
    let ImportOrder { prefix, directory, .. } = target.order;
    let path = format!("{directory}{}", listed.object.key.strip_prefix(prefix).unwrap_or_default());
    let (parent, name) = match verdict {
        Some(KeyOutcome::Directory) => {
            return Ok(directories.at(&path).await?.map_or_else(KeyOutcome::Skipped, |_| KeyOutcome::Directory));
        }
        Some(outcome) => return Ok(outcome),
        None => split(&path)?,
    };
    let (dir, is_new) = match directories.at(parent).await? {
        Ok((dir, is_new)) => (dir, AtomicBool::new(is_new)),
        Err(why) => return Ok(KeyOutcome::Skipped(why)),
    };
    let file = ExternalFile { object: listed.object.clone(), mtime: listed.mtime };
    let attempt = || target.put((&dir, is_new.swap(false, Ordering::Relaxed)), &name, &file);
    Ok(at_name(attempt).await?.unwrap_or_else(KeyOutcome::Skipped))
}
