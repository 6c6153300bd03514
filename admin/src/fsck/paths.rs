//! The paths of files whose objects are missing or damaged.

use super::names::ask;
use crate::client::{UNEXPECTED, leaders::VolumeLeaders};
use anyhow::{Result, bail};
use fusefs_types::{
    Ino, ObjectId, PartitionId,
    check::{CheckQuery, CheckReply, NamePlace},
    cluster::{NodeCall, NodeReply},
    limits,
};
use std::collections::{BTreeMap, BTreeSet};

/// Objects, or inodes, in one request.
const AT_ONCE: usize = 16_384;

/// One name of a file that has lost data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HurtFile {
    /// From the volume's root. None: the file is in the trash, or is deleted and still open.
    pub path: Option<String>,
    /// Its inode.
    pub ino: Ino,
    /// Keys of its objects that are missing or damaged.
    pub objects: Vec<String>,
}

/// Directory and name of each link of an inode.
type Links = BTreeMap<Ino, Vec<(Ino, String)>>;

/// The files that use these objects, with each of their names. The flag says that there may be more.
pub async fn hurt_files(
    leaders: &mut VolumeLeaders<'_>,
    objects: &BTreeMap<PartitionId, Vec<ObjectId>>,
) -> Result<(Vec<HurtFile>, bool)> {
    let (mut files, mut is_cut): (BTreeMap<Ino, Vec<String>>, bool) = Default::default();
    for (partition, objects) in objects {
        for some in objects.chunks(AT_ONCE) {
            let call = NodeCall::FilesOf(*partition, some.to_vec());
            let NodeReply::Files(found) = leaders.ask_within(*partition, &call, super::METADATA_MAX).await? else {
                bail!(UNEXPECTED)
            };
            is_cut |= found.len() == limits::FILES_OF_OBJECTS_MAX;
            found.into_iter().for_each(|(object, ino)| files.entry(ino).or_default().push(object.key()));
        }
    }
    Ok((with_paths(leaders, files).await?, is_cut))
}

/// Each name of these files, with the objects that they have lost.
pub async fn with_paths(leaders: &mut VolumeLeaders<'_>, files: BTreeMap<Ino, Vec<String>>) -> Result<Vec<HurtFile>> {
    let links = links_above(leaders, files.keys().copied().collect()).await?;
    let mut hurt = Vec::new();
    for (ino, objects) in files {
        let own = links.get(&ino).into_iter().flatten();
        let mut paths: Vec<Option<String>> = own.filter_map(|link| path(&links, link)).map(Some).collect();
        if paths.is_empty() {
            paths.push(None);
        }
        hurt.extend(paths.into_iter().map(|path| HurtFile { path, ino, objects: objects.clone() }));
    }
    hurt.sort();
    Ok(hurt)
}

/// The links of these inodes and of all directories above them. Each level of the tree is one pass over all names.
async fn links_above(leaders: &mut VolumeLeaders<'_>, mut wanted: Vec<Ino>) -> Result<Links> {
    let (mut links, mut asked) = (Links::new(), BTreeSet::from([Ino::ROOT]));
    while !wanted.is_empty() {
        asked.extend(&wanted);
        let mut above = BTreeSet::new();
        for (partition, some) in
            leaders.partitions().into_iter().flat_map(|p| wanted.chunks(AT_ONCE).map(move |c| (p, c)))
        {
            let mut next = Some(NamePlace::default());
            while let Some(from) = next {
                let CheckReply::Names(page) = ask(leaders, partition, CheckQuery::Names(from, some.to_vec())).await?
                else {
                    bail!(UNEXPECTED)
                };
                for row in page.rows {
                    let name = row.name.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
                    links.entry(row.child).or_default().extend(name.map(|name| (row.place.directory, name)));
                    above.insert(row.place.directory);
                }
                next = page.next;
            }
        }
        wanted = above.difference(&asked).copied().collect();
    }
    Ok(links)
}

/// None: a directory above has no name, or they form a cycle.
fn path(links: &Links, link: &(Ino, String)) -> Option<String> {
    let (mut names, mut directory) = (vec![link.1.as_str()], link.0);
    while directory != Ino::ROOT {
        let (above, name) = links.get(&directory)?.first().filter(|_| names.len() <= links.len())?;
        names.push(name);
        directory = *above;
    }
    names.reverse();
    Some(format!("/{}", names.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_ends_at_the_root_or_nowhere() {
        let link = |directory, name: &str| (Ino(directory), name.to_owned());
        let links = Links::from(
            [(2, link(1, "a")), (3, link(2, "b")), (5, link(6, "x")), (6, link(5, "y"))]
                .map(|(ino, l)| (Ino(ino), vec![l])),
        );
        assert_eq!(path(&links, &link(3, "f")).as_deref(), Some("/a/b/f"));
        assert_eq!(path(&links, &link(1, "f")).as_deref(), Some("/f"));
        assert_eq!([4, 5].map(|directory| path(&links, &link(directory, "f"))), [None, None]);
    }
}
