//! Streams: what is read is what was written, damage is an error, a frozen copy does not change.

use crate::util::*;
use fusefs_meta_state::{Partition, Restoring};
use fusefs_types::ops::*;

pub fn round_trip(p: &Partition) -> Partition {
    let mut bytes = vec![];
    p.write_to(&mut bytes).unwrap();
    let back = Partition::read_from(&mut &bytes[..]).unwrap();
    assert_eq!(back.digest(), p.digest());
    assert_eq!(
        (back.usage(), back.last(), back.inos_left(), back.ranges()),
        (p.usage(), p.last(), p.inos_left(), p.ranges())
    );
    let mut again = vec![];
    back.write_to(&mut again).unwrap();
    let third = Partition::read_from(&mut &again[..]).unwrap();
    assert_eq!(third.digest(), p.digest());
    back
}

/// Of a whole state and all changes behind it.
pub fn restored(mut parts: &[u8]) -> std::io::Result<Partition> {
    let mut restoring = Restoring::read_from(&mut parts)?;
    while !parts.is_empty() {
        restoring = restoring.read_changes(&mut parts)?;
    }
    Ok(restoring.finish())
}

pub fn sample() -> Rig {
    let mut r = Rig::new();
    let d = r.mkdir(ROOT, "d");
    for i in 0..300 {
        let f = r.file(if i % 2 == 0 { ROOT } else { d }, &format!("f{i}"));
        r.commit(f, 0, vec![piece(0, 100, i + 1, 0), inline(50, b"inline")]).unwrap();
        r.write(Write::SetXattr(SetXattr {
            ino: f,
            name: "user.x".into(),
            value: vec![i as u8; i as usize % 50 * 10].into(),
            mode: XattrMode::Any,
            kill_set_gid: false,
        }))
        .unwrap();
    }
    r.unlink(ROOT, "f0").unwrap();
    r.truncate(r.lookup(ROOT, "f2").unwrap(), 10).unwrap();
    r.create(ROOT, "s", NewNode::Symlink("target".into())).unwrap();
    r
}

/// Checks: PROTOCOL 29.
#[test]
fn round_trips_and_goes_on_equally() {
    let mut r = sample();
    let (packs, deleted) = Default::default();
    let mut twin = Rig {
        p: round_trip(&r.p),
        blobs: r.blobs.clone(),
        packs,
        deleted,
        last: None,
        witness: Default::default(),
        ..r
    };
    for i in 0..50 {
        assert_eq!(r.create(ROOT, &format!("g{i}"), NewNode::File), twin.create(ROOT, &format!("g{i}"), NewNode::File));
    }
    assert_eq!(r.p.digest(), twin.p.digest());
    twin.clean();
}

#[test]
fn changes_bring_an_earlier_state_up_to_date() {
    let mut r = sample();
    let mut parts = vec![];
    r.p.write_to(&mut parts).unwrap();
    let (whole, mut sizes) = (parts.len(), vec![]);
    for files in [1..1, 1..2, 2..40, 40..300] {
        let (since, before) = (r.index, parts.len());
        for i in files {
            r.unlink(if i % 2 == 0 { ROOT } else { r.lookup(ROOT, "d").unwrap() }, &format!("f{i}")).unwrap();
            r.file(ROOT, &format!("g{i}"));
        }
        r.p.write_changes(since, &mut parts).unwrap();
        let back = round_trip(&restored(&parts).unwrap());
        assert_eq!((back.digest(), back.usage()), (r.p.digest(), r.p.usage()));
        let (written, guessed) = ((parts.len() - before) as u64, r.p.snapshot_bytes(since).0);
        assert!(written.abs_diff(guessed) < 2048 + written / 20, "{written} bytes, and {guessed} were expected");
        sizes.push(parts.len() - before);
    }
    assert!(sizes[0] < 2048 && sizes[1] < whole / 4, "{sizes:?} of {whole}");
    parts.truncate(parts.len() - sizes[3]);
    r.p.write_changes(r.index, &mut parts).unwrap();
    assert!(restored(&parts).is_err(), "changes are missing");
}

#[test]
fn a_frozen_copy_stays() {
    let mut r = sample();
    let (frozen, digest) = (r.p.freeze(), r.p.digest());
    for i in 1..200 {
        r.unlink(if i % 2 == 0 { ROOT } else { r.lookup(ROOT, "d").unwrap() }, &format!("f{i}")).unwrap();
    }
    assert_ne!(r.p.digest(), digest);
    assert_eq!((frozen.digest(), frozen.fsck().problems.len()), (digest, 0));
    round_trip(&frozen);
}

/// Checks: PROTOCOL 8.
#[test]
fn digests_do_not_depend_on_history() {
    let (mut a, mut b) = (Rig::new(), Rig::new());
    let detour = a.file(ROOT, "x");
    a.unlink(ROOT, "x").unwrap();
    assert_ne!(a.p.digest(), b.p.digest());
    let _ = detour;
    for r in [&mut a, &mut b] {
        r.file(ROOT, "y");
    }
    assert_ne!(a.p.digest(), b.p.digest(), "numbers and times differ");
    let (c, d) = (sample(), sample());
    assert_eq!(c.p.digest(), d.p.digest());
}

/// Their checksums are right, and a block that comes twice would leave the digest right, too.
#[test]
fn blocks_that_come_twice_or_out_of_order_are_an_error() {
    let mut bytes = vec![];
    sample().p.write_to(&mut bytes).unwrap();
    let (magic, mut rest) = bytes.split_at(8);
    let mut frames = vec![magic];
    while let Some(length) = rest.first_chunk() {
        frames.push(rest.split_off(..8 + u32::from_le_bytes(*length) as usize).unwrap());
    }
    let read = |frames: &[&[u8]]| Partition::read_from(&mut &frames.concat()[..]).is_ok();
    // Behind the magic and the header come the blocks of the inodes.
    let (mut twice, mut swapped) = (frames.clone(), frames.clone());
    twice.insert(3, frames[3]);
    swapped.swap(3, 4);
    assert_eq!([read(&frames), read(&twice), read(&swapped)], [true, false, false]);
}

/// Checks: PROTOCOL 29.
#[test]
fn every_damage_is_an_error() {
    let mut bytes = vec![];
    sample().p.write_to(&mut bytes).unwrap();
    let step = bytes.len() / 300;
    for cut in (0..bytes.len()).step_by(step) {
        assert!(Partition::read_from(&mut &bytes[..cut]).is_err(), "cut at {cut}");
    }
    for at in (0..bytes.len()).step_by(step + 1) {
        let mut bad = bytes.clone();
        bad[at] ^= 0x10;
        assert!(Partition::read_from(&mut &bad[..]).is_err(), "flipped at {at}");
    }
}
