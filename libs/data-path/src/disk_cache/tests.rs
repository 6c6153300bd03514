//! The cache on a real directory. Its thread is called step by step, unless a test is about waiting.

use super::{index::FRAMES_MAX, *};
use fusefs_types::{Incarnation, Ino, SessionId};
use std::{collections::BTreeMap, fs, os::unix::fs::FileExt};

const MIB: u64 = 1 << 20;

fn owner(volume: u64) -> CacheOwner {
    CacheOwner { cluster: ClusterId(7), volume: VolumeId(volume), store: StoreId(1) }
}

/// The smallest cache, also on a disk that is almost full.
fn settings(dir: &Path, memory: u64) -> DiskCacheSettings {
    DiskCacheSettings { free_parts: u64::MAX, ..DiskCacheSettings::new(dir, 0, memory) }
}

/// A client process that uses the directory.
struct Client {
    shared: Arc<Shared>,
    writer: CacheWriter,
}

impl Client {
    fn start(dir: &Path, memory: u64, owner: CacheOwner) -> Client {
        let shared = Shared::new(DiskCacheSettings { owner, ..settings(dir, memory) });
        let mut writer = CacheWriter::new(shared.clone());
        writer.look_now();
        Client { shared, writer }
    }

    fn store(&mut self, id: ObjectId, first: u32, frames: &[Bytes]) {
        let room = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("room");
        self.writer.store(&NewRun { id, first, frames: frames.to_vec(), _room: room });
    }

    fn read(&self, id: ObjectId, frames: Range<u32>) -> Vec<Bytes> {
        let pieces = self.shared.index.lock().find(id, &frames);
        self.shared.read(id, pieces)
    }

    fn bytes(&self) -> u64 {
        self.shared.index.lock().bytes()
    }

    fn trouble(&self) -> String {
        self.shared.trouble.lock().clone()
    }
}

fn object(counter: u64) -> ObjectId {
    ObjectId { session: SessionId(5), incarnation: Incarnation(2), counter }
}

fn plain(counter: u64, bytes: usize) -> Vec<u8> {
    (0..bytes as u64).map(|i| (i * 31 + (i >> 8) * 7 + (i >> 16) * 13 + counter * 101) as u8).collect()
}

/// All frames of an object with so many plain bytes, as they lie in it.
fn frames(counter: u64, bytes: usize) -> Vec<Bytes> {
    let plain = plain(counter, bytes);
    let body = layout::encode(&object(counter), Ino(1), bytes as u64, std::iter::once(&plain[..]));
    body[layout::HEADER as usize..].chunks(layout::STRIDE as usize).map(Bytes::copy_from_slice).collect()
}

/// Bytes of all files in a directory.
fn used(dir: &Path) -> u64 {
    fs::read_dir(dir).expect("a directory").map(|e| e.expect("a name").metadata().map_or(0, |m| m.len())).sum()
}

#[test]
fn the_next_client_of_the_volume_finds_what_was_written_and_no_other_does() {
    let dir = tempfile::tempdir().expect("a directory");
    let (id, all) = (object(1), 4 * MIB as usize - 5);
    let mut first = Client::start(dir.path(), MIB, owner(1));
    first.store(id, 0, &frames(1, all)[..20]);
    first.store(id, 0, &frames(1, all)); // only what is missing
    assert!(used(dir.path()) < 5 * MIB);
    drop(first);
    let other = Client::start(dir.path(), MIB, owner(2));
    assert!(other.read(id, 0..FRAMES_MAX).is_empty() && other.bytes() > 4 * MIB, "it takes room");
    drop(other);
    let next = Client::start(dir.path(), MIB, owner(1));
    assert!(next.read(id, 0..FRAMES_MAX).concat() == plain(1, all));
    assert!(next.read(id, 30..32).concat() == plain(1, all)[30 << 16..32 << 16]);
    assert!(next.read(id, 63..FRAMES_MAX).concat() == plain(1, all)[63 << 16..]);
    assert!(next.read(object(2), 0..1).is_empty());
}

#[test]
fn the_files_never_exceed_their_size_and_what_is_read_stays() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut client = Client::start(dir.path(), MIB, owner(1));
    for counter in 0..40 {
        client.store(object(counter), 0, &frames(counter, 3 * MIB as usize));
        assert!(used(dir.path()) <= limits::DISK_CACHE_BYTES_MIN, "{} MiB", used(dir.path()) / MIB);
        assert!(client.read(object(0), 0..48).concat() == plain(0, 3 * MIB as usize), "it is always in use");
    }
    assert!(client.bytes() > limits::DISK_CACHE_BYTES_MIN * 3 / 4, "the room is used");
    assert!(client.read(object(1), 0..48).is_empty() && client.read(object(39), 0..48).len() == 48);
    assert!(client.shared.stats.evicted.load(Ordering::Relaxed) > 50 * MIB);
}

#[test]
fn the_index_keeps_to_its_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut client = Client::start(dir.path(), 64 << 10, owner(1));
    let most = client.shared.runs_max();
    assert_eq!(most, 256);
    for counter in 0..2000 {
        client.store(object(counter), 0, &frames(counter, 100));
        assert!(client.shared.index.lock().runs() <= most);
        if counter.is_multiple_of(100) {
            drop(client);
            client = Client::start(dir.path(), 64 << 10, owner(1));
        }
    }
    assert!(client.read(object(1999), 0..1).concat() == plain(1999, 100));
}

#[test]
fn a_directory_that_is_removed_is_made_again_and_its_room_is_free() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = dir.path().join("cache");
    let mut client = Client::start(&place, MIB, owner(1));
    client.store(object(1), 0, &frames(1, 1000));
    fs::remove_dir_all(&place).expect("removed");
    assert!(client.read(object(1), 0..1).concat() == plain(1, 1000), "the files are open");
    client.writer.look_now();
    assert_eq!((client.bytes(), client.trouble().as_str()), (0, ""));
    client.store(object(2), 0, &frames(2, 1000));
    drop(client);
    assert!(Client::start(&place, MIB, owner(1)).read(object(2), 0..1).concat() == plain(2, 1000));
}

#[test]
fn a_second_mount_goes_without_the_directory_until_it_is_free() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = Client::start(dir.path(), MIB, owner(1));
    let mut second = Client::start(dir.path(), MIB, owner(2));
    assert!(second.trouble().contains("another mount uses it"), "{}", second.trouble());
    second.store(object(1), 0, &frames(1, 1000));
    assert!(second.read(object(1), 0..1).is_empty() && second.shared.stats.skipped.load(Ordering::Relaxed) > 1000);
    drop(first);
    second.writer.look_now();
    second.store(object(1), 0, &frames(1, 1000));
    assert_eq!((second.trouble().as_str(), second.read(object(1), 0..1).len()), ("", 1));
}

#[test]
fn a_directory_that_cannot_be_used_is_told() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("file");
    fs::write(&file, b"").expect("written");
    let mut client = Client::start(&file.join("cache"), MIB, owner(1));
    assert!(client.trouble().contains("Not a directory"), "{}", client.trouble());
    client.store(object(1), 0, &frames(1, 1000));
    assert!(client.read(object(1), 0..1).is_empty());
}

/// Splitmix64.
fn random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}

/// Damages a random file of the directory, as a dying disk, a power loss or a person may.
fn damage(dir: &Path, state: &mut u64) {
    let mut files: Vec<_> = fs::read_dir(dir).expect("a directory").map(|e| e.expect("a name").path()).collect();
    files.retain(|file| file.extension().is_some()); // the lock has none
    files.sort();
    let Some(path) = files.get(random(state) as usize % files.len().max(1)) else { return };
    let file = fs::File::options().read(true).write(true).open(path).expect("opened");
    let len = file.metadata().expect("metadata").len().max(1);
    let at = random(state) % len;
    match random(state) % 4 {
        0 => file.set_len(at).expect("cut"),
        1 => file.set_len(len + 100_000).expect("longer"),
        _ => {
            let mut byte = [0];
            let _ = file.read_at(&mut byte, at).expect("read");
            file.write_all_at(&[byte[0] ^ (1_u8 << (at % 8))], at).expect("written");
        }
    }
}

/// Whatever happens to the files, each byte that comes back is right. `FUSEFS_SEED` repeats a run.
/// Checks: SEMANTICS caches.
#[test]
fn random_damage_never_gives_a_wrong_byte() {
    const OBJECTS: u64 = 12;
    let seed = std::env::var("FUSEFS_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(20_261_224);
    println!("FUSEFS_SEED={seed}");
    let (dir, mut state) = (tempfile::tempdir().expect("a directory"), seed);
    let sizes: BTreeMap<u64, usize> = (0..OBJECTS).map(|n| (n, 1 + (n * 100_003) as usize)).collect();
    let whole: Vec<_> = sizes.iter().map(|(n, size)| (plain(*n, *size), frames(*n, *size))).collect();
    let (mut client, mut hits, mut damaged) = (Client::start(dir.path(), MIB, owner(1)), 0, 0);
    for step in 0..2000 {
        let n = random(&mut state) % OBJECTS;
        let (plain, frames) = &whole[n as usize];
        let first = random(&mut state) as usize % frames.len();
        let end = first + 1 + random(&mut state) as usize % (frames.len() - first);
        match random(&mut state) % 20 {
            0 => {
                damaged += client.shared.stats.damaged.load(Ordering::Relaxed);
                drop(client);
                client = Client::start(dir.path(), MIB, owner(1));
            }
            1 if step > 500 => damage(dir.path(), &mut state),
            2..8 => client.store(object(n), first as u32, &frames[first..end]),
            _ => {
                let found = client.read(object(n), first as u32..end as u32);
                let bytes = found.concat();
                let from = first << 16;
                assert!(plain[from..].starts_with(&bytes), "step {step}: object {n}, frames {first}..{end}");
                hits += found.len();
            }
        }
    }
    println!("{hits} frames from the disk, {damaged} were damaged");
    assert!(hits > 1000 && damaged > 0, "{hits} {damaged}");
}

/// The thread that waits for the disk stays behind, and the reader goes on.
/// Checks: SEMANTICS caches.
#[tokio::test]
async fn a_read_that_takes_too_long_is_given_up_and_the_disk_rests() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = DiskCacheSettings { patience: Duration::from_secs(2), ..settings(dir.path(), MIB) };
    let cache = DiskCache::open(settings, Handle::current()).expect("a thread");
    assert!(cache.settled().await);
    assert_eq!((cache.attempt(|| 7).await, cache.trouble()), (Some(7), None));
    let (end, hanging) = std::sync::mpsc::channel::<()>();
    assert_eq!(cache.attempt(move || hanging.recv().is_ok()).await, None);
    assert_eq!(cache.attempt(|| 7).await, None, "it is not even tried");
    assert!(cache.trouble().is_some_and(|text| text.contains("too long")));
    drop(end);
}

#[test]
fn a_file_that_the_node_evicts_is_no_damage_and_its_frames_are_cached_again() {
    let (dir, all) = (tempfile::tempdir().expect("a directory"), 3 * MIB as usize);
    let mut client = Client::start(dir.path(), MIB, owner(1));
    (1..=2).for_each(|n| client.store(object(n), 0, &frames(n, all)));
    files::remove(dir.path(), 1);
    client.shared.index.lock().files[0].data.set_len(0).expect("emptied");
    assert!(client.read(object(1), 0..1).is_empty());
    client.writer.forget_evicted();
    assert_eq!((client.bytes(), client.shared.stats.damaged.load(Ordering::Relaxed)), (used(dir.path()), 0));
    client.store(object(1), 0, &frames(1, all));
    assert!((1..=2).all(|n| client.read(object(n), 0..48).concat() == plain(n, all)));
}

#[tokio::test]
async fn a_burst_beyond_the_queue_is_kept_and_the_first_read_of_the_next_client_finds_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = DiskCacheSettings { patience: WRITTEN_MAX, ..settings(dir.path(), 32 * MIB) };
    let first = DiskCache::open(settings.clone(), Handle::current()).expect("a thread");
    let _whole_queue = first.room_for(QUEUE_BYTES_MAX).await;
    first.keep(object(1), 0, frames(1, 1000));
    first.end().await;
    let next = DiskCache::open(settings, Handle::current()).expect("a thread");
    assert!(next.read(object(1), &(0..1)).await.concat() == plain(1, 1000));
}

#[test]
fn the_frames_of_a_truncated_file_are_missing_before_any_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut client = Client::start(dir.path(), MIB, owner(1));
    client.store(object(1), 0, &frames(1, MIB as usize));
    for is_whole in [true, false] {
        client.writer.look_now();
        let index = client.shared.index.lock();
        assert_eq!(index.missing(object(1), &(0..16)).is_empty(), is_whole);
        index.files[0].data.set_len(1000).expect("truncated");
    }
}
