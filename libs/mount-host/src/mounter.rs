//! The node plugin's side of a mount host ([`crate::supervisor::host()`]): the plugin mounts, keeps duplicates of
//! everything, and hands them to the mount host that serves (PROTOCOL 42, 47).

use crate::{
    dirs::{self, Claim, journal, protect},
    error::SuperviseError,
    items::names,
    keeper::{Channel, KeptItem, Store},
    making,
    point::MountSettings,
    sys,
};
use std::{
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

/// Between a mount's key and an item's name at the node keeper.
pub const SHARED_NAME_SEPARATOR: char = '.';
/// Items that a client writes and the next client needs.
const FROM_CLIENTS: &[&str] = &[names::INIT, names::SESSION];
/// Names of one mount besides its journal's.
const FIXED: &[&str] = &[
    names::FUSE,
    names::INIT,
    names::HANDLES,
    names::SLOTS,
    names::RECOVERY,
    names::SESSION,
    names::MOUNT,
    names::SPEC,
    names::DIRS,
    names::CREDENTIAL,
];
/// No mount has more journal files than this.
const JOURNAL_FILES_MAX: usize = 16;

/// What a mount for a mount host is made from.
pub struct HeldPlan<'a> {
    /// Where and how.
    pub mount: &'a MountSettings,
    /// Directory of the journal; made with mode 0700.
    pub state: &'a Path,
    /// Size of a new journal, in bytes.
    pub journal_bytes: u64,
    /// Keep requests in slots although this kernel could send them again.
    pub slots: bool,
    /// Options for the client.
    pub spec: &'a [u8],
    /// Random id of the kernel connection.
    pub mount_id: u128,
    /// Proves to the masters that the mount may have a session.
    pub credential: &'a [u8],
}

/// A mount's items, as the node plugin keeps them. The mount lives as long as they do.
#[derive(Debug)]
pub struct HeldMount {
    store: Store,
    state: PathBuf,
    /// No other process works in the directory.
    _claim: Claim,
}

impl HeldMount {
    /// Opens or makes the journal and mounts. No client serves the mount yet.
    pub fn make(plan: &HeldPlan<'_>) -> Result<HeldMount, SuperviseError> {
        let claim = claim(plan.state)?;
        let mut store = making::items(plan.state, plan.journal_bytes, plan.slots, plan.spec, plan.mount_id)?;
        store.put(names::CREDENTIAL, making::value(plan.credential));
        making::attach_into(&mut store, plan.state, plan.mount, true)?;
        Ok(HeldMount { store, state: plan.state.to_owned(), _claim: claim })
    }

    /// Takes over a living mount with the node keeper's items. None = items are missing, or the connection is gone.
    pub fn adopt(store: Store, state: &Path) -> Result<Option<HeldMount>, SuperviseError> {
        let alive = store.fd(names::FUSE).is_some_and(|fd| !sys::connection_gone(fd));
        if alive { HeldMount::adopt_ended(store, state) } else { Ok(None) }
    }

    /// The same for a mount that may have been unmounted while its client still writes the last data.
    pub fn adopt_ended(mut store: Store, state: &Path) -> Result<Option<HeldMount>, SuperviseError> {
        if [names::FUSE, names::SPEC, names::HANDLES].iter().any(|name| store.get(name).is_none()) {
            return Ok(None);
        }
        store.remove(names::CACHE); // the plugin opens it for each mount host
        Ok(Some(HeldMount { store, state: state.to_owned(), _claim: claim(state)? }))
    }

    /// Directory of the journal.
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// ID of the kernel connection.
    pub fn id(&self) -> Option<fusefs_types::MountId> {
        Some(fusefs_types::MountId(u128::from_le_bytes(self.store.bytes(names::MOUNT)?.try_into().ok()?)))
    }

    /// Whether the kernel connection lives.
    pub fn alive(&self) -> bool {
        self.store.fd(names::FUSE).is_some_and(|fd| !sys::connection_gone(fd))
    }

    /// Duplicates of everything, for talking to other processes. Quick: this waits for none of them.
    pub fn copies(&self) -> io::Result<HeldCopies> {
        let mut store = Store::default();
        for (name, item) in self.store.iter() {
            store.put(name, item.duplicate()?);
        }
        Ok(HeldCopies(store))
    }

    /// Takes over what [`written`] found, or files of a new journal; true when something is new.
    pub fn learn(&mut self, items: Vec<(String, KeptItem)>) -> bool {
        let mut new = false;
        for (name, item) in items {
            if item.fd.is_some() || self.store.bytes(&name) != Some(&item.bytes[..]) {
                self.store.put(&name, item);
                new = true;
            }
        }
        new
    }

    /// What the mount shows to the masters; a secret.
    pub fn credential(&self) -> &[u8] {
        self.store.bytes(names::CREDENTIAL).unwrap_or_default()
    }

    /// Replaces the proof for the masters.
    pub fn set_credential(&mut self, credential: Vec<u8>) {
        self.store.put(names::CREDENTIAL, KeptItem { bytes: credential, fd: None });
    }

    /// What the node keeper has of one mount.
    pub fn shared_items(holder: &Channel, key: &str) -> io::Result<Store> {
        let mut store = Store::default();
        let mut take = |name: &str| -> io::Result<bool> {
            let item = holder.get(&shared(key, name))?;
            Ok(item.is_some_and(|item| store.put(name, item)))
        };
        for name in FIXED {
            take(name)?;
        }
        for n in 0..JOURNAL_FILES_MAX {
            if !take(&format!("{}{n}", names::JOURNAL))? {
                break;
            }
        }
        Ok(store)
    }

    /// Makes the node keeper forget one mount.
    pub fn unshare(holder: &Channel, key: &str) -> io::Result<()> {
        let of_key = shared(key, "");
        for name in holder.list_all()?.iter().filter(|n| n.starts_with(&of_key)) {
            holder.remove(name)?;
        }
        Ok(())
    }

    /// Parks the journal in the directory `state` and makes a fresh one. Returns the directory where the parked one can
    /// be found, and the files of the fresh one for [`HeldMount::learn`]. Waits for the disk. It may be called again
    /// after it was killed.
    pub fn park(state: &Path, journal_bytes: u64) -> Result<(PathBuf, Vec<(String, KeptItem)>), SuperviseError> {
        let fail = |e| SuperviseError::File("putting the journal aside".into(), e);
        let parked = journal::put_aside(state).map_err(fail)?;
        let mut fresh = Store::default();
        journal::open_beside_parked(state, journal_bytes, &mut fresh)?;
        Ok((parked, fresh.into_items().collect()))
    }

    /// After the unmount: makes the directory underneath writable again.
    pub fn unprotect(&self) {
        protect::release(&self.state);
    }

    /// Removes the journal after the mount's end; the caller knows that it is empty. Nothing keeps the mount then.
    pub fn forget(self) {
        remove(&self.state);
    }

    /// The same for a mount whose items this process does not have; false when something is pending in its journal.
    pub fn forget_unheld(state: &Path) -> bool {
        let empty = journal::is_empty(state);
        if empty {
            protect::release(state);
            remove(state);
        }
        empty
    }
}

/// What the client of a mount wrote and the next client needs, from the mount host. Bytes alone: the node
/// plugin and the node keeper must not keep a descriptor that a fuse pod has chosen, whose closing may never end.
pub fn written(host: &Channel) -> io::Result<Vec<(String, KeptItem)>> {
    let bytes = |name: &str, item: KeptItem| (name.to_owned(), KeptItem { bytes: item.bytes, fd: None });
    let items = FROM_CLIENTS.iter().map(|name| Ok(host.get(name)?.map(|item| bytes(name, item))));
    items.filter_map(io::Result::transpose).collect()
}

/// Duplicates of a mount's items, apart from [`HeldMount`]. Each call waits for another process, which may be stopped;
/// meanwhile the node plugin can use [`HeldMount`]. The mount lives as long as the duplicates do.
#[derive(Debug)]
pub struct HeldCopies(Store);

impl HeldCopies {
    /// The items, with the kernel connection last. The plugin may die during a transfer, and a holder that had the
    /// connection without the rest would keep a mount alive that no plugin can take over.
    fn in_order(&self) -> impl Iterator<Item = (&str, &KeptItem)> {
        let others = self.0.iter().filter(|(name, _)| *name != names::FUSE);
        others.chain(self.0.get(names::FUSE).map(|item| (names::FUSE, item)))
    }

    /// Adds the directory of a disk cache that may have so many bytes.
    pub fn add_cache(&mut self, dir: OwnedFd, bytes: u64) {
        self.0.put(names::CACHE, KeptItem { bytes: bytes.to_le_bytes().into(), fd: Some(dir) });
    }

    /// Hands everything to a mount host and lets it serve. What that still has of another mount is dropped.
    pub fn entrust(&self, host: &Channel) -> io::Result<()> {
        host.end()?;
        for (name, item) in self.in_order() {
            host.put(name, item)?;
        }
        host.begin()
    }

    /// Whether the mount host has this very mount and a client for it.
    pub fn is_at(&self, host: &Channel) -> io::Result<bool> {
        let (there, own) = (host.get(names::MOUNT)?, self.0.bytes(names::MOUNT).unwrap_or_default());
        Ok(there.is_some_and(|i| i.bytes == own) && host.get(names::CLIENT)?.is_some())
    }

    /// Gives the mount host the proof for the masters.
    pub fn give_credential(&self, host: &Channel) -> io::Result<()> {
        self.0.get(names::CREDENTIAL).map_or(Ok(()), |item| host.put(names::CREDENTIAL, item))
    }

    /// Gives duplicates to the node keeper.
    pub fn share(&self, holder: &Channel, key: &str) -> io::Result<()> {
        self.in_order().try_for_each(|(name, item)| holder.put(&shared(key, name), item))
    }
}

fn remove(state: &Path) {
    journal::remove(state);
    let _ = std::fs::remove_file(state.join(dirs::LOCK));
    let _ = std::fs::remove_dir(state); // something else may be in it
}

fn shared(key: &str, name: &str) -> String {
    format!("{key}{SHARED_NAME_SEPARATOR}{name}")
}

fn claim(state: &Path) -> Result<Claim, SuperviseError> {
    let file = |e| SuperviseError::File(format!("state directory {}", state.display()), e);
    dirs::make(state).map_err(file)?;
    let busy = || file(io::Error::other("another process uses it"));
    dirs::lock(state).map_err(file)?.ok_or_else(busy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keeper::protocol::Message;
    use std::fs::File;

    /// What a holder has when the plugin dies after so many messages of a transfer, and whether that was all.
    fn held_after(messages: usize, transfer: impl FnOnce(&Channel) -> io::Result<()>) -> (Store, bool) {
        let (ours, theirs) = sys::pair().unwrap();
        let holder = std::thread::spawn(move || {
            let (plugin, mut store) = (Channel::new(theirs), Store::default());
            for (message, mut fds) in std::iter::from_fn(|| plugin.receive().unwrap()).take(messages) {
                store.reply(&message, &mut fds);
                plugin.send(&Message::Ok, &[]).unwrap();
            }
            store
        });
        let is_complete = transfer(&Channel::new(ours)).is_ok();
        (holder.join().unwrap(), is_complete)
    }

    /// With the connection alone it would keep a mount alive that no plugin can take over and no client can serve.
    /// Checks: PROTOCOL 47.
    #[test]
    fn a_holder_has_the_connection_only_with_everything_else() {
        let mut store = Store::default();
        for name in FIXED.iter().chain(&["journal.0"]) {
            let fd = (*name == names::FUSE).then(|| File::open("/dev/null").unwrap().into());
            store.put(name, KeptItem { bytes: vec![1], fd });
        }
        let (copies, all) = (HeldCopies(store), FIXED.len() + 1);
        for is_keeper in [true, false] {
            let transfer =
                |holder: &Channel| if is_keeper { copies.share(holder, "k") } else { copies.entrust(holder) };
            for messages in 0..=all + 2 {
                let (held, is_complete) = held_after(messages, transfer);
                let has_connection = held.iter().any(|(_, item)| item.fd.is_some());
                assert_eq!(has_connection, held.iter().count() == all, "after {messages} messages");
                assert!(messages < all + 2 || (is_complete && has_connection));
            }
        }
    }
}
