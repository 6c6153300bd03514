//! Objects that change in the bucket.

use super::*;

#[test]
#[ignore = "full: damages each kind of object in turn"]
fn damaged_objects_give_eio_and_a_path_and_damaged_points_are_noticed() -> Result<()> {
    for options in [BOTH, " --encrypt first", " --compress zstd"] {
        let (mut stack, _gate, _keys) = start(ONE, options, &[])?;
        stack.mount("work", &[])?;
        let (names, mut objects) = (["flipped", "cut", "swapped", "sound"], Vec::new());
        for name in names {
            write(&stack.at(0).join(name), &bytes(name, 3))?;
            let mut all = stack.objects()?.into_iter().map(|key| stack.bucket_dir().join(key));
            objects.push(all.find(|path| !objects.contains(path)).context("no object")?);
        }
        run(&stack, "snapshot create work saved --now")?;
        run(&stack, "snapshot create work again --now")?;
        run(&stack, "status").context("sound images pass for damaged ones")?;
        let mut flipped = fs::read(&objects[0])?;
        flipped[370] ^= 1;
        fs::write(&objects[0], flipped)?;
        File::options().write(true).open(&objects[1])?.set_len(400)?;
        fs::copy(&objects[3], &objects[2])?;
        let cold = stack.mount("work", &[])?;
        let report = ends_with(&stack, 4, "fsck work --read-data")?;
        for name in names {
            let read = fs::read(stack.at(cold).join(name)).map_err(|e| e.raw_os_error());
            ensure!(read == if name == "sound" { Ok(bytes(name, 3)) } else { Err(Some(libc::EIO)) }, "{name}");
            ensure!(report.contains(&format!("/{name}")) == read.is_err(), "{options}: {report}");
        }
        says(&stack, 4, "backup verify", "cut")?;
        let image = File::options().write(true).open(&meta_files(&stack, "images")?[0])?;
        image.set_len(image.metadata()?.len() - 1)?;
        run(&stack, "store probe main")?;
        eventually(SOON, || Ok(stack.status()?.contains("damaged restore point")))
            .with_context(|| format!("{:?}", stack.status()))?;
    }
    Ok(())
}
