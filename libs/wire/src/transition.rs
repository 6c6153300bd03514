//! How a server that has run in plain text gets to TLS alone (PROTOCOL 110). Until the masters end the transition, it
//! accepts both, and notes who still uses plain text.

use crate::{
    AuthorityError,
    authority::{PUBLIC, write},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, net::IpAddr, path::PathBuf, sync::Arc};
use tokio_util::sync::CancellationToken;

/// In the data directory: `new`, `quiet SECONDS` or `refused`. A directory without it has run in plain text.
pub(crate) const STAGE_FILE: &str = "plain-text";
/// A server agrees to end the transition when it has run for so long without a caller in plain text. The seconds are
/// counted, so neither a wrong clock nor a server's downtime shortens the week.
const QUIET_S: u64 = 7 * 86_400;
/// The count is saved in such steps.
const SAVED_S: u64 = 3600;
/// A caller is named for so long after its last connection. Scrapers and commands come and go.
const NAMED_S: u64 = 300;
/// Callers beyond these delay the end too, but have no name.
const CALLERS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// It has never needed plain text, but may join a cluster that does.
    New,
    /// It accepts plain text, which no caller has used for so many seconds.
    Open(u64),
    /// The masters have ended the transition.
    Closed,
    /// Its settings alone decide.
    #[default]
    Fixed,
}

impl Stage {
    fn text(self) -> Option<String> {
        match self {
            Stage::New => Some("new\n".into()),
            Stage::Open(quiet_s) => Some(format!("quiet {}\n", quiet_s - quiet_s % SAVED_S)),
            Stage::Closed => Some("refused\n".into()),
            Stage::Fixed => None,
        }
    }

    /// A damaged file allows no plain text.
    fn parse(text: &str) -> Stage {
        let quiet = text.trim().strip_prefix("quiet ").and_then(|seconds| seconds.parse().ok()).map(Stage::Open);
        quiet.unwrap_or(if text.trim() == "refused" { Stage::Closed } else { Stage::New })
    }
}

/// An authenticated caller: its address, and what it is, such as `mount`.
pub type PlainCaller = (IpAddr, &'static str);

#[derive(Default)]
struct PlainUse {
    stage: Stage,
    /// Each caller's open connections share its `Arc`. The number is the seconds since it had one.
    callers: BTreeMap<PlainCaller, (Arc<()>, u64)>,
}

#[derive(Default)]
struct TransitionState {
    file: PathBuf,
    record: Mutex<PlainUse>,
    saved: Mutex<Option<String>>,
    ended: CancellationToken,
}

/// See the module. Clones share it, and the default is that of a process that has none.
#[derive(Clone, Default)]
pub struct Transition(Arc<TransitionState>);

impl Transition {
    /// `needs_none`: the server has never run, or it requires TLS already. `applies`: the port is not on loopback, and
    /// neither files nor `--insecure` decide.
    pub(crate) fn open(file: PathBuf, needs_none: bool, applies: bool) -> Transition {
        let saved = crate::read_config_text(&file).ok();
        let stage = match &saved {
            Some(text) => Stage::parse(text),
            None if needs_none || file.exists() => Stage::New,
            None => Stage::Open(0),
        };
        let record = Mutex::new(PlainUse { stage, ..PlainUse::default() });
        let transition = Transition(Arc::new(TransitionState {
            file,
            record,
            saved: Mutex::new(saved),
            ..TransitionState::default()
        }));
        // Before the directory gets any other content, and also if other settings apply it only later.
        if stage == Stage::New
            && let Err(error) = transition.save()
        {
            tracing::warn!(%error, "the data directory does not record that this server needs no plain text");
        }
        if applies { transition } else { Transition::default() }
    }

    /// Whether plain text is allowed for now. None: the masters have no say in that, or no more.
    #[must_use]
    pub fn takes_plain_text(&self) -> Option<bool> {
        match self.0.record.lock().stage {
            Stage::New => Some(false),
            Stage::Open(_) => Some(true),
            Stage::Closed | Stage::Fixed => None,
        }
    }

    /// Whether the transition is under way.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.takes_plain_text() == Some(true)
    }

    /// Takes the masters' decision. A refusal is final, and ends the connections in plain text.
    pub fn follow(&self, is_allowed: bool) {
        let mut record = self.0.record.lock();
        match (record.stage, is_allowed) {
            (Stage::New, true) => record.stage = Stage::Open(0),
            (Stage::New | Stage::Open(_), false) => {
                *record = PlainUse { stage: Stage::Closed, ..PlainUse::default() };
                self.0.ended.cancel();
                tracing::info!("plain text from other machines is refused from now on");
            }
            _ => {}
        }
    }

    /// Is cancelled when the transition ends.
    #[must_use]
    pub fn end(&self) -> CancellationToken {
        self.0.ended.clone()
    }

    /// Notes a caller, which counts as connected while the result lives.
    #[must_use]
    pub fn note(&self, caller: PlainCaller) -> Option<Arc<()>> {
        let mut record = self.0.record.lock();
        let Stage::Open(_) = record.stage else { return None };
        record.stage = Stage::Open(0);
        if !record.callers.contains_key(&caller) {
            (record.callers.len() < CALLERS_MAX).then_some(())?;
            tracing::warn!(from = %caller.0, caller = caller.1, "a caller uses plain text");
        }
        let (connections, gone_s) = record.callers.entry(caller).or_default();
        *gone_s = 0;
        Some(connections.clone())
    }

    /// Counts a second. Returns the recent callers, or None if this server has no reason to keep plain text.
    #[must_use]
    pub fn tick(&self) -> Option<Vec<PlainCaller>> {
        let mut record = self.0.record.lock();
        let Stage::Open(quiet_s) = record.stage else { return None };
        record.callers.retain(|_, (connections, gone_s)| {
            *gone_s = if Arc::strong_count(connections) > 1 { 0 } else { *gone_s + 1 };
            *gone_s <= NAMED_S
        });
        let quiet_s = if record.callers.is_empty() { quiet_s.saturating_add(1) } else { 0 };
        record.stage = Stage::Open(quiet_s);
        (quiet_s < QUIET_S).then(|| record.callers.keys().copied().collect())
    }

    /// Writes the file if it is outdated. Blocks.
    pub(crate) fn save(&self) -> Result<(), AuthorityError> {
        let mut saved = self.0.saved.lock();
        let text = self.0.record.lock().stage.text();
        if let Some(text) = text.filter(|text| saved.as_ref() != Some(text)) {
            write(&self.0.file, &text, PUBLIC)?;
            *saved = Some(text);
        }
        Ok(())
    }
}
