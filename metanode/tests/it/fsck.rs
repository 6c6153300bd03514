//! The check across partitions. Corrections inject the damage, too: partitions execute them as they are sent.

use crate::world::*;
use fusefs_types::{
    FileKind, FsError, FsResult, Hlc, Ino, PartitionId, SessionId,
    check::{CheckQuery, CheckReply, Mend, NamePlace},
    cluster::{NodeCall, NodeReply},
    ops::{NewNode, Read, ReadReply, Rename, RenameMode, Unlink, Write},
    txn::Internal,
};

const BOTH: [PartitionId; 2] = [PartitionId(1), PartitionId(2)];

async fn command(world: &World, partition: PartitionId, internal: Internal) -> FsResult<()> {
    let leader = world.leader(partition).await;
    world.command(leader, NodeCall::Command(partition, internal)).await.map(drop).map_err(|r| r.error)
}

/// Executes a correction in the partition of its inode.
async fn mend(world: &World, mend: Mend) -> FsResult<()> {
    command(world, PartitionId(mend.route().0 / SPAN + 1), Internal::Mend(mend)).await
}

/// What the masters do when all metanodes have known the corrections for a while.
async fn raise(world: &World) {
    for partition in BOTH {
        command(world, partition, Internal::SetLevel { level: fusefs_meta_state::LEVEL }).await.unwrap();
    }
}

async fn change(client: &Client<'_>, ino: Ino) -> Hlc {
    client.getattr(ino).await.unwrap().change
}

async fn place(client: &Client<'_>, directory: Ino, text: &str) -> NamePlace {
    let list = Read::ReadDir { ino: directory, after: 0, limit: 1000, plus: false };
    let Ok(ReadReply::Entries { entries, .. }) = client.read(list).await else { panic!("no entries") };
    let entry = entries.iter().find(|e| e.name == name(text)).unwrap();
    NamePlace { directory, cookie: entry.cookie }
}

/// Moves a name from the directory `two` to `one`. The inode stays in its partition.
async fn moved(client: &Client<'_>, (two, one): (Ino, Ino), text: &str) {
    let (mode, name) = (RenameMode::Replace, name(text));
    let rename = Rename { parent: two, name: name.clone(), new_parent: one, new_name: name, mode };
    client.write(Write::Rename(rename)).await.unwrap();
}

/// Checks: PROTOCOL 72.
#[tokio::test(start_paused = true)]
async fn damage_across_partitions_is_found_and_corrected() {
    let world = World::new(3, 2).await;
    let client = Client::new(&world, 1);
    let one = client.directory_in(1, "one").await;
    let two = client.directory_in(2, "two").await;
    let file = client.create(one, "file", NewNode::File).await.unwrap().ino;
    let empty = client.create(two, "empty", NewNode::File).await.unwrap().ino;
    let link = client.create(two, "link", NewNode::Symlink("target".into())).await.unwrap().ino;
    moved(&client, (two, one), "empty").await;
    moved(&client, (two, one), "link").await;
    let gone = client.create(one, "gone", NewNode::File).await.unwrap().ino;
    client.write(Write::Unlink(Unlink { parent: one, name: name("gone"), directory: false })).await.unwrap();
    eventually("a deleted file is freed", || async { client.getattr(gone).await == Err(FsError::NotFound) }).await;
    assert_eq!(world.fsck().await, Vec::<String>::new());

    raise(&world).await;
    let (parent, private) = (Ino(0), false);
    let kind = FileKind::Regular;
    let ghost = Mend::AddName { directory: two, name: name("ghost"), child: gone, kind, mended: 0 };
    mend(&world, ghost).await.unwrap();
    let links = Mend::SetLinks { ino: file, change: change(&client, file).await, links: 4, parent, private };
    mend(&world, links).await.unwrap();
    let astray = Mend::SetLinks { ino: two, change: change(&client, two).await, links: 2, parent: one, private };
    mend(&world, astray).await.unwrap();
    for (text, child) in [("empty", empty), ("link", link)] {
        // The partition of the directory cannot see that the inode exists.
        let place = place(&client, one, text).await;
        mend(&world, Mend::DropName { place, child }).await.unwrap();
    }

    let report = world.compare().await.unwrap();
    let (found, mut mended) = (report.found, report.mended);
    assert_eq!(found.len(), 5, "{found:?}");
    for one in &found {
        for correction in one.mends(mended) {
            mended += u64::from(correction.is_counted());
            mend(&world, correction).await.unwrap();
        }
    }
    assert_eq!(world.fsck().await, Vec::<String>::new());
    assert_eq!(client.lookup(two, "ghost").await, Ok(None));
    for lost in [empty, link] {
        assert_eq!(client.lookup(Ino::ROOT, &format!("lost-{lost}")).await, Ok(Some(lost)));
    }
    assert_eq!((client.getattr(file).await.unwrap().nlink, client.getattr(two).await.unwrap().parent), (1, Ino::ROOT));
}

#[tokio::test(start_paused = true)]
async fn partitions_say_whose_changes_they_take() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 7);
    client.create(Ino::ROOT, "file", NewNode::File).await.unwrap();
    let sessions = || world.command(0, NodeCall::Check(PartitionId(1), CheckQuery::Sessions(SessionId(0))));
    let Ok(NodeReply::Checked(CheckReply::Sessions(page))) = sessions().await else { panic!("no sessions") };
    assert_eq!((page.rows, page.next), (vec![client.session], None));
    let end = Internal::EndSession { session: client.session, revoked: true };
    command(&world, PartitionId(1), end).await.unwrap();
    let Ok(NodeReply::Checked(CheckReply::Sessions(page))) = sessions().await else { panic!("no sessions") };
    assert!(page.rows.is_empty());
}
