//! Items: named values with an optional fd, opaque to the process that keeps them (PROTOCOL 42).

use super::protocol::{ITEMS_MAX, Message};
use std::{
    collections::BTreeMap,
    io,
    ops::Bound,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

/// One item.
#[derive(Debug, Default)]
pub struct KeptItem {
    /// Value.
    pub bytes: Vec<u8>,
    /// File.
    pub fd: Option<OwnedFd>,
}

impl KeptItem {
    /// A copy, with a duplicate of the fd.
    pub fn duplicate(&self) -> io::Result<KeptItem> {
        Ok(KeptItem { bytes: self.bytes.clone(), fd: self.fd.as_ref().map(OwnedFd::try_clone).transpose()? })
    }
}

/// The items that a process keeps.
#[derive(Debug)]
pub struct Store {
    items: BTreeMap<String, KeptItem>,
    limit: usize,
}

impl Default for Store {
    /// For one mount.
    fn default() -> Store {
        Store::with_limit(ITEMS_MAX)
    }
}

impl Store {
    /// Takes at most `limit` items.
    pub fn with_limit(limit: usize) -> Store {
        Store { items: BTreeMap::new(), limit }
    }
    /// Looks one up.
    pub fn get(&self, name: &str) -> Option<&KeptItem> {
        self.items.get(name)
    }
    /// Value of an item.
    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.get(name).map(|i| &i.bytes[..])
    }
    /// Fd of an item.
    pub fn fd(&self, name: &str) -> Option<BorrowedFd<'_>> {
        self.get(name)?.fd.as_ref().map(AsFd::as_fd)
    }
    /// All in order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &KeptItem)> {
        self.items.iter().map(|(n, i)| (n.as_str(), i))
    }
    /// All, without the store.
    pub fn into_items(self) -> impl Iterator<Item = (String, KeptItem)> {
        self.items.into_iter()
    }
    /// Keeps one; false when there are too many.
    pub fn put(&mut self, name: &str, item: KeptItem) -> bool {
        if self.items.len() >= self.limit && !self.items.contains_key(name) {
            return false;
        }
        self.items.insert(name.to_owned(), item);
        true
    }
    /// Forgets one and closes its fd.
    pub fn remove(&mut self, name: &str) {
        self.items.remove(name);
    }

    /// Replies to the messages that are about items; None = another message. The fd belongs to the reply.
    pub fn reply(&mut self, message: &Message, fds: &mut Vec<OwnedFd>) -> Option<(Message, Option<BorrowedFd<'_>>)> {
        Some(match message {
            Message::Put { .. } if fds.len() > 1 => (Message::Error("one fd at most".into()), None),
            Message::Put { name, bytes } => {
                let item = KeptItem { bytes: bytes.clone(), fd: fds.pop() };
                let kept = self.put(name, item);
                (if kept { Message::Ok } else { Message::Error("too many items".into()) }, None)
            }
            Message::Get { name } => match self.items.get(name) {
                Some(item) => (Message::Item { bytes: item.bytes.clone() }, item.fd.as_ref().map(AsFd::as_fd)),
                None => (Message::Missing, None),
            },
            Message::List => (Message::Names(self.items.keys().take(ITEMS_MAX).cloned().collect()), None),
            Message::ListAfter { name } => {
                let after = self.items.range::<str, _>((Bound::Excluded(name.as_str()), Bound::Unbounded));
                (Message::Names(after.take(ITEMS_MAX).map(|(n, _)| n.clone()).collect()), None)
            }
            Message::Remove { name } => {
                self.remove(name);
                (Message::Ok, None)
            }
            _ => return None,
        })
    }
}
