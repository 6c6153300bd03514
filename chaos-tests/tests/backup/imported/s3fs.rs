//! A bucket that s3fs wrote.

use super::*;
use libc::{S_IFDIR, S_IFIFO, S_IFLNK, S_IFREG};

const WANTED: &str = "\
home 2750 5:6 1500000000
home/link 777 7:8 1500000000
home/old 700 7:8 1500000000
home/old/tool 755 0:0 1500000000
home/secret 600 7:8 1500000000";

fn attributes(dir: &Path) -> Result<String> {
    sh(dir, "sh", &["-ec", "find home | sort | xargs stat -c '%n %a %u:%g %Y'"])
}

#[test]
fn the_metadata_of_s3fs_is_reported_and_an_option_applies_it() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("plain/file", "data")?;
    ensure!(!ends_with(&stack, 0, "import lake work --dry-run")?.contains("s3fs"));
    lake.put_as_s3fs("home/", "", S_IFDIR | 0o2750, (5, 6))?;
    lake.put_as_s3fs("home/link", "secret", S_IFLNK | 0o777, (7, 8))?;
    lake.put_as_s3fs("home/old/", "", S_IFDIR | 0o700, (7, 8))?;
    lake.put_as_s3fs("home/old/tool", "#!", S_IFREG | 0o4755, (0, 0))?;
    lake.put_as_s3fs("home/secret", "private", S_IFREG | 0o600, (7, 8))?;
    says(&stack, 0, "import lake work/corrected", "with --s3fs-metadata")?;

    for (directory, counts) in [("fresh", "4 created and 0 replaced"), ("corrected", "0 created and 3 replaced")] {
        let line = format!("import lake work/{directory} --s3fs-metadata --mode 640");
        says(&stack, 0, &format!("{line} --dry-run"), counts)?;
        let said = ends_with(&stack, 0, &line)?;
        ensure!(said.contains(counts) && !said.contains("warning"), "{said}");
        says(&stack, 0, &line, "4 unchanged")?;
    }
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    for directory in ["fresh", "corrected"].map(|name| stack.at(0).join(name)) {
        assert_eq!(attributes(&directory)?.trim_end(), WANTED);
        assert_eq!(fs::read_link(directory.join("home/link"))?, Path::new("secret"));
        assert_eq!(fs::read(directory.join("home/link"))?, b"private");
    }
    assert_eq!(sh(stack.at(0), "stat", &["-c", "%a", "fresh/plain/file"])?.trim_end(), "640");

    ends_with(&stack, 0, "import lake work/copied --copy")?;
    says(&stack, 2, "import lake work/copied --s3fs-metadata", "skipped \"home/secret\": it was copied without")?;

    lake.put_as_s3fs("plain/file", "now private", S_IFREG | 0o600, (7, 8))?;
    lake.put_as_s3fs("plain/pipe", "", S_IFIFO | 0o600, (7, 8))?;
    lake.put_as_s3fs("plain/void", "", S_IFLNK | 0o777, (7, 8))?;
    says(
        &stack,
        2,
        "import lake work/fresh --s3fs-metadata",
        "1 replaced (11 B), 3 unchanged, 0 deleted, 0 kept, 2 skipped",
    )?;
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    assert_eq!(sh(stack.at(1), "stat", &["-c", "%a %u %s", "fresh/plain/file"])?.trim_end(), "600 7 11");
    lake.reads().map(drop)
}
