//! What a seed can draw, and what of that has really happened.

use fusefs_chaos_tests::replay::Rng;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// Declares kinds of choices, each choice with the percentage of seeds that draw it.
macro_rules! choices {
    ($($kind:ident { $($name:ident $percent:literal),* $(,)? })*) => {
        $(
            #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
            pub enum $kind { $($name),* }
            impl From<$kind> for Choice {
                fn from(choice: $kind) -> Choice { Choice::$kind(choice) }
            }
            impl $kind {
                /// Those of this kind among the choices.
                pub fn among(choices: &Choices) -> Vec<$kind> {
                    [$($kind::$name),*].into_iter().filter(|one| choices.contains(&(*one).into())).collect()
                }
            }
        )*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Choice { $($kind($kind)),* }
        impl fmt::Debug for Choice {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self { $(Choice::$kind(choice) => choice.fmt(f)),* }
            }
        }
        const ALL: &[(Choice, u64)] = &[$($((Choice::$kind($kind::$name), $percent)),*),*];
    };
}

choices! {
    Setup {
        Spilled 50, Paged 50, Bursts 50, Replicated 50, FarStore 40, FarMetanodes 30, Trash 40, Quotas 40, Backups 50,
        ExactNames 25, CloseJournal 50, NoDelegations 25, DiskCache 30, LastRelease 20, EagerLeases 60,
        LocalLocks 40, NodeCache 60, Encrypted 55, Compressed 50, Imported 70, NarrowLeases 80, InlineBudget 60,
        SkewedClocks 60, Relayed 55,
    }
    Size { Inline 80, Staged 50, Large 40 }
    Idiom {
        SaveByRename 60, KeepOldCopy 70, RotateLog 50, ClaimJob 50, MoveDirectory 50, LockFile 30, HardLink 30,
        Mapping 50, Overwrite 60, ListAndStat 70, PollForName 70, ShipLogs 80,
        ShareLog 60, RemakeDirectory 60,
    }
    Race { Queue 80, Replace 50, Counter 25, Scan 60, Follow 50, WalDatabase 40 }
    Event {
        FullDisk 40,
        KillClient 80, KillKeeper 25, KillSupervisor 25, KillMetanode 40, KillMaster 30, PauseMount 35,
        PauseMetanode 30, PauseStore 30, Cut 35, Snapshot 35, Clone 30, Restore 25, Export 35, Undelete 35,
        SecondBucket 35, Eviction 30, RevokedToken 45, Probe 45, StrictBucket 70, Rekey 80, ChangeSource 85,
        LateReplay 35, LostMarker 60, RotateToken 60, Suspension 45,
    }
}

pub type Choices = BTreeSet<Choice>;

/// The choices of a seed. Each has its own random stream, so a new choice changes no other. Multiples of three have no
/// events.
pub fn draw(seed: u64) -> Choices {
    let is_drawn = |(choice, percent): &&(Choice, u64)| {
        let stream = crc32c::crc32c(format!("{choice:?}").as_bytes());
        !(seed.is_multiple_of(3) && matches!(choice, Choice::Event(_)))
            && Rng::new(seed, stream.into()).chance(*percent)
    };
    let mut choices: Choices = ALL.iter().filter(is_drawn).map(|(choice, _)| *choice).collect();
    for (setup, event) in [(Setup::Encrypted, Event::Rekey), (Setup::Imported, Event::ChangeSource)] {
        if !choices.contains(&setup.into()) {
            choices.remove(&event.into());
        }
    }
    choices.extend(Size::among(&choices).is_empty().then_some(Choice::from(Size::Inline)));
    choices.extend(Idiom::among(&choices).is_empty().then_some(Choice::from(Idiom::SaveByRename)));
    choices
}

/// One of these, which are not empty.
pub fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize]
}

/// What was seen to happen, and how often.
#[derive(Default)]
pub struct Tally {
    pub calls: u64,
    seen: BTreeMap<Choice, u64>,
}

impl Tally {
    pub fn note(&mut self, choice: impl Into<Choice>, times: u64) {
        *self.seen.entry(choice.into()).or_default() += times;
    }

    pub fn has(&self, choice: Choice) -> bool {
        self.seen.get(&choice).is_some_and(|times| *times > 0)
    }

    pub fn add(&mut self, other: &Tally) {
        self.calls += other.calls;
        other.seen.iter().for_each(|(choice, times)| self.note(*choice, *times));
    }
}

/// The tallies of several seeds.
#[derive(Default)]
pub struct Coverage {
    pub seeds: usize,
    total: Tally,
    pairs: BTreeSet<(Choice, Choice)>,
}

fn all_pairs() -> impl Iterator<Item = (Choice, Choice)> {
    ALL.iter().enumerate().flat_map(|(at, (one, _))| ALL[at + 1..].iter().map(|(other, _)| (*one, *other)))
}

impl Coverage {
    pub fn add(&mut self, tally: &Tally) {
        self.seeds += 1;
        self.total.add(tally);
        self.pairs.extend(all_pairs().filter(|(one, other)| tally.has(*one) && tally.has(*other)));
    }

    /// Pairs that no seed has exercised.
    pub fn missing(&self) -> Vec<(Choice, Choice)> {
        all_pairs().filter(|pair| !self.pairs.contains(pair)).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Tally { calls, seen }, seeds) = (&self.total, self.seeds);
        let events: u64 = seen.iter().filter(|(choice, _)| matches!(choice, Choice::Event(_))).map(|(_, n)| n).sum();
        let (pairs, all) = (self.pairs.len(), all_pairs().count());
        write!(f, "{seeds} seeds, {calls} calls, {events} events, {pairs} of {all} pairs: {seen:?}")
    }
}
