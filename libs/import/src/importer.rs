//! The course of an import.

use crate::{
    allowance::Allowance,
    directories::Directories,
    evictions::EvictionWait,
    files::{IS_DIRECTORY, ImportTarget},
    keys::split,
    listing::{PATIENCE, SourceListing},
    notices::{NoticeObserver, SourceSampler},
    prune::{ListedKeys, prune},
    request::{ImportError, ImportObserver, ImportRequest, ImportResult, KeyOutcome},
    s3fs::S3fsMetadata,
    session::{ImportSession, at_name},
};
use bytes::Bytes;
use fusefs_data_path::{
    ExternalError, Sources,
    object::{
        StoreError,
        source::{ListedObject, SourcePage},
        sources::access_in,
    },
};
use fusefs_meta_client::{Components, MasterClient, MetaSettings};
use fusefs_types::{
    FileKind, FsError,
    cluster::{IMPORTED_LABEL, MasterCall, MasterReply, SourceCall, SourceStatus},
    external::{ExternalFile, ExternalObject},
    limits,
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
/// Keys that are worked on together if each needs a request to the source, and so a connection.
const HEADS_IN_FLIGHT: usize = 64;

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

    async fn listing<'a>(&'a self, request: &'a ImportRequest) -> ImportResult<SourceListing<'a>> {
        Ok(SourceListing { sources: &self.sources, request, stores: self.find(&request.source).await?.stores })
    }

    /// Reports what an import into an empty volume would do. It needs no volume.
    pub async fn survey(&self, request: &ImportRequest, observer: ImportObserver<'_>) -> ImportResult<()> {
        let listing = self.listing(request).await?;
        let (mut page, _) = listing.first().await?;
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
    pub async fn run(
        &self,
        request: &ImportRequest,
        observer: ImportObserver<'_>,
        notify: NoticeObserver<'_>,
    ) -> ImportResult<()> {
        loop {
            let session = self.session(&request.volume, request.is_dry_run).await?;
            let volume = &session.meta.grant().volume;
            let is_done = request.is_once && volume.labels.iter().any(|(key, _)| key == IMPORTED_LABEL);
            let evictions = EvictionWait::new(&self.masters, volume);
            let target =
                ImportTarget { session: &session, request, observer, allowance: Allowance::default(), evictions };
            let done = if is_done { Ok(()) } else { self.pass(&target, notify).await };
            session.close().await;
            match done {
                Err(ImportError::Volume(FsError::Stale | FsError::Fenced)) => {}
                Ok(()) if request.is_once && !is_done => {
                    return self.call(SourceCall::Finish(request.source.clone(), volume.id)).await.map(drop);
                }
                done => return done,
            }
        }
    }

    async fn pass(&self, target: &ImportTarget<'_>, notify: NoticeObserver<'_>) -> ImportResult<()> {
        let (request, listing) = (target.request, self.listing(target.request).await?);
        let (first, hides_versions) = listing.first().await?;
        let mut sampler = SourceSampler::start(&listing, notify, &first.objects, hides_versions).await;
        let mut page = Some(first);
        if !request.is_dry_run {
            self.call(SourceCall::Link(request.source.clone(), target.session.meta.grant().volume.id)).await?;
        }
        let (directories, mut listed) = (Directories::new(target, &listing).await?, ListedKeys::default());
        let unusable = |why| ImportError::Refused(format!("cannot import into {:?}: {why}", request.directory));
        let (top, is_new) = directories.at(&request.directory).await?.map_err(unusable)?;
        while let Some(SourcePage { objects, next }) = page {
            objects.iter().filter(|_| request.deletes).for_each(|one| listed.add(&one.object.key));
            let next = OptionFuture::from(next.as_ref().map(|from| listing.after(&objects, from)));
            let puts = put_all((target, &directories), &listing, &objects);
            let (next, done, ()) = tokio::join!(next, puts, sampler.add(&objects));
            done?;
            page = next.transpose()?;
        }
        if request.deletes && !is_new {
            prune(target, &listing, top.ino, listed).await?;
        }
        sampler.finish();
        directories.set_times().await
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
            Box::pin(put(to, listing, listed, verdict))
                .await
                .map(|outcome| (to.0.observer)(&listed.object.key, &outcome))
        });
    }
    to.0.allowance.recount().await;
    let in_flight = if to.0.request.applies_s3fs_metadata { HEADS_IN_FLIGHT } else { IN_FLIGHT };
    let mut all = stream::iter(all).buffer_unordered(in_flight);
    while let Some(one) = all.next().await {
        done = done.and(one);
    }
    done
}

/// The metadata of s3fs that an object has. The inner error says why it is skipped: without its mode, a private file
/// would become readable.
async fn recorded_for(
    listing: &SourceListing<'_>,
    object: &ExternalObject,
) -> ImportResult<Result<Option<S3fsMetadata>, &'static str>> {
    Ok(match listing.head(&object.key, PATIENCE).await {
        Ok(Some(head)) if head.etag.is_empty() || head.etag == object.etag => Ok(S3fsMetadata::parse(&head.metadata)),
        Ok(_) => Err("it has changed during the import"),
        Err(ExternalError::Source(StoreError::Denied(_))) => Err("its metadata cannot be read"),
        Err(error) => return Err(error.into()),
    })
}

/// The content of an object that stands for a symbolic link. The inner error says why it is skipped.
async fn link_target(
    listing: &SourceListing<'_>,
    object: &ExternalObject,
) -> ImportResult<Result<Bytes, &'static str>> {
    const INVALID: &str = "it is a symbolic link without a valid target";
    if !(1..=limits::SYMLINK_MAX as u64).contains(&object.size) {
        return Ok(Err(INVALID));
    }
    Ok(match listing.sources.read(object, 0..object.size).await {
        Ok(body) => Some(body.join()).filter(|target| !target.contains(&0)).ok_or(INVALID),
        Err(error) if error.is_loss() => Err("it has changed during the import"),
        Err(error) => return Err(error.into()),
    })
}

/// Rare steps are boxed, since the future of each key would otherwise have room for them.
async fn put(
    (target, directories): Destination<'_>,
    listing: &SourceListing<'_>,
    listed: &ListedObject,
    mut verdict: Option<KeyOutcome>,
) -> ImportResult<KeyOutcome> {
    let (ImportRequest { prefix, directory, applies_s3fs_metadata, .. }, object) = (target.request, &listed.object);
    let mut path = format!("{directory}{}", object.key.strip_prefix(prefix).unwrap_or_default());
    let mut recorded = None;
    if *applies_s3fs_metadata && listing.verdict(listed).is_none() {
        recorded = match Box::pin(recorded_for(listing, object)).await? {
            Ok(recorded) => recorded,
            Err(why) => return Ok(KeyOutcome::Skipped(why)),
        };
    }
    match recorded.map(|recorded| recorded.kind) {
        None | Some(FileKind::Regular | FileKind::Symlink) => {}
        Some(FileKind::Directory) => (path, verdict) = (format!("{path}/"), Some(KeyOutcome::Directory)),
        Some(_) => return Ok(KeyOutcome::Skipped("it stands for a device, a pipe or a socket")),
    }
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
    let outcome = if recorded.is_some_and(|recorded| recorded.kind == FileKind::Symlink) {
        let link = match Box::pin(link_target(listing, object)).await? {
            Ok(link) => link,
            Err(why) => return Ok(KeyOutcome::Skipped(why)),
        };
        let attempt = || Box::pin(target.put_link((&dir, &name), (object, &link), recorded));
        at_name(attempt).await?
    } else {
        let mtime = recorded.and_then(|recorded| recorded.mtime).unwrap_or(listed.mtime);
        let file = ExternalFile { object: object.clone(), mtime };
        let attempt = || target.put((&dir, is_new.swap(false, Ordering::Relaxed)), &name, &file, recorded);
        at_name(attempt).await?
    };
    if let (Ok(KeyOutcome::Kept | KeyOutcome::Unchanged), Some(recorded)) = (&outcome, recorded)
        && Box::pin(target.is_copy_without((&dir, &name), listed, recorded)).await?
    {
        return Ok(KeyOutcome::Skipped("it was copied without its metadata; delete the file, and repeat the import"));
    }
    Ok(outcome.unwrap_or_else(KeyOutcome::Skipped))
}
