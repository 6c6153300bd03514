//! What an import finds out about its source as a whole: whether versions are pinned, and whether s3fs wrote it.

use crate::{listing::SourceListing, s3fs::S3fsMetadata};
use fusefs_data_path::object::source::ListedObject;
use futures::future::join_all;
use std::{fmt, time::Duration};
use tokio::time::timeout;

/// Objects of the first page whose metadata is read before any file is created.
const FIRST_SAMPLES: usize = 16;
/// Each page up to this one gives one more sample, and then only its multiples do: a page waits for its sample.
const SAMPLED_PAGES: u64 = 16;
/// A sample that takes longer is left out.
const SAMPLE_MAX: Duration = Duration::from_secs(10);

/// Something that the user of an import should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportNotice {
    /// The object of this key has the metadata of s3fs, which the import does not apply.
    S3fsMetadata(String),
    /// The bucket has versions, but they cannot be listed.
    UnlistedVersions,
    /// The listing has ended.
    Pinned {
        /// Objects with a version.
        pinned: u64,
        /// All objects that can be files.
        objects: u64,
    },
}

impl ImportNotice {
    /// Whether the result is likely not what the user expects.
    pub fn is_warning(&self) -> bool {
        !matches!(self, ImportNotice::Pinned { .. })
    }
}

impl fmt::Display for ImportNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportNotice::S3fsMetadata(key) => write!(
                f,
                "objects such as {key:?} have the modes, owners and times of s3fs, which are not applied: private \
                 files may become readable, and symbolic links become files. To apply them, run `fusefs import` with \
                 --s3fs-metadata"
            ),
            ImportNotice::UnlistedVersions => f.write_str(
                "the bucket has versions, but they cannot be listed, so they are not pinned. That needs \
                 s3:ListBucketVersions, and does not work on Google Cloud Storage",
            ),
            ImportNotice::Pinned { pinned, objects } if pinned == objects => {
                f.write_str("all objects are pinned to their versions")
            }
            ImportNotice::Pinned { pinned, objects } => {
                write!(f, "{pinned} of {objects} objects are pinned to a version; the others give EIO if they change")
            }
        }
    }
}

/// Receives the notices of an import.
pub type NoticeObserver<'a> = &'a (dyn Fn(&ImportNotice) + Sync);

/// Looks at the pages of one listing.
pub(crate) struct SourceSampler<'a> {
    listing: &'a SourceListing<'a>,
    notify: NoticeObserver<'a>,
    /// The metadata of s3fs has been reported, or is applied.
    knows_s3fs: bool,
    has_versions: bool,
    pages: u64,
    pinned: u64,
    objects: u64,
}

impl<'a> SourceSampler<'a> {
    /// `has_versions`: the bucket says so, but its listing of versions has failed.
    pub async fn start(
        listing: &'a SourceListing<'a>,
        notify: NoticeObserver<'a>,
        first: &[ListedObject],
        has_versions: bool,
    ) -> SourceSampler<'a> {
        let knows_s3fs = listing.request.applies_s3fs_metadata;
        let mut sampler = SourceSampler { listing, notify, knows_s3fs, has_versions, pages: 0, pinned: 0, objects: 0 };
        sampler.sample(&sampler.files(first), FIRST_SAMPLES).await;
        sampler
    }

    fn files<'p>(&self, page: &'p [ListedObject]) -> Vec<&'p ListedObject> {
        page.iter().filter(|listed| self.listing.verdict(listed).is_none()).collect()
    }

    /// Takes each page, the first one included.
    pub async fn add(&mut self, page: &[ListedObject]) {
        let files = self.files(page);
        self.pages += 1;
        let is_sampled = self.pages <= SAMPLED_PAGES || self.pages.is_multiple_of(SAMPLED_PAGES);
        if is_sampled && self.objects > 0 && !self.knows_s3fs {
            self.sample(&files, 1).await;
        }
        self.objects += files.len() as u64;
        self.pinned += files.iter().filter(|listed| !listed.object.version.is_empty()).count() as u64;
    }

    /// Reports on versions.
    pub fn finish(self) {
        if self.has_versions && self.pinned == 0 {
            (self.notify)(&ImportNotice::UnlistedVersions);
        }
        if self.objects > 0 {
            (self.notify)(&ImportNotice::Pinned { pinned: self.pinned, objects: self.objects });
        }
    }

    /// Errors are ignored: the import does not need these responses.
    async fn sample(&mut self, files: &[&ListedObject], most: usize) {
        let (mut keys, mut requests) = (Vec::new(), Vec::new());
        for listed in files.iter().step_by(files.len().div_ceil(most).max(1)) {
            keys.push(&listed.object.key);
            requests.push(timeout(SAMPLE_MAX, self.listing.head(&listed.object.key, Duration::ZERO)));
        }
        let heads = join_all(requests).await;
        for (key, head) in keys.into_iter().zip(heads) {
            let Ok(Ok(Some(head))) = head else { continue };
            self.has_versions |= head.has_version;
            if !self.knows_s3fs && S3fsMetadata::parse(&head.metadata).is_some() {
                self.knows_s3fs = true;
                (self.notify)(&ImportNotice::S3fsMetadata(key.clone()));
            }
        }
    }
}
