//! An NFS client in user space, on the Unix socket of a server in this process.

use anyhow::{Context, Result};
use fusefs_chaos_tests::stack::Stack;
use fusefs_fuse_client::{ClientSettings, UnmountedNfs, session::connect};
use fusefs_local_cluster::{SystemClock, SystemRng};
use fusefs_meta_client::{Components, GrpcTransport};
use fusefs_mount_host::point::MountSettings;
use fusefs_types::auth::ClusterToken;
use nfs3_types::{
    nfs3::{NFS_PROGRAM::*, *},
    xdr_codec::{Opaque, Pack, Unpack},
};
use std::{
    cell::Cell,
    io::{Read, Write},
    os::unix::net::UnixStream,
    sync::Arc,
    time::Duration,
};
use tokio::runtime::Runtime;

pub struct MacClient {
    pub root: nfs_fh3,
    xid: Cell<u32>,
    server: UnmountedNfs,
    _runtime: Runtime,
}

impl MacClient {
    /// `is_squashed`: root counts as the user nobody, so that permissions are checked.
    pub fn start(stack: &Stack, volume: &str, is_squashed: bool) -> Result<MacClient> {
        let mut mount = MountSettings::new("/unused", volume);
        mount.delegations = false;
        if is_squashed {
            mount.users.squash = fusefs_types::users::Squash::Root;
        }
        let settings = ClientSettings {
            masters: stack.dir.master_addrs(),
            credential: ClusterToken::new(&std::fs::read(stack.dir.token_file())?)
                .context("token")?
                .credential()
                .into(),
            volume: volume.into(),
            attach: 0,
            name: "mac".into(),
            mount,
            validity: Duration::from_secs(600),
            cache_inodes: 1000,
            delegation_bytes: 0,
            data: Default::default(),
            flush_timeout: Duration::from_secs(60),
        };
        let runtime = Runtime::new()?;
        let server = runtime.block_on(async {
            let (transport, clock, rng) = (Arc::new(GrpcTransport::new()), Arc::new(SystemClock), Arc::new(SystemRng));
            let (_, vfs) = connect(&settings, Components { transport, clock, rng }).await?;
            anyhow::Ok(UnmountedNfs::start(vfs, &stack.tmp().join(format!("nfs-{is_squashed}")), &SystemRng)?)
        })?;
        let root = nfs_fh3 { data: Opaque::owned(server.root.clone()) };
        Ok(MacClient { root, xid: Cell::new(0), server, _runtime: runtime })
    }

    fn send<T: Unpack>(&self, procedure: u32, arguments: &impl Pack) -> Result<T> {
        let head = [self.xid.get(), 0, 2, PROGRAM, VERSION, procedure, 1, 20, 0, 0, 0, 0, 0, 0, 0];
        let mut call = head.map(u32::to_be_bytes).concat();
        arguments.pack(&mut call)?;
        let mut socket = UnixStream::connect(&self.server.socket)?;
        socket.write_all(&[&(1 << 31 | call.len() as u32).to_be_bytes()[..], &call].concat())?;
        socket.read_exact(&mut [0; 28])?;
        match nfsstat3::unpack(&mut socket)?.0 {
            nfsstat3::NFS3_OK => Ok(T::unpack(&mut socket)?.0),
            status => anyhow::bail!("{status:?}"),
        }
    }

    /// Sends a call twice, as after a lost connection. Both must succeed.
    pub fn call<T: Unpack>(&self, procedure: NFS_PROGRAM, arguments: &impl Pack) -> Result<T> {
        let first = self.once(procedure, arguments)?;
        self.send::<T>(procedure as u32, arguments).context("the repeated call")?;
        Ok(first)
    }

    pub fn once<T: Unpack>(&self, procedure: NFS_PROGRAM, arguments: &impl Pack) -> Result<T> {
        self.xid.set(self.xid.get() + 1);
        self.send(procedure as u32, arguments)
    }

    /// A path from the root.
    pub fn place(&self, path: &str) -> Result<diropargs3<'static>> {
        let (dir, name) = match path.rsplit_once('/') {
            Some((dir, name)) => (self.lookup(dir)?, name),
            None => (self.root.clone(), path),
        };
        Ok(diropargs3 { dir, name: name.as_bytes().to_vec().into() })
    }

    pub fn lookup(&self, path: &str) -> Result<nfs_fh3> {
        Ok(self.once::<LOOKUP3resok>(NFSPROC3_LOOKUP, &LOOKUP3args { what: self.place(path)? })?.object)
    }

    pub fn lacks(&self, path: &str) -> bool {
        self.lookup(path).is_err_and(|error| error.to_string() == "NFS3ERR_NOENT")
    }

    pub fn create(&self, path: &str, set: sattr3) -> Result<nfs_fh3> {
        let arguments = CREATE3args { where_: self.place(path)?, how: createhow3::GUARDED(set) };
        Ok(self.call::<CREATE3resok>(NFSPROC3_CREATE, &arguments).with_context(|| path.to_owned())?.obj.unwrap())
    }

    pub fn write(&self, file: &nfs_fh3, offset: u64, bytes: &[u8], stable: stable_how) -> Result<wcc_data> {
        let (file, count, data) = (file.clone(), bytes.len() as u32, Opaque::borrowed(bytes));
        Ok(self.once::<WRITE3resok>(NFSPROC3_WRITE, &WRITE3args { file, offset, count, stable, data })?.file_wcc)
    }

    pub fn save(&self, path: &str, bytes: &[u8]) -> Result<nfs_fh3> {
        let file = self.create(path, sattr3::default())?;
        self.write(&file, 0, bytes, stable_how::FILE_SYNC).map(|_| file)
    }

    pub fn read(&self, path: &str) -> Result<Vec<u8>> {
        let arguments = READ3args { file: self.lookup(path)?, offset: 0, count: 1 << 20 };
        Ok(self.once::<READ3resok<'_>>(NFSPROC3_READ, &arguments)?.data.into_owned())
    }

    pub fn attr(&self, file: &nfs_fh3) -> Result<fattr3> {
        Ok(self.once::<GETATTR3resok>(NFSPROC3_GETATTR, file)?.obj_attributes)
    }

    pub fn rename(&self, from: &str, to: &str) -> Result<()> {
        let arguments = RENAME3args { from: self.place(from)?, to: self.place(to)? };
        self.call::<RENAME3resok>(NFSPROC3_RENAME, &arguments).map(drop).with_context(|| from.to_owned())
    }

    pub fn remove(&self, path: &str) -> Result<()> {
        self.call::<REMOVE3resok>(NFSPROC3_REMOVE, &self.place(path)?).map(drop).with_context(|| path.to_owned())
    }
}
