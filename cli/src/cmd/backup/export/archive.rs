//! An export as a pax stream on standard output.

use super::tree::{PointTree, TreeEntry, device};
use anyhow::{Result, ensure};
use fusefs_types::{FileKind, Ino, Time};
use std::{
    collections::HashMap,
    fs::File,
    io::{BufWriter, Write},
    mem::ManuallyDrop,
    os::fd::AsFd,
};
use tar::{Builder, EntryType, Header};

const BLOCK: u64 = 512;

struct TarStream<'a> {
    tree: &'a PointTree<'a>,
    /// A dropped builder would end a broken stream as if it were whole.
    out: ManuallyDrop<Builder<BufWriter<File>>>,
    /// The first path of each inode with several links.
    linked: HashMap<Ino, Vec<u8>>,
}

/// The stream ends inside a damaged file.
pub(super) fn write(tree: &PointTree<'_>) -> Result<()> {
    let out = BufWriter::with_capacity(1 << 16, File::from(std::io::stdout().as_fd().try_clone_to_owned()?));
    let mut stream = TarStream { tree, out: ManuallyDrop::new(Builder::new(out)), linked: HashMap::new() };
    let written = stream.append(&tree.top).and_then(|inside| match inside {
        Some(()) => tree.walk((), |(), entry| stream.append(&entry)),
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
            (Some(first), _) => (EntryType::Link, first.clone()),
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
        self.head(entry, kind, link)?;
        if kind == EntryType::Regular {
            let out = self.out.get_mut();
            ensure!(self.tree.read(entry, false, |_, bytes| out.write_all(bytes))?, "a file is damaged");
            out.write_all(&[0; BLOCK as usize][..(attr.size.wrapping_neg() % BLOCK) as usize])?;
        }
        self.tree.count(|counts| counts.entries += 1);
        Ok((kind == EntryType::Directory).then_some(()))
    }

    fn head(&mut self, entry: &TreeEntry, kind: EntryType, link: Vec<u8>) -> Result<()> {
        let (attr, mut header) = (&entry.attr, Header::new_ustar());
        header.set_entry_type(kind);
        header.set_size(if kind == EntryType::Regular { attr.size } else { 0 });
        header.set_mode(attr.mode.into());
        header.set_uid(attr.uid.into());
        header.set_gid(attr.gid.into());
        header.set_mtime(attr.mtime.split().0.max(0).unsigned_abs());
        header.set_device_major(device(attr).0)?;
        header.set_device_minor(device(attr).1)?;
        fill(&mut header.as_old_mut().name, &entry.path);
        fill(&mut header.as_old_mut().linkname, &link);
        header.set_cksum();
        let mut records = vec![("mtime".to_owned(), pax_time(attr.mtime)), ("atime".to_owned(), pax_time(attr.atime))];
        let names = [("path".to_owned(), entry.path.clone()), ("linkpath".to_owned(), link)];
        records.extend(names.into_iter().filter(|(_, name)| name.len() > header.as_old().name.len()));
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
