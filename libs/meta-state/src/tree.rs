//! Counts a directory tree, as far as this partition has it (`fusefs du`). Each reply comes from one state. While
//! clients move things about in the tree, some may be counted twice or not at all, as by `du`.

use crate::{
    Partition,
    record::{Dentry, DentryKey},
};
use fusefs_types::{
    FileKind, Ino,
    limits::TREE_LOOKS_MAX,
    tree::{LinkedFile, TreePage, TreeQuery},
};

impl Partition {
    /// Counts what the query names, or as much of it as one reply has room for.
    pub fn count_tree(&self, query: &TreeQuery) -> TreePage {
        self.count_within(query, TREE_LOOKS_MAX)
    }
    /// The same with so many looks at entries.
    fn count_within(&self, query: &TreeQuery, looks: u64) -> TreePage {
        let (mut page, mut left) = (TreePage::default(), looks);
        query.files.iter().for_each(|ino| self.count_file(*ino, &mut page));
        (page.dirs, page.from) = (query.dirs.clone(), query.from);
        while left > 0
            && let Some(dir) = page.dirs.pop()
        {
            let from = std::mem::take(&mut page.from);
            left = self.count_dir(dir, from, left, &mut page);
        }
        page
    }
    /// Counts the entries of a directory. What is below it joins the directories that are left, and so does the
    /// directory itself if there are more entries than looks. Returns the looks that are left.
    fn count_dir(&self, dir: Ino, from: u64, looks: u64, page: &mut TreePage) -> u64 {
        if !self.t.inodes.get(&dir).is_some_and(|inode| inode.is_dir()) {
            return looks - 1; // removed since its name was counted
        }
        page.sum.dirs += u64::from(from == 0);
        let mut left = looks;
        let first = DentryKey { parent: dir, cookie: from };
        for (key, d) in self.t.dentries.range(&first).take_while(|(key, _)| key.parent == dir) {
            if left == 0 {
                page.dirs.push(dir);
                page.from = key.cookie;
                return 0;
            }
            left -= 1;
            self.count_entry(&d, page);
        }
        left.saturating_sub(u64::from(left == looks)) // an empty one costs a look, too
    }
    fn count_entry(&self, d: &Dentry, page: &mut TreePage) {
        match (d.kind, self.owns(d.ino)) {
            (FileKind::Directory, true) => page.dirs.push(d.ino),
            (FileKind::Directory, false) => page.dirs_elsewhere.push(d.ino),
            (_, true) => self.count_file(d.ino, page),
            (_, false) => page.files_elsewhere.push(d.ino),
        }
    }
    fn count_file(&self, ino: Ino, page: &mut TreePage) {
        let Some(inode) = self.t.inodes.get(&ino) else { return };
        if inode.nlink > 1 {
            return page.linked.push(LinkedFile { ino, bytes: inode.size, stored: inode.allocated });
        }
        page.sum.files += 1;
        page.sum.bytes = page.sum.bytes.saturating_add(inode.size);
        page.sum.stored = page.sum.stored.saturating_add(inode.allocated);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PartitionConfig, record::Inode};
    use fusefs_types::{Hlc, KeyRange, Name, PartitionId, VolumeId, tree::TreeSum};

    /// The root (1) with a file (2), a directory (3) with 100 files of 10 bytes, a file with two names (4), and what
    /// another partition has: a directory (1001) and a file (1002).
    fn partition() -> Partition {
        let config = PartitionConfig {
            volume: VolumeId(1),
            partition: PartitionId(1),
            ranges: vec![KeyRange::inos(1, 1000)],
            hash_key: [3; 16],
        };
        let mut p = Partition::new(config).unwrap();
        let mut cookie = 10;
        let mut add = |dir: u64, ino: u64, kind: FileKind, links: u32| {
            cookie += 16;
            let key = DentryKey { parent: Ino(dir), cookie };
            let name = Name::new(format!("{cookie}")).unwrap();
            p.t.dentries.put(&key, &Dentry { ino: Ino(ino), kind, name });
            let mut inode = Inode::new(kind, 0o755, 7, 7, Hlc(1));
            (inode.nlink, inode.size, inode.allocated) = (links, 10, 8);
            if ino < 1000 {
                p.t.inodes.put(&Ino(ino), &inode);
            }
        };
        add(1, 2, FileKind::Regular, 1);
        add(1, 3, FileKind::Directory, 2);
        (100..200).for_each(|ino| add(3, ino, FileKind::Symlink, 1));
        add(1, 4, FileKind::Regular, 2);
        add(3, 4, FileKind::Regular, 2);
        add(1, 1001, FileKind::Directory, 2);
        add(3, 1002, FileKind::Regular, 1);
        p
    }

    #[test]
    fn a_tree_is_counted_once_however_small_the_answers_are() {
        let p = partition();
        for looks in [1, 2, 3, 7, 100, 1000] {
            let mut query = TreeQuery { dirs: vec![Ino(1)], ..TreeQuery::default() };
            let mut sum = TreeSum::default();
            let (mut elsewhere, mut linked, mut replies) = ((Vec::new(), Vec::new()), Vec::new(), 0);
            while !query.dirs.is_empty() {
                let page = p.count_within(&query, looks);
                sum.add(&page.sum);
                elsewhere.0.extend(page.dirs_elsewhere);
                elsewhere.1.extend(page.files_elsewhere);
                linked.extend(page.linked.iter().map(|file| file.ino.0));
                query = TreeQuery { dirs: page.dirs, from: page.from, files: Vec::new() };
                replies += 1;
                assert!(replies < 500, "it ends");
            }
            assert_eq!(sum, TreeSum { files: 101, dirs: 2, bytes: 1010, stored: 808 }, "{looks}");
            assert_eq!(elsewhere, (vec![Ino(1001)], vec![Ino(1002)]));
            assert_eq!(linked, [4, 4], "the asker counts it once");
            assert!(looks < 1000 || replies == 1);
        }
    }

    #[test]
    fn what_is_gone_is_not_counted() {
        let query = TreeQuery { dirs: vec![Ino(500), Ino(2)], from: 7, files: vec![Ino(501), Ino(2)] };
        let page = partition().count_tree(&query);
        assert_eq!(page.sum, TreeSum { files: 1, dirs: 0, bytes: 10, stored: 8 });
        assert_eq!((page.dirs.len(), page.from), (0, 0));
    }
}
