//! An export as a pax stream.

use super::{
    path::EntryPath,
    sparse::{BLOCK, HOLES_MIN, SparseMap},
    tree::{PointTree, TreeEntry, device},
};
use anyhow::{Result, ensure};
use fusefs_types::{Attr, FileKind, Ino, Time};
use std::{
    collections::HashMap,
    fs::File,
    io::{BufWriter, Write},
    mem::ManuallyDrop,
    sync::Arc,
};
use tar::{Builder, EntryType, Header};

struct TarStream<'a> {
    tree: &'a PointTree<'a>,
    /// A dropped builder would end a broken stream as if it were whole.
    out: ManuallyDrop<Builder<BufWriter<File>>>,
    /// The first path of each inode with several links.
    linked: HashMap<Ino, Arc<EntryPath>>,
}

/// The stream ends inside a damaged file.
pub(super) fn write(tree: &PointTree<'_>, out: File) -> Result<()> {
    let out = BufWriter::with_capacity(1 << 16, out);
    let mut stream = TarStream { tree, out: ManuallyDrop::new(Builder::new(out)), linked: HashMap::new() };
    let written = stream.append(&tree.top).and_then(|inside| match inside {
        Some(()) => tree.walk((), |(), entry| stream.append(&entry), |(), ()| Ok(())),
        None => Ok(()),
    });
    if written.is_ok() {
        stream.out.finish()?;
    }
    stream.out.get_mut().flush()?;
    if tree.is_complete() { written } else { Ok(()) }
}

fn pax_time(time: Time) -> Vec<u8> {
    let (sign, ns) = (if time.0 < 0 { "-" } else { "" }, time.0.unsigned_abs());
    format!("{sign}{}.{:09}", ns / 1_000_000_000, ns % 1_000_000_000).into_bytes()
}

/// As much of a name as the header takes. The pax record has all.
fn fill(field: &mut [u8], name: &[u8]) {
    field.iter_mut().zip(name).for_each(|(to, from)| *to = *from);
}

impl TarStream<'_> {
    /// Some for a directory.
    fn append(&mut self, entry: &TreeEntry) -> Result<Option<()>> {
        let attr = &entry.attr;
        let (kind, link) = match (self.linked.get(&attr.ino), attr.kind) {
            (Some(first), _) => (EntryType::Link, first.whole()),
            (_, FileKind::Symlink) => (EntryType::Symlink, self.tree.link_target(attr.ino)?.to_vec()),
            (_, FileKind::Regular) => (EntryType::Regular, Vec::new()),
            (_, FileKind::Directory) => (EntryType::Directory, Vec::new()),
            (_, FileKind::Fifo) => (EntryType::Fifo, Vec::new()),
            (_, FileKind::CharDevice) => (EntryType::Char, Vec::new()),
            (_, FileKind::BlockDevice) => (EntryType::Block, Vec::new()),
            (_, FileKind::Socket) => {
                self.tree.lessened(entry, "tar has no sockets");
                return Ok(None);
            }
        };
        if attr.nlink > 1 && attr.kind != FileKind::Directory {
            self.linked.entry(attr.ino).or_insert_with(|| entry.path.clone());
        }
        if kind == EntryType::Regular {
            self.file(entry)?;
        } else {
            self.head(entry, (kind, link), None)?;
        }
        self.tree.count(|counts| counts.entries += 1);
        Ok((kind == EntryType::Directory).then_some(()))
    }

    /// None: the file is written whole.
    fn sparse_map(&self, attr: &Attr) -> Result<Option<SparseMap>> {
        if attr.size < HOLES_MIN {
            return Ok(None);
        }
        let mut map = SparseMap::new(attr.size);
        self.tree.data_ranges(attr)?.into_iter().for_each(|data| map.add(data));
        Ok(Some(map).filter(|map| attr.size - map.data_bytes() >= HOLES_MIN))
    }

    fn file(&mut self, entry: &TreeEntry) -> Result<()> {
        let map = self.sparse_map(&entry.attr)?;
        let (bytes, is_sound) = match map {
            None => {
                self.head(entry, (EntryType::Regular, Vec::new()), None)?;
                let out = self.out.get_mut();
                (entry.attr.size, self.tree.read(entry, false, |_, bytes| out.write_all(bytes))?)
            }
            Some(map) => {
                let (encoded, bytes) = (map.encode(), map.data_bytes());
                self.head(entry, (EntryType::Regular, Vec::new()), Some(encoded.len() as u64 + bytes))?;
                let out = self.out.get_mut();
                out.write_all(&encoded)?;
                (bytes, self.tree.read_ranges(entry, map.ranges, |_, bytes| out.write_all(bytes))?)
            }
        };
        ensure!(is_sound, "a file is damaged");
        Ok(self.out.get_mut().write_all(&[0; BLOCK as usize][..(bytes.wrapping_neg() % BLOCK) as usize])?)
    }

    /// `sparse`: the bytes of a sparse file's map and data.
    fn head(&mut self, entry: &TreeEntry, (kind, link): (EntryType, Vec<u8>), sparse: Option<u64>) -> Result<()> {
        let (attr, mut header) = (&entry.attr, Header::new_ustar());
        header.set_entry_type(kind);
        header.set_size(if kind == EntryType::Regular { sparse.unwrap_or(attr.size) } else { 0 });
        header.set_mode(attr.mode.into());
        header.set_uid(attr.uid.into());
        header.set_gid(attr.gid.into());
        header.set_mtime(attr.mtime.split().0.max(0).unsigned_abs());
        header.set_device_major(device(attr).0)?;
        header.set_device_minor(device(attr).1)?;
        // A reader that does not know the format must not take the map for the file.
        let path =
            sparse.map_or_else(|| entry.path.whole(), |_| format!("./GNUSparseFile.0/{}", attr.ino.0).into_bytes());
        fill(&mut header.as_old_mut().name, &path);
        fill(&mut header.as_old_mut().linkname, &link);
        header.set_cksum();
        let mut records = vec![("mtime".to_owned(), pax_time(attr.mtime)), ("atime".to_owned(), pax_time(attr.atime))];
        let names = [("path".to_owned(), path), ("linkpath".to_owned(), link)];
        records.extend(names.into_iter().filter(|(_, name)| name.len() > header.as_old().name.len()));
        if sparse.is_some() {
            let (size, name) = (attr.size.to_string(), entry.path.whole());
            let all = [("major", &b"1"[..]), ("minor", &b"0"[..]), ("name", &name[..]), ("realsize", size.as_bytes())];
            records.extend(all.map(|(key, value)| (format!("GNU.sparse.{key}"), value.to_vec())));
        }
        for (name, value) in self.tree.xattrs(attr.ino)? {
            match str::from_utf8(&name).map(|name| name.replace('%', "%25").replace('=', "%3D")) {
                Ok(name) => records.push((format!("SCHILY.xattr.{name}"), value.to_vec())),
                Err(_) => self.tree.lessened(entry, String::from_utf8_lossy(&name)),
            }
        }
        self.out.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_slice())))?;
        Ok(self.out.get_mut().write_all(header.as_bytes())?)
    }
}
