//! Imported files. Their source keeps versions, so every restore point stays readable.

use super::{
    choices::Size,
    idioms::{FILES, draw_data},
    world::{SOON, SwarmWorld, TREE},
};
use crate::backup::{
    imported::bucket::{S3Kind, SourceBucket},
    json,
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{Rng, nemesis::pause, proxy::GateMode},
    shell::sh,
    stack::eventually,
};
use std::{fs, time::Duration};

impl SwarmWorld {
    /// The files of the idioms begin as imported ones. No idiom touches those in `d`.
    pub fn import(&mut self, sizes: &[Size]) -> Result<()> {
        let (lake, mut rng) = (SourceBucket::start(S3Kind::Versitygw)?, Rng::new(0, 0));
        lake.keep_versions()?;
        fs::create_dir_all(self.local.join("d/copied"))?;
        for (path, size) in FILES.iter().chain(&["d/x", "d/y", "d/copied/z"]).zip(sizes.iter().cycle()) {
            let len = draw_data(&mut rng, *size).len;
            let bytes = rng.bytes(len);
            lake.put(&format!("{TREE}/{path}"), &bytes)?;
            fs::write(self.local.join(path), bytes)?;
        }
        lake.put("top/live/{changed,edited,gone}", "old")?;
        self.run(&format!("source add lake {}", lake.url()))?;
        self.run("import lake work")?;
        self.lake = Some(lake);
        pause(Duration::from_millis(1100)); // the oracle knows of no earlier state in a cache
        Ok(())
    }

    /// A mount copies imported files with `cp`. Their source keeps versions, which would hide a copy that still
    /// depends on it, so that is checked directly.
    fn copy_before_change(&self, seat: usize) -> Result<()> {
        let dir = self.stack.at(self.first_client + seat).join("top/live");
        sh(&dir, "sh", &["-ec", "cp changed .changed; cp gone .gone; sync .changed .gone"])?;
        for copy in [".changed", ".gone"] {
            let info = json(&self.stack, &format!("info {}", dir.join(copy).display()))?;
            ensure!(info["data"]["external_bytes"] == 0, "a synced copy depends on the source: {info}");
        }
        Ok(())
    }

    /// A mount copies files, the source stalls and changes, a mount edits a file, and an operator refreshes and copies.
    pub fn change_source(&self, seat: usize, stall: Duration) -> Result<()> {
        let lake = self.lake.as_ref().context("no source")?;
        let shell =
            |seat: usize, line| sh(&self.stack.at(self.first_client + seat).join("top/live"), "sh", &["-ec", line]);
        let expect = |line, want| {
            (0..self.seats.len()).try_for_each(|seat| {
                let have = shell(seat, line)?;
                ensure!(have == want, "mount {seat}: `{line}` gives {have}");
                Ok(())
            })
        };
        self.copy_before_change(seat)?;
        lake.gate.set(GateMode::Hold);
        pause(stall);
        lake.gate.set(GateMode::Open);
        lake.put(&format!("{{top/live/added,top/live/changed,top/live/edited,{TREE}/d/x}}"), "new")?;
        lake.delete("top/live/gone")?;
        expect("cat *", "oldoldold")?;
        shell(seat, "printf + >>edited")?;
        // A file is skipped until its close has reached the leader.
        eventually(SOON, || self.run("import lake/top/live work/top/live --delete").map(|_| true))?;
        shell(seat, "sync edited")?;
        self.run(&format!("import lake/{TREE}/d/copied work --copy-only"))?;
        expect("cat added changed edited .changed .gone; ! cat gone", "newnewold+oldold")
    }
}
