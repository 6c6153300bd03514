//! Compares the directories with the replies that clients got. Only claims compete for a name, so the acknowledged
//! changes give the same names in any order that keeps each client's own, and no search is needed.

use crate::sim::{
    check::{Event, What},
    lock,
    work::{Book, SimClient},
};
use fusefs_types::{
    FsError, Ino,
    ops::{Write, WriteReply},
};
use std::collections::BTreeMap;

/// The names that the replies have promised, and what is wrong with them.
#[derive(Default)]
struct Acknowledged {
    /// Inodes by directory and name; more than one if a create has succeeded twice.
    names: BTreeMap<(Ino, String), Vec<Ino>>,
    findings: Vec<String>,
}

impl Acknowledged {
    fn add(&mut self, event: &Event) {
        let (client, What::Write(write, result)) = (event.client, &event.what) else { return };
        match (write, result) {
            (Write::Create(x), Ok(WriteReply::Created { attr, .. })) => {
                let inodes = self.names.entry((x.parent, x.name.to_string())).or_default();
                inodes.push(attr.ino);
                if inodes.len() > 1 {
                    self.findings.push(format!("the exclusive create of {}/{} succeeded twice", x.parent, x.name));
                }
            }
            (Write::Rename(x), Ok(WriteReply::Renamed { ino, .. })) => {
                if self.names.remove(&(x.parent, x.name.to_string())).is_none() {
                    self.findings.push(format!("the rename of {}/{} succeeded twice", x.parent, x.name));
                }
                self.names.insert((x.new_parent, x.new_name.to_string()), vec![*ino]);
            }
            (Write::Unlink(x), Ok(_)) => drop(self.names.remove(&(x.parent, x.name.to_string()))),
            // Another client has the lock or the job.
            (Write::Create(_), Err(FsError::Exists)) | (Write::Rename(_), Err(FsError::NotFound)) => {}
            _ => self.findings.push(format!("client {client}: {} answered {result:?}", write.name())),
        }
    }

    /// Notes every difference from the names that a directory has.
    fn compare(&mut self, dir: Ino, mut found: BTreeMap<String, Ino>) {
        for ((_, text), inodes) in self.names.iter().filter(|((parent, _), _)| *parent == dir) {
            let has = found.remove(text);
            for ino in inodes.iter().filter(|ino| has != Some(**ino)) {
                self.findings.push(format!("{dir}/{text} was acknowledged as inode {ino} and is lost: found {has:?}"));
            }
        }
        self.findings.extend(found.keys().map(|text| format!("{dir}/{text} exists, which no reply explains")));
    }
}

/// Checks all replies, and reads the directories through `witness`, which has no delegations. The error lists all that
/// is wrong.
pub async fn audit(book: &Book, witness: &mut SimClient, dirs: &[Ino]) -> Result<(), String> {
    let mut told = Acknowledged::default();
    lock(&book.events).iter().for_each(|event| told.add(event));
    for dir in dirs {
        let listed = witness.list(*dir).await?.into_iter();
        told.compare(*dir, listed.map(|(name, (ino, _))| (String::from_utf8_lossy(&name).into(), Ino(ino))).collect());
    }
    if told.findings.is_empty() { Ok(()) } else { Err(told.findings.join("\n")) }
}
