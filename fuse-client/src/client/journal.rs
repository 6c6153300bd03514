//! The journal at the start of a client: locked, recognised, and, when an earlier mount left something in it, written
//! to the volume first (PROTOCOL 40, 41).

use super::{
    ProcessError,
    copied::{COPIED, boot_id, is_copy},
};
use crate::session::{
    Attach, ClientError, ClientSettings, Kept, Unfit, after_reboot, file_system, names_written, open_session,
};
use fusefs_data_path::journal::{
    Journal, JournalError, JournalHeader, JournalSettings, RecoveryMode, Storage, inspect,
};
use fusefs_data_path::{DataPath, Shutdown};
use fusefs_meta_client::{Components, MetaClient};
use fusefs_proto::convert::journaled;
use fusefs_types::{
    Attr, FsError, Ino, SessionId, Token,
    cluster::MasterRefusal,
    ids::{Incarnation, MountId},
    ops::{Read, ReadReply, Write},
    write_behind::WriteBehindBody,
};
use std::{fs::File, io, path::Path};

/// The files of a mount's journal. They stay open until the process ends: closing any fd of the first one would free
/// its lock (PROTOCOL 41).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Files(&'static [File]);

/// A file that stays open until the process ends.
struct LeakedFile(&'static File);

impl Storage for LeakedFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        Storage::read_at(self.0, buffer, at)
    }
    fn write_at(&self, parts: &[&[u8]], at: u64) -> io::Result<()> {
        Storage::write_at(self.0, parts, at)
    }
    fn sync(&self) -> io::Result<()> {
        Storage::sync(self.0)
    }
    fn size(&self) -> io::Result<u64> {
        Storage::size(self.0)
    }
    fn clear(&self) -> io::Result<()> {
        Storage::clear(self.0)
    }
}

/// What the files are to this mount.
pub(crate) enum FoundJournal {
    /// The journal of this kernel connection, written by an earlier client or just made.
    Own(Journal),
    /// An earlier mount's.
    Left(JournalHeader),
    /// None, or made void after its disk failed: the client acknowledges writes from memory.
    Nothing,
}

impl Files {
    /// Takes the files for good and waits until the previous client is really dead. Blocks.
    pub(crate) fn lock(files: Vec<File>) -> io::Result<Files> {
        let files: &'static [File] = files.leak();
        if let Some(first) = files.first() {
            Journal::lock(first)?;
        }
        Ok(Files(files))
    }

    /// The files.
    pub(crate) fn files(self) -> &'static [File] {
        self.0
    }

    fn open(self) -> Result<Journal, JournalError> {
        Journal::open_storage(self.0.iter().map(|f| Box::new(LeakedFile(f)) as Box<dyn Storage>).collect())
    }

    pub(super) fn format(self, mount: MountId, boot: u128) -> Result<Journal, JournalError> {
        let all: Vec<LeakedFile> = self.0.iter().map(LeakedFile).collect();
        Journal::format_storage(&all.iter().map(|f| f as &dyn Storage).collect::<Vec<_>>(), mount, boot)?;
        self.open()
    }

    /// Bytes that are in the journal only; at least 1 when it cannot be read.
    pub(crate) fn pending(self) -> u64 {
        match inspect(self.0) {
            Ok(summary) => {
                summary.files.iter().map(|f| f.bytes.max(1)).sum::<u64>() + summary.write_behind.len() as u64
            }
            Err(JournalError::NoHeader) => 0,
            Err(_) => u64::from(!self.0.is_empty()),
        }
    }

    /// The files whose data is only in the journal. None: it has other changes too, or that cannot be known.
    pub(super) fn unwritten_files(self) -> Option<Vec<Ino>> {
        let summary = match inspect(self.0) {
            Err(JournalError::NoHeader) => return Some(Vec::new()),
            read => read.ok()?,
        };
        let mut files: Vec<Ino> = summary.files.iter().map(|file| file.ino).collect();
        for reply in &summary.write_behind {
            match journaled::decode(&reply.payload).ok()?.op.body {
                WriteBehindBody::Write(Write::Commit(commit)) => files.extend(commit.files.iter().map(|file| file.ino)),
                WriteBehindBody::Write(Write::Append(append)) => files.push(append.ino),
                WriteBehindBody::Write(_) => return None,
                WriteBehindBody::Return(_) => {}
            }
        }
        Some(files)
    }

    /// Recognises the files; unused ones are formatted for this mount. `resumed`: this mount has served before, so the
    /// journal must be there unless its disk failed.
    pub(crate) fn recognise(self, mount: MountId, resumed: bool) -> Result<FoundJournal, JournalError> {
        if self.0.is_empty() {
            return Ok(FoundJournal::Nothing);
        }
        match self.open() {
            Ok(journal) if journal.header().mount == mount => Ok(FoundJournal::Own(journal)),
            Err(JournalError::NoHeader) if resumed => Ok(FoundJournal::Nothing),
            Err(JournalError::NoHeader) => Ok(FoundJournal::Own(self.format(mount, boot_id())?)),
            Err(e) if resumed => Err(e),
            Ok(journal) if resumed => Err(JournalError::Foreign(journal.header().mount)),
            Ok(journal) => Ok(FoundJournal::Left(journal.header())),
            // Unreadable for this version: it is parked, so that nothing is lost and the mount can be used.
            Err(_) => Ok(FoundJournal::Left(JournalHeader::default())),
        }
    }

    /// Writes what an earlier mount left to the volume, through that mount's session, and formats the journal for this
    /// mount. Park = its session has ended, others changed its files, there is no space, or the journal is damaged or
    /// a copy: only an administrator can decide then. Any other error may pass, and everything is still in the journal.
    pub(crate) async fn replay_left(
        self,
        header: JournalHeader,
        dir: Option<&Path>,
        mount: MountId,
        settings: &ClientSettings,
        components: Components,
    ) -> Result<FoundJournal, ProcessError> {
        // The sessions of an earlier publication have ended with it, and a mount token would not be good for them.
        let detached = settings.attach != 0 && header.attach != settings.attach;
        if inspect(self.0).is_ok_and(|s| s.is_clean()) {
            if !detached && matches!(is_copy(&header, dir, settings, &components).await, Ok(false)) {
                end_session(&header, settings, &components).await;
            }
            return Ok(FoundJournal::Own(self.format(mount, boot_id()).map_err(ClientError::Journal)?));
        }
        if header.session.0 == 0 || detached {
            return Err(ProcessError::Park(header.session));
        }
        if is_copy(&header, dir, settings, &components).await? {
            tracing::error!(session = %header.session, "an earlier mount's journal is not replayed: {COPIED}");
            return Err(ProcessError::Park(header.session));
        }
        let journal = self.open().map_err(ClientError::Journal)?;
        let written = replay(journal, header.session, true, settings, components.clone()).await;
        match written {
            Ok(bytes) => tracing::warn!(bytes, session = %header.session, "what an earlier mount left was written"),
            Err(ClientError::Master(r)) if super::ends_session(r.error) => {
                tracing::error!(session = %header.session, "an earlier mount left data: {}", r.message);
                return Err(ProcessError::Park(header.session));
            }
            Err(ClientError::Journal(e)) => {
                tracing::error!(session = %header.session, "an earlier mount's journal cannot be replayed: {e}");
                // A node plugin parks a journal only when its session has ended, and the volume waits until then.
                if settings.attach != 0 {
                    end_session(&header, settings, &components).await;
                }
                return Err(ProcessError::Park(header.session));
            }
            Err(e) => return Err(e.into()),
        }
        Ok(FoundJournal::Own(self.format(mount, boot_id()).map_err(ClientError::Journal)?))
    }
}

/// Ends the session of a mount that is over and left nothing to write, so that what it held is freed now and not when
/// its time is up.
pub(super) async fn end_session(header: &JournalHeader, settings: &ClientSettings, components: &Components) {
    if header.session.0 == 0 {
        return;
    }
    // Newer than all clients of that mount.
    let token = Token { attach: header.attach, incarnation: Incarnation(u32::MAX) };
    let attach = Attach { mount: header.mount, session: header.session, token };
    // 1 = the masters sweep what its clients uploaded and did not commit.
    let ended = match open_session(settings, components.clone(), attach).await {
        Ok(meta) => meta.close(1).await.map_err(ClientError::Master),
        Err(e) => Err(e),
    };
    if let Err(error) = ended {
        tracing::debug!(session = %header.session, %error, "the session of an earlier mount ends by itself");
    }
}

/// Writes everything pending in a journal to the volume: as the mount and session that it names (`session`), or in a
/// new session (0). The journal is empty afterwards. Returns the bytes that were pending. Must be called inside a tokio
/// runtime; the caller holds the lock, and knows that the mount is dead ([`super::confirm_dead`]). Files that others
/// have changed since do not get their bytes: this returns an error then, and the bytes stay in the journal. Without
/// `checked` they are overwritten, unless the machine has rebooted or the session is new.
pub async fn replay(
    journal: Journal,
    session: SessionId,
    checked: bool,
    settings: &ClientSettings,
    components: Components,
) -> Result<u64, ClientError> {
    // A mount for reading writes what an earlier one left, too: metanodes take no change of a session for reading.
    let mut writing = settings.clone();
    writing.mount.read_only = false;
    writing.data.disk = None; // the directory is for the mount that comes after this
    let settings = &writing;
    let header = journal.header();
    let (mode, incarnation) = journal.begin_replay(boot_id())?;
    let token = match session.0 {
        0 => Token { attach: settings.attach, incarnation: Incarnation(1) },
        _ => Token { attach: header.attach, incarnation },
    };
    // A new session must not meet the operation IDs of an interrupted replay.
    let mount = if session.0 == 0 { MountId(components.rng.next_u128()) } else { header.mount };
    let attach = Attach { mount, session, token };
    let clock = components.clock.clone();
    let meta = open_session(settings, components, attach).await?;
    let journal = JournalSettings { mode, ..JournalSettings::new(journal) };
    let (data, unfit, carried) = match mode {
        _ if checked || session.0 == 0 => after_reboot(settings, &meta, clock, attach, journal).await?,
        RecoveryMode::Prefix => after_reboot(settings, &meta, clock, attach, journal).await?,
        RecoveryMode::SameBoot => {
            let kept = Kept { journal: Some(journal), ..Kept::default() };
            let vfs = file_system(settings, &meta, clock, attach, kept)?;
            vfs.resumed(); // the kernel that would send requests again is gone
            let names = !names_written(settings, vfs.settle_names()).await?;
            (vfs.data().clone(), Unfit { files: 0, names }, 0)
        }
    };
    meta.resumed(); // all numbers of the processes before are known: what is settled from here on is acknowledged
    let bytes = data.replayed().bytes + carried;
    finish_replay(&data, &meta, unfit, session.0 == 0, settings).await.map(|()| bytes)
}

/// Waits for the replayed data, and ends the session unless a later try needs it.
async fn finish_replay(
    data: &DataPath,
    meta: &MetaClient,
    unfit: Unfit,
    is_new_session: bool,
    settings: &ClientSettings,
) -> Result<(), ClientError> {
    let end = shut_down(data, meta, settings).await;
    let failure = data.last_failure().filter(|_| end.unflushed > 0);
    let no_space = failure.as_ref().filter(|failure| failure.is_no_space());
    if end.fenced {
        let message = "the cluster ended the session".into(); // in the middle: the rest is in the journal
        return Err(ClientError::Master(MasterRefusal { error: FsError::Stale, message, leader: None, cause: None }));
    }
    // Only conflicts are left. The mount's locks must not wait for an administrator to look at them, and a node plugin
    // parks a journal only when its session has ended.
    // Nor must its open files stay while the user deletes them to make room.
    let is_done = !unfit.names && (no_space.is_some() || (unfit.files > 0 && end.unflushed == 0));
    if is_done || (is_new_session && (unfit.names || unfit.files > 0)) {
        let _ = meta.close(end.leftovers.max(1)).await; // no later try resumes it; else the masters end it in time
    }
    let stays = |text: String| Err(ClientError::Journal(JournalError::Io(io::Error::other(text))));
    if unfit.names {
        // Before the next look: bytes of a file that was never made have no place to go, however often it is tried.
        let text = "the volume does not take the last changes of names that the mount had answered; `fusefs journal \
                    export` saves a list of them and the bytes that are left, `fusefs journal discard` forgets them";
        return stays(text.into());
    }
    if let Some(cause) = no_space {
        return stays(format!("{cause}; delete files to make room, and then run `fusefs journal replay`"));
    }
    if end.unflushed > 0 {
        let cause = failure.map_or("no upload or commit has had a reply".into(), |failure| failure.to_string());
        return Err(ClientError::Unwritten(end.unflushed, cause)); // the session stays open for the next try
    }
    if unfit.files > 0 {
        return stays(format!("{} files were changed by others since", unfit.files));
    }
    if let Some(journal) = data.journal() {
        journal.make_void().map_err(JournalError::Io)?;
    }
    close_session(meta, end.leftovers).await;
    Ok(())
}

/// Commits what was replayed. Data that finds no space does not count as left if all of its files have been removed.
async fn shut_down(data: &DataPath, meta: &MetaClient, settings: &ClientSettings) -> Shutdown {
    let end = data.shutdown(settings.flush_timeout).await;
    if end.unflushed == 0 || !data.last_failure().is_some_and(|failure| failure.is_no_space()) {
        return end;
    }
    for ino in data.dirty_files() {
        match meta.read(Read::GetAttr { ino }).await {
            Ok(ReadReply::Attr(Attr { nlink: 0, .. })) | Err(FsError::NotFound) => {}
            _ => return end,
        }
    }
    Shutdown { unflushed: 0, ..end }
}

async fn close_session(meta: &MetaClient, leftovers: u64) {
    if let Err(refusal) = meta.close(leftovers.max(1)).await
        && refusal.error != FsError::Stale
    {
        tracing::warn!(
            reason = %refusal.message,
            "closing the session failed; the cluster ends it when its time is up"
        );
    }
}
