//! Access control lists, classes of extended attributes and flags of chattr(1): what the client does for them.

use crate::cluster::{Client, Cluster};
use bytes::Bytes;
use fusefs_fuse_client::vfs::{Change, Request};
use fusefs_types::{
    FsError, FsResult, Ino,
    acl::AclKind,
    attr::inode_flags::{APPEND, IMMUTABLE, NODUMP},
    users::{MountUsers, OVERFLOW_ID, Squash},
};
use std::sync::Arc;

const NONE: u32 = u32::MAX;
const USER: u32 = 1000;

/// user::rw-, user:OVERFLOW_ID:`named`, group::---, mask::rwx, other::---
fn list(named: u16) -> Bytes {
    let entries = [(0x01, 6, NONE), (0x02, named, OVERFLOW_ID), (0x04, 0, NONE), (0x10, 7, NONE), (0x20, 0, NONE)];
    value(&entries)
}

pub fn value(entries: &[(u16, u16, u32)]) -> Bytes {
    let mut value = 2u32.to_le_bytes().to_vec();
    for (tag, rights, id) in entries {
        value.extend([tag.to_le_bytes(), rights.to_le_bytes()].concat());
        value.extend(id.to_le_bytes());
    }
    value.into()
}

fn name(kind: AclKind) -> Bytes {
    Bytes::from_static(kind.name().as_bytes())
}

async fn set(client: &Client, ino: Ino, name: Bytes, value: Bytes) -> FsResult<()> {
    client.vfs.setxattr(&client.rq(), ino, name, value, Default::default()).await
}

async fn get(client: &Client, ino: Ino, name: Bytes) -> FsResult<Bytes> {
    client.vfs.getxattr(&client.rq(), ino, name).await
}

fn raised() -> Arc<Cluster> {
    let cluster = Cluster::new();
    cluster.raise();
    cluster
}

/// The kernel asks for the list whenever it checks permissions, and for capabilities before each write.
/// Checks: SEMANTICS permissions.
#[tokio::test]
async fn an_inode_without_a_list_is_never_asked_for_one() {
    let a = raised().client();
    let (plain, listed) = (a.put("plain", b"x").await.unwrap(), a.put("listed", b"x").await.unwrap());
    set(&a, plain, "user.a".into(), "1".into()).await.unwrap();
    set(&a, listed, name(AclKind::Access), list(4)).await.unwrap();
    a.meta.take_counts();
    assert_eq!(get(&a, plain, name(AclKind::Access)).await, Err(FsError::NoData));
    assert_eq!(get(&a, listed, name(AclKind::Default)).await, Err(FsError::NoData));
    assert_eq!(get(&a, listed, "security.capability".into()).await, Err(FsError::NoData));
    assert_eq!(a.rpcs(), 0);
    assert_eq!((get(&a, listed, name(AclKind::Access)).await, a.rpcs()), (Ok(list(4)), 1));
    let names = a.vfs.listxattr(&a.rq(), listed).await;
    assert_eq!(names, Ok(Bytes::from_static(b"system.posix_acl_access\0")));
    assert_eq!(a.walk("listed").await.unwrap().mode, 0o670, "the group's bits are the mask");
}

#[tokio::test]
async fn the_umask_counts_only_without_a_default_list() {
    let a = raised().client();
    let dir = a.mkdir("d").await.unwrap();
    let make = async |name: &str| {
        let mut rq = a.rq();
        rq.masked = 0o027;
        a.vfs.mknod(&rq, dir, Bytes::copy_from_slice(name.as_bytes()), 0o640, 0).await.unwrap().attr
    };
    assert_eq!(make("before").await.mode, 0o640);
    set(&a, dir, name(AclKind::Default), list(5)).await.unwrap();
    let made = make("after").await;
    assert_eq!(made.mode, 0o660, "0667 was asked for, and the list allows 0670");
    assert!(get(&a, made.ino, name(AclKind::Access)).await.is_ok());
}

/// Checks: SEMANTICS permissions.
#[tokio::test]
async fn squashed_root_has_the_rights_that_a_list_gives() {
    let cluster = raised();
    let (a, b) = (cluster.client(), cluster.client_with(|settings| settings.users.squash = Squash::Root));
    let ino = a.put("f", b"secret").await.unwrap();
    // The owning group has no rights, although the mode shows those of the mask for it.
    set(&a, ino, name(AclKind::Access), list(4)).await.unwrap();
    assert_eq!(b.get("f").await.unwrap(), b"secret");
    assert_eq!(b.open("f", libc::O_RDWR).await.map(drop), Err(FsError::AccessDenied));
    assert_eq!(set(&b, ino, name(AclKind::Access), list(7)).await, Err(FsError::NotPermitted), "it is not the owner");
    for name in ["trusted.a", "security.capability"] {
        assert_eq!(set(&b, ino, name.into(), "1".into()).await, Err(FsError::NotPermitted), "{name}");
    }
    set(&a, ino, name(AclKind::Access), list(0)).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(b.get("f").await, Err(FsError::AccessDenied));
}

/// Checks: SEMANTICS permissions.
#[tokio::test]
async fn a_mount_shows_no_list_with_rights_that_its_umask_hides() {
    let cluster = raised();
    let users = MountUsers { umask: 0o027, ..MountUsers::default() };
    let (a, b) = (cluster.client(), cluster.client_with(|settings| settings.users = users));
    let ino = a.put("f", b"x").await.unwrap();
    set(&a, ino, name(AclKind::Access), list(7)).await.unwrap();
    let hidden = [(0x01, 6, NONE), (0x02, 7, OVERFLOW_ID), (0x04, 0, NONE), (0x10, 5, NONE), (0x20, 0, NONE)];
    assert_eq!(get(&b, ino, name(AclKind::Access)).await, Ok(value(&hidden)));
}

/// The kernel asks before it opens a file by its name, which may be another file's by now.
#[tokio::test]
async fn an_inode_that_is_gone_has_no_list() {
    let cluster = raised();
    let (a, b) = (cluster.client(), cluster.client());
    let ino = a.put("f", b"x").await.unwrap();
    set(&a, ino, name(AclKind::Access), list(7)).await.unwrap();
    b.vfs.unlink(&b.rq(), Ino::ROOT, "f".into()).await.unwrap();
    assert_eq!(get(&a, ino, name(AclKind::Access)).await, Err(FsError::NoData));
    cluster.clock.advance_ms(1001);
    assert_eq!(get(&a, ino, name(AclKind::Access)).await, Err(FsError::NoData));
}

/// The kernel still has the mode in which the mask of the list stood for the group's rights.
/// Checks: SEMANTICS permissions.
#[tokio::test]
async fn when_a_list_goes_the_group_never_has_the_rights_of_its_mask() {
    let cluster = raised();
    let (a, b) = (cluster.client(), cluster.client());
    let ino = a.put("f", b"x").await.unwrap();
    set(&a, ino, name(AclKind::Access), list(7)).await.unwrap();
    assert_eq!(b.walk("f").await.unwrap().mode, 0o670);
    let plain = value(&[(0x01, 6, NONE), (0x04, 0, NONE), (0x20, 0, NONE)]);
    set(&a, ino, name(AclKind::Access), plain.clone()).await.unwrap();
    assert_eq!(get(&b, ino, name(AclKind::Access)).await, Ok(plain));
}

/// As fuser has it, and mounts whose INIT an earlier version replied to on a kernel without lists.
/// Checks: SEMANTICS permissions.
#[tokio::test]
async fn lists_are_refused_where_the_kernel_does_not_check_them() {
    let cluster = raised();
    let (a, b) = (cluster.client(), cluster.client());
    b.vfs.refuse_acls();
    let ino = a.put("f", b"x").await.unwrap();
    set(&a, ino, name(AclKind::Access), list(7)).await.unwrap();
    assert_eq!(set(&b, ino, name(AclKind::Access), list(7)).await, Err(FsError::NotSupported));
    assert_eq!(get(&b, ino, name(AclKind::Access)).await, Err(FsError::NotSupported));
    assert_eq!(b.vfs.removexattr(&b.rq(), ino, name(AclKind::Access)).await, Err(FsError::NotSupported));
    assert_eq!(b.vfs.listxattr(&b.rq(), ino).await, Ok(Bytes::new()));
}

/// Checks: SEMANTICS permissions.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn names_have_the_classes_that_linux_knows() {
    let a = raised().client();
    let ino = a.put("f", b"x").await.unwrap();
    for name in ["user.a", "trusted.a", "security.selinux"] {
        set(&a, ino, name.into(), "1".into()).await.unwrap();
        assert_eq!(get(&a, ino, name.into()).await, Ok("1".into()));
    }
    for name in ["other.a", "system.a", "a"] {
        assert_eq!(set(&a, ino, name.into(), "1".into()).await, Err(FsError::NotSupported), "{name}");
        assert_eq!(a.vfs.removexattr(&a.rq(), ino, name.into()).await, Err(FsError::NotSupported), "{name}");
    }
    let names = a.vfs.listxattr(&Request::new(1, USER, USER), ino).await;
    assert_eq!(names, Ok(Bytes::from_static(b"security.selinux\0user.a\0")), "trusted names are root's");
}

/// Checks: SEMANTICS permissions.
#[tokio::test]
async fn flags_forbid_writes_and_only_root_sets_them() {
    let cluster = raised();
    let (a, b) = (cluster.client(), cluster.client());
    let ino = a.put("f", b"old").await.unwrap();
    a.set("f", Change { uid: Some(USER), ..Change::default() }).await.unwrap();
    let by = |uid, flags| {
        let a = &a;
        async move { a.vfs.set_inode_flags(&Request::new(a.rq().unique, uid, uid), ino, flags, None).await }
    };
    assert_eq!((by(USER, NODUMP).await, by(USER + 1, 0).await), (Ok(()), Err(FsError::NotPermitted)));
    assert_eq!(by(USER, NODUMP | APPEND).await, Err(FsError::NotPermitted));
    // The other client does not know yet what root has set a moment ago.
    b.vfs.set_inode_flags(&b.rq(), ino, NODUMP | IMMUTABLE, None).await.unwrap();
    assert_eq!((by(USER, 0).await, a.vfs.inode_flags(&a.rq(), ino).await), (Ok(()), Ok((IMMUTABLE, 0))));
    b.vfs.set_inode_flags(&b.rq(), ino, 0, None).await.unwrap();
    assert_eq!(by(0, 1).await, Err(FsError::NotSupported), "secure deletion");
    let project = a.vfs.set_inode_flags(&a.rq(), ino, 0, Some(7)).await;
    assert_eq!(project, Err(FsError::NotSupported));

    let (_, fh) = b.open("f", libc::O_RDWR).await.unwrap();
    b.pwrite(ino, fh, 0, b"new", 0).await.unwrap();
    by(0, APPEND).await.unwrap();
    assert_eq!(b.open("f", libc::O_RDWR).await.map(drop), Err(FsError::NotPermitted));
    let appender = b.open("f", libc::O_WRONLY | libc::O_APPEND).await.unwrap().1;
    b.pwrite(ino, appender, 0, b"er", libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    by(0, IMMUTABLE).await.unwrap();
    assert_eq!(a.vfs.inode_flags(&a.rq(), ino).await, Ok((IMMUTABLE, 0)));
    assert_eq!(b.open("f", libc::O_WRONLY | libc::O_APPEND).await.map(drop), Err(FsError::NotPermitted));
    cluster.clock.advance_ms(1001);
    assert_eq!(b.pwrite(ino, fh, 0, b"!", 0).await, Err(FsError::NotPermitted));
    let (mapped, mut again) = (b.rq(), b.rq());
    mapped.set_mapped();
    again.resent = true;
    b.vfs.write(&mapped, ino, fh, 0, "N".into(), 0).await.unwrap();
    b.vfs.write(&again, ino, fh, 1, "E".into(), 0).await.unwrap();
    b.vfs.fsync(&b.rq(), ino).await.unwrap();
    assert_eq!(a.get("f").await.unwrap(), b"NEwer", "what was written or stored before is there");
}
