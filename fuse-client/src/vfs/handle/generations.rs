//! FUSE generations (`docs/design/eviction.md`). A file that is open when a session ends gets a new one, so that its
//! old descriptors and mappings share no page with new ones. All other files keep their inodes in the kernel.

use super::{HandleSlot, OpenInodes, OpenTable};
use fusefs_types::Ino;
use std::io;

/// In the place of a slot's request number: its handle is a generation.
pub(super) const GENERATION: u64 = 1 << 61;
/// Beside the generation.
const TOLD: u64 = 1 << 32;
/// Stands for all files that have no generation of their own.
const OTHERS: Ino = Ino(0);
/// With more generations, the end of a session gives all files a new one.
const GENERATIONS_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug)]
pub(super) struct Generation {
    number: u32,
    /// A reply has had it, so the kernel has given the old inode up.
    is_told: bool,
    slot: u32,
}

impl OpenInodes {
    pub(super) fn restore_generation(&mut self, ino: Ino, word: u64, slot: u32) {
        self.generations.insert(ino, Generation { number: word as u32, is_told: word & TOLD != 0, slot });
    }

    fn set_generation(&mut self, ino: Ino, number: u32, is_told: bool) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        let new = HandleSlot { ino: ino.0, unique: GENERATION, fh: u64::from(number) | if is_told { TOLD } else { 0 } };
        let slot = match self.generations.get(&ino) {
            Some(old) => file.replace(old.slot, &new).map(|()| old.slot)?,
            None => file.insert(&new)?,
        };
        self.generations.insert(ino, Generation { number, is_told, slot });
        Ok(())
    }

    /// Gives this generation to the open files, and to those with lost pages, whose error the kernel's inode keeps.
    pub(super) fn renew_generations(&mut self, number: u32) -> io::Result<()> {
        if self.generations.len() > GENERATIONS_MAX {
            self.set_generation(OTHERS, number, true)?;
            // A repetition after a kill must keep those of the handles that are stale by then.
            for (_, old) in self.generations.extract_if(|_, old| old.number != number) {
                self.file.as_mut().map_or(Ok(()), |file| file.remove(old.slot))?;
            }
        }
        let open: Vec<Ino> = self.open.keys().copied().chain(self.unreported()).collect();
        open.into_iter().try_for_each(|ino| self.set_generation(ino, number, false))
    }
}

impl OpenTable {
    /// The generation of a regular file, for a reply that names it.
    pub(crate) fn tell_generation(&self, ino: Ino) -> u32 {
        let mut s = self.state.lock();
        let Some(found) = s.generations.get(&ino).or(s.generations.get(&OTHERS)).copied() else { return 0 };
        if !found.is_told
            && let Err(error) = s.set_generation(ino, found.number, true)
        {
            tracing::error!(%ino, %error, "a file that was open when the session ended cannot be opened again");
        }
        found.number
    }

    /// Whether the kernel can only have the inode that old descriptors and mappings of this file use.
    pub(crate) fn has_only_old_inode(&self, ino: Ino) -> bool {
        self.state.lock().generations.get(&ino).is_some_and(|found| !found.is_told)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_survive_the_process_and_are_bounded() {
        let file = tempfile::tempfile().unwrap();
        let restored = || OpenTable::restore(file.try_clone().unwrap()).unwrap();
        let end_session = |number, open: std::ops::Range<u64>| {
            let mut s = restored().state.into_inner();
            s.open.extend(open.map(|ino| (Ino(ino), Default::default())));
            s.renew_generations(number).unwrap();
        };
        end_session(1, 7..9);
        assert_eq!([6, 7].map(|ino| restored().tell_generation(Ino(ino))), [0, 1]);
        assert_eq!([6, 7, 8].map(|ino| restored().has_only_old_inode(Ino(ino))), [false, false, true]);
        end_session(2, 8..8 + GENERATIONS_MAX as u64);
        end_session(3, 9..10);
        let table = restored();
        assert!(table.state.lock().generations.len() == 2 && table.has_only_old_inode(Ino(9)));
        assert_eq!([6, 7, 9].map(|ino| table.tell_generation(Ino(ino))), [3, 3, 3]);
    }
}
