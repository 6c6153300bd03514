//! What leaves the cluster's machines, and what stays on their disks.

use super::*;
use fusefs_chaos_tests::{
    shell::sh,
    stack::{cache_space, drop_caches},
};

const MARKS: [&str; 10] =
    ["volume", "unsaved", "label", "snapshot", "name", "xattr", "link", "inline", "staged", "large"];

fn has(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window[0] == part[0] && window == part)
}

fn marks_in(bytes: &[u8]) -> Vec<&'static str> {
    MARKS.into_iter().filter(|mark| has(bytes, format!("marked-{mark}").as_bytes())).collect()
}

fn contents(dir: &Path) -> Result<Vec<u8>> {
    let files = objects_in(dir)?.into_iter().map(|name| dir.join(name)).filter(|path| path.is_file());
    Ok(files.flat_map(|path| fs::read(path).unwrap_or_default()).collect())
}

/// The marks in all requests to the store, and in a disk cache.
fn leaks(options: &str) -> Result<[Vec<&'static str>; 2]> {
    let (mut stack, gate, _keys) = start(ONE, options, &[])?;
    gate.record();
    run(&stack, "volume create marked-unsaved")?;
    let token = format!("Authorization: Bearer {}", fs::read_to_string(stack.dir.token_file())?.trim());
    let (api, body) = (
        format!("http://{}/v1/volumes", stack.dir.master_addrs()[0]),
        r#"{"name": "marked-volume", "labels": {"tag": "marked-label"}}"#,
    );
    sh(stack.tmp(), "curl", &["-sS", "--fail-with-body", "-H", &token, "-d", body, &api])?;
    let space = cache_space()?;
    let cache = space.path().join("cache");
    let cached = ["--cache-dir", cache.to_str().unwrap()];
    stack.mount("marked-volume", &cached)?;
    let script = "echo marked-inline >marked-name; setfattr -n user.a -v marked-xattr .; ln -s marked-link link
        yes marked-staged | head -c 100000 >staged; yes marked-large | head -c 5000000 >large
        for n in $(seq 100); do printf x | dd of=large bs=1 seek=${n}001 conv=notrunc,fsync status=none; done";
    sh(stack.at(0), "sh", &["-ec", script])?;
    run(&stack, "snapshot create marked-volume marked-snapshot --now")?;
    // The cache must get their packs too. The volume's usage would not tell, as it lags.
    for name in ["staged", "large"] {
        let info = format!("info {}", stack.at(0).join(name).display());
        eventually(SOON, || Ok(json(&stack, &info)?["data"]["inline_bytes"] == 0)).context("a pack")?;
    }
    ensure!(stack.objects()?.iter().any(|key| key.contains("/8000")), "no pack is stored");
    run(&stack, &format!("warm {}", stack.at(0).display()))?;
    let tree = manifest(stack.at(0))?;
    stack.clients[0].stop()?;
    for is_damaged in [false, true] {
        let mount = stack.mount("marked-volume", &cached)?;
        drop_caches();
        ensure_tree(stack.at(mount), &tree)?;
        let stats = json(&stack, &format!("stats {}", stack.at(mount).display()))?;
        ensure!(stats["disk_hits"].as_u64() > Some(0) && (stats["disk_misses"] != 0) == is_damaged, "{stats}");
        stack.clients[mount].stop()?;
        sh(&cache, "sh", &["-ec", "for f in *.data; do echo xxxx | dd of=$f bs=1 seek=3000000 conv=notrunc; done"])?;
    }
    run(&stack, "volume create clone --from marked-snapshot")?;
    run(&stack, "volume delete marked-volume --yes --wait")?;
    ensure_volume(&mut stack, "clone", &tree)?;
    Ok([marks_in(&gate.record()), marks_in(&contents(&cache)?)])
}

/// Checks: PROTOCOL 103.
#[test]
#[ignore = "full: searches all requests, disks and output"]
fn marked_text_is_in_no_request_and_no_cache_file() -> Result<()> {
    assert_eq!(leaks(" --encrypt first")?, [[""; 0]; 2]);
    assert_eq!(leaks("")?, [&MARKS[..], &["staged", "large"]]);
    Ok(())
}

fn store_key(stack: &Stack, keys: &KeyDir) -> Result<[u8; 32]> {
    Ok(decoder::store_key(&fs::read_to_string(keys.file("first"))?, &fs::read(&meta_files(stack, "keys")?[0])?))
}

#[test]
fn a_decoder_from_the_manual_opens_stored_objects() -> Result<()> {
    for options in [BOTH, " --encrypt first", " --compress zstd"] {
        let (mut stack, _gate, keys) = start(ONE, options, &[])?;
        stack.mount("work", &[])?;
        write(&stack.at(0).join("marked-name"), &bytes("decoded", 3))?;
        run(&stack, "snapshot create work saved --now")?;
        let key = options.contains("encrypt").then(|| store_key(&stack, &keys)).transpose()?;
        let (bucket, path) = (stack.bucket_dir(), stack.objects()?.remove(0));
        let data = decoder::file_data(key, options.contains("zstd"), &path, &fs::read(bucket.join(&path))?);
        ensure!(data == bytes("decoded", 3), "{options}");
        let image = meta_files(&stack, "images")?.remove(0);
        let name = image.strip_prefix(bucket)?.to_str().unwrap();
        assert_eq!(marks_in(&decoder::metadata(key, name, &fs::read(&image)?)), ["name"]);
    }
    Ok(())
}

/// Checks: PROTOCOL 104.
#[test]
#[ignore = "full: searches all requests, disks and output"]
fn no_key_is_on_a_disk_or_in_any_output_unless_a_bug_is_injected() -> Result<()> {
    for bug in ["", "key-in-log"] {
        let (mut stack, _gate, keys) = start(ONE, BOTH, &[("FUSEFS_PLANT", bug), ("FUSEFS_LOG", "debug")])?;
        stack.mount_supervised("work", &["--no-protect"], &[("FUSEFS_LOG", "debug")])?;
        write(&stack.at(0).join("file"), &bytes("data", 3))?;
        let mut all = Vec::new();
        for line in ["snapshot create work saved --now", "store rekey main first", "store probe main", "fsck work"] {
            all.extend(ends_with(&stack, 0, &format!("{line} --json --log debug"))?.bytes());
        }
        all.extend(contents(stack.tmp())?);
        let (key, master) = (store_key(&stack, &keys)?, fs::read_to_string(keys.file("first"))?);
        let forms = [key, decoder::data_key(key, &stack.objects()?[0])]
            .map(|key| [key.to_vec(), hex::encode(key).into_bytes(), format!("{key:?}").into_bytes()]);
        assert_eq!(forms.as_flattened().iter().any(|form| has(&all, form)), !bug.is_empty());
        ensure!(!has(&all, master.trim().as_bytes()));
    }
    Ok(())
}
