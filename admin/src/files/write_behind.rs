//! Write-behind operations that a mount has acknowledged and its volume may not have, as its journal records them.

pub(super) mod data;

use fusefs_data_path::journal::PendingWriteBehind;
use fusefs_proto::convert::journaled;
use fusefs_types::{
    ops::{Commit, NewNode, Piece, Write},
    write_behind::{LOSS_REPORTED, WriteBehindBody},
};
use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// File with all of them, beside the bytes of files that `fusefs journal export` writes.
const LIST: &str = "operations.txt";

/// An operation in words, on one line.
pub fn words(reply: &PendingWriteBehind) -> String {
    match journaled::decode(&reply.payload) {
        Ok(a) => match &a.op.body {
            WriteBehindBody::Write(write) => write_words(write),
            WriteBehindBody::Return(ino) if a.sequence == LOSS_REPORTED => {
                format!("note that an application got the error for lost changes of inode {ino}")
            }
            WriteBehindBody::Return(dir) => format!("release the delegation of directory {dir}"),
        },
        Err(_) => format!("an operation on inode {} that this version cannot read", reply.ino),
    }
}

fn write_words(write: &Write) -> String {
    match write {
        Write::Create(x) => {
            let what = match x.node {
                NewNode::File | NewNode::External(_) => "file",
                NewNode::Directory => "directory",
                NewNode::Symlink(_) => "symbolic link",
                NewNode::Special(..) => "special file",
            };
            format!("make {what} {:?} in directory {}", x.name, x.parent)
        }
        Write::Link(x) => format!("link inode {} as {:?} in directory {}", x.ino, x.name, x.parent),
        Write::Unlink(x) => format!("remove {:?} from directory {}", x.name, x.parent),
        Write::Rename(x) => {
            format!("rename {:?} in directory {} to {:?} in directory {}", x.name, x.parent, x.new_name, x.new_parent)
        }
        Write::SetAttr(x) => format!("set attributes of inode {}", x.ino),
        Write::SetXattr(x) => format!("set an extended attribute of inode {}", x.ino),
        Write::RemoveXattr(x) => format!("remove an extended attribute of inode {}", x.ino),
        Write::Commit(x) => commit_words(x),
        Write::Append(x) => format!("append {} bytes to inode {}", x.len, x.ino),
        other => other.name().to_owned(),
    }
}

fn commit_words(commit: &Commit) -> String {
    let bytes = |piece: &Piece| match piece {
        Piece::Extent(extent) => extent.len,
        Piece::Inline { bytes, .. } => bytes.len() as u64,
        Piece::Hole { .. } => 0,
    };
    let files = commit.files.iter().map(|f| {
        let sum: u64 = f.pieces.iter().map(bytes).sum();
        format!("write {sum} bytes to inode {}", f.ino)
    });
    files.collect::<Vec<_>>().join(", ")
}

/// Writes a list of operations into a directory. Writes nothing if there are none.
pub(super) fn export(write_behind: &[PendingWriteBehind], dir: &Path) -> io::Result<()> {
    if write_behind.is_empty() {
        return Ok(());
    }
    let list: String = write_behind.iter().map(|a| format!("{} {}\n", a.number, words(a))).collect();
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.join(LIST))?;
    file.write_all(list.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        Hlc, Ino, Name, PartitionId,
        ops::Unlink,
        write_behind::{JournaledOperation, WriteBehindOp},
    };

    #[test]
    fn operations_are_named_in_words_that_steer_no_terminal() {
        let unlink = Unlink { parent: Ino(5), name: Name::new("a\x1b[31m").unwrap(), directory: false };
        let body = WriteBehindBody::Write(Write::Unlink(unlink));
        let op = WriteBehindOp { told: Hlc(1), makes: Ino(0), print: 0, found: Vec::new(), body };
        let (partition, op_id) = (PartitionId(1), Default::default());
        let record = JournaledOperation { partition, delegation: 2, sequence: 3, op_id, op, reply: None };
        let response = |payload: Vec<u8>| PendingWriteBehind { number: 7, ino: Ino(5), payload: payload.into() };
        let known = response(journaled::encode(&record));
        assert_eq!(words(&known), "remove \"a\\u{1b}[31m\" from directory 5");
        assert_eq!(words(&response(vec![0xff; 9])), "an operation on inode 5 that this version cannot read");
        let dir = tempfile::tempdir().unwrap();
        export(&[], dir.path()).unwrap();
        assert!(!dir.path().join(LIST).exists());
        export(std::slice::from_ref(&known), dir.path()).unwrap();
        assert_eq!(std::fs::read_to_string(dir.path().join(LIST)).unwrap(), format!("7 {}\n", words(&known)));
    }
}
