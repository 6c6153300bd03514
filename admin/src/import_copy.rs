//! Copies imported files into the store: queues them at their leaders, and waits. The leaders go on regardless.

use crate::{AdminClient, Environment, externals};
use anyhow::{Context, Result};
use fusefs_data_path::Sources;
use fusefs_import::{ImportRequest, ImportSession};
use fusefs_types::{FsError, Ino, external::ExternalUse, units};
use futures::TryStreamExt;
use std::{pin::pin, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Shortest pause between two passes. A pass reads all extents, so it also takes at most a fifth of the time.
const LOOK: Duration = Duration::from_millis(500);

/// Returns the number of objects that could not be copied.
pub async fn run(cluster: &AdminClient, request: &ImportRequest) -> Result<u64> {
    let importer = cluster.importer();
    importer.find(&request.source).await?;
    loop {
        let session = importer.session(&request.volume, false).await?;
        let copy = async {
            let only =
                if request.directory.is_empty() { None } else { Some(session.files_below(&request.directory).await?) };
            CopyWatch { env: &cluster.env, session: &session, sources: importer.sources(), request, only }
                .finish()
                .await
        };
        let done = copy.await;
        session.close().await;
        // The session expires while this process is paused.
        if !matches!(done.as_ref().err().and_then(|e| e.downcast_ref()), Some(FsError::Stale | FsError::Fenced)) {
            return done.context("the copy continues when it can; the same command waits for it");
        }
    }
}

struct CopyWatch<'a> {
    env: &'a Environment,
    session: &'a ImportSession,
    sources: &'a Sources,
    request: &'a ImportRequest,
    /// The files of the request's directory, if it has one; sorted.
    only: Option<Vec<Ino>>,
}

impl CopyWatch<'_> {
    /// Calls `visit` for each page of the data that is asked for, and sums its results.
    async fn pass(&self, mut visit: impl AsyncFnMut(Vec<ExternalUse>) -> Result<u64>) -> Result<u64> {
        let (mut pages, mut sum) = (pin!(self.session.externals()), 0_u64);
        while let Some(mut page) = pages.try_next().await? {
            let ImportRequest { source, prefix, .. } = self.request;
            let is_named = |key: &str| key.starts_with(prefix) || prefix.strip_suffix('/') == Some(key);
            page.retain(|x| x.object.source == *source && is_named(&x.object.key));
            page.retain(|x| self.only.as_ref().is_none_or(|only| only.binary_search(&x.ino).is_ok()));
            sum = sum.saturating_add(visit(page).await?);
        }
        Ok(sum)
    }

    async fn finish(&self) -> Result<u64> {
        let queue = async |page: Vec<ExternalUse>| {
            self.session.queue_copy(page.iter().map(|x| x.ino).collect()).await?;
            Ok(page.iter().map(|x| x.bytes).sum())
        };
        let (total, mut left) = (self.pass(queue).await?, 0);
        let ImportRequest { source, prefix, volume, directory, .. } = self.request;
        if total == 0 {
            self.env.notice(&format!("no file in {volume}/{directory} depends on {source}/{prefix}"));
        }
        self.wait(total).await?;
        let report = async |mut page: Vec<ExternalUse>| {
            left += page.iter().map(|x| x.bytes).sum::<u64>();
            page.dedup_by(|a, b| a.object == b.object);
            let lost = externals::unreadable(self.sources, page.iter().map(|x| x.object.clone())).await?;
            for x in &page {
                let why = lost.iter().find(|(object, _)| *object == x.object).map(|(_, why)| why.to_string());
                let why = why.as_deref().unwrap_or("it is readable now, or a new file uses it; repeat");
                self.env.notice(&format!("not copied: {:?}: {why}", x.object.key));
            }
            Ok(page.len() as u64)
        };
        let failed = self.pass(report).await?;
        if failed > 0 {
            self.env.notice(
                "for the new content of a replaced object, import again; delete its file first if that is kept",
            );
        }
        self.env.notice(&format!(
            "{} copied; those files are no longer refreshed",
            units::about(total.saturating_sub(left))
        ));
        let others = if directory.is_empty() { "clones" } else { "files outside that directory, clones" };
        self.env.notice(&format!(
            "{others} and restore points may still need the source; see: fusefs source show {source}"
        ));
        Ok(failed)
    }

    async fn wait(&self, total: u64) -> Result<()> {
        let (mut progress, mut before) = (self.env.begin(("copied", "MiB"), 0), u64::MAX);
        loop {
            let (begun, mut sample) = (Instant::now(), None);
            let count = async |page: Vec<ExternalUse>| {
                let queued = || page.iter().filter(|x| x.is_queued);
                sample = sample.take().or_else(|| queued().next().cloned());
                Ok(queued().map(|x| x.bytes).sum())
            };
            let left = self.pass(count).await?;
            let Some(ExternalUse { ino, object: sample, .. }) = sample else { return Ok(()) };
            if left == std::mem::replace(&mut before, left)
                && let Err(error) = self.sources.read(&sample, 0..1).await
            {
                anyhow::ensure!(error.is_loss() || error.is_transient(), "cannot read {sample}: {error}");
                progress.tell(&|_| format!("waiting for {sample}: {error}"));
                self.session.queue_copy(vec![ino]).await?; // after an edit, it would wait for a lost object
            }
            progress.at(total.saturating_sub(left) >> 20, total >> 20);
            sleep_until(Instant::now() + (4 * begun.elapsed()).clamp(LOOK, 60 * LOOK)).await;
        }
    }
}
