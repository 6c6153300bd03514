//! TLS between the parts of a cluster: what an eavesdropper gets, and changes while applications work.

use crate::rotation::Load;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    recorder::Recorder,
    replay::now_ns,
    secrets::renew_certificate,
    stack::{MountedClient, Stack, program, scratch},
    versitygw,
};
use fusefs_local_cluster::{Child, ClusterDir, Shape};
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::PathBuf,
    process::Command,
    time::Duration,
};

const VOLUME: &str = "secret";
/// Contents of a file, which is small enough to travel to a metanode.
const WORDS: &[u8] = b"what only the owner of this file may read; ";
const SMALL_FILES: u64 = 200;

/// One master and one metanode, which others reach only through recorders.
struct Overheard {
    client: MountedClient,
    _servers: [Child; 2],
    master: Recorder,
    metanode: Recorder,
    secrets: [(&'static str, Vec<u8>); 3],
    _s3: versitygw::S3Server,
    _dir: ClusterDir,
    _tmp: tempfile::TempDir,
}

impl Overheard {
    /// Starts everything, mounts a volume and writes a file.
    fn start(tls: bool) -> Result<Overheard> {
        let tmp = scratch()?;
        let dir = ClusterDir::open(&tmp.path().join("cluster"), Shape { masters: 1, metanodes: 1 })?;
        if tls {
            fusefs_wire::init(dir.root())?;
        }
        let s3 = versitygw::start(&tmp.path().join("s3"))?;
        let [own, node] = [&dir.master_addrs()[0], &dir.metanode_addrs()[0]].map(String::clone);
        let (master, metanode) = (Recorder::start(&own)?, Recorder::start(&node)?);
        let (front, behind) = (master.addr.to_string(), metanode.addr.to_string());
        let token = dir.token_file().display().to_string();
        let start = |role: &str, at: &str, shown: &str, masters: &str, data: PathBuf| -> Result<Child> {
            let data = data.display().to_string();
            let place = [role, "--listen", at, "--advertise", shown, masters, &front, "--data-dir", &data];
            let args = [&place[..], &["--token-file", &token, "--exit-with-parent"]].concat();
            let args = args.into_iter().map(String::from).collect();
            let log = tmp.path().join(format!("{role}.log"));
            let child = Child::new(role, &program()?, args, Some(at), &log)?;
            let mut child = child.env("AWS_ACCESS_KEY_ID", &s3.access_key).env("AWS_SECRET_ACCESS_KEY", &s3.secret_key);
            child.start()?;
            Ok(child)
        };
        let mut servers = [
            start("master", &own, &front, "--peers", dir.master_dir(0))?,
            start("metanode", &node, &behind, "--master", dir.metanode_dir(0))?,
        ];
        servers.iter_mut().try_for_each(|server| server.wait_http("/readyz"))?;
        let cluster = ["--master", &front, "--token-file", &token];
        let fusefs = |args: &[&str]| -> Result<()> {
            let ended = Command::new(program()?).args(args).args(cluster).output()?;
            ensure!(ended.status.success(), "{args:?}: {}", String::from_utf8_lossy(&ended.stderr));
            Ok(())
        };
        fusefs(&["store", "add", "main", &format!("{}/{}", s3.endpoint, versitygw::BUCKET)])?;
        fusefs(&["volume", "create", VOLUME])?;

        let mountpoint = tmp.path().join("mnt");
        fs::create_dir(&mountpoint)?;
        let at = mountpoint.display().to_string();
        let args = [&["mount", VOLUME, &at, "--no-keeper", "--exit-with-parent"][..], &cluster].concat();
        let args = args.into_iter().map(String::from).collect();
        let child = Child::new("client", &program()?, args, None, &tmp.path().join("client.log"))?;
        let mut client = MountedClient { child, mountpoint, supervised: false };
        client.start()?;
        let mut file = fs::File::create(client.mountpoint.join("file"))?;
        file.write_all(&WORDS.repeat(100))?;
        file.sync_all()?;
        let secrets = [
            ("the cluster token", fs::read(dir.token_file())?.trim_ascii().to_vec()),
            ("the key of the store", s3.secret_key.clone().into_bytes()),
            ("the bytes of the file", WORDS.to_vec()),
        ];
        let (_servers, _s3, _dir, _tmp) = (servers, s3, dir, tmp);
        Ok(Overheard { client, _servers, master, metanode, secrets, _s3, _dir, _tmp })
    }

    /// What a small file costs: create, write, fsync and close.
    fn cost(&self) -> Result<Duration> {
        let begin = now_ns();
        for n in 0..SMALL_FILES {
            let mut file = fs::File::create(self.client.mountpoint.join(format!("small{n}")))?;
            file.write_all(WORDS)?;
            file.sync_all()?;
        }
        Ok(Duration::from_nanos((now_ns() - begin) / SMALL_FILES))
    }

    /// Which secrets an eavesdropper has.
    fn told(&self) -> Vec<&'static str> {
        let heard = |bytes: &[u8]| self.master.heard(bytes) || self.metanode.heard(bytes);
        self.secrets.iter().filter(|(_, bytes)| heard(bytes)).map(|(name, _)| *name).collect()
    }
}

#[test]
fn an_eavesdropper_gets_neither_token_nor_key_nor_data() -> Result<()> {
    let plain = Overheard::start(false)?;
    let all: Vec<&str> = plain.secrets.iter().map(|(name, _)| *name).collect();
    ensure!(plain.told() == all, "in plain text only {:?} were heard: the recorder misses something", plain.told());
    let open = plain.cost()?;
    drop(plain);
    let encrypted = Overheard::start(true)?;
    ensure!(encrypted.told().is_empty(), "heard: {:?}", encrypted.told());
    println!("a small file through a recorder: {open:?} in plain text, {:?} with TLS", encrypted.cost()?);
    let through = encrypted.master.total().min(encrypted.metanode.total());
    ensure!(through > 10_000, "only {through} bytes went through a recorder");
    Ok(())
}

#[test]
fn a_store_in_plain_text_off_loopback_is_a_problem_unless_it_is_wanted() -> Result<()> {
    for wanted in [false, true] {
        let env = [("FUSEFS_INSECURE", "true"), ("FUSEFS_INSECURE_STORES", if wanted { "true" } else { "false" })];
        // No loopback address, and yet this machine.
        let front = |s3: &str| Ok(s3.replace("127.0.0.1", "0.0.0.0"));
        let said = Stack::start_behind(Shape { masters: 1, metanodes: 1 }, &env, front)?.status()?;
        let named = said.contains("! store main is reached in plain text");
        ensure!(said.contains("\ncluster ") && named != wanted, "wanted: {wanted}\n{said}");
    }
    Ok(())
}

/// What a server says to a request in plain text.
fn ask_in_plain_text(addr: &str) -> Result<String> {
    let mut stream = TcpStream::connect(addr)?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.lines().next().unwrap_or_default().to_owned())
}

/// Starts the servers again, one after the other, as an operator does.
fn restart(stack: &mut Stack, load: &Load) -> Result<()> {
    for i in 0..stack.servers.all().count() {
        let server = stack.servers.all().nth(i).context("a server")?;
        server.stop();
        server.start()?;
        server.wait_http("/readyz")?;
        let name = server.name().to_owned();
        load.goes_on().with_context(|| format!("{name} was started again"))?;
    }
    Ok(())
}

#[test]
fn a_cluster_goes_over_to_tls_and_renews_its_certificates_under_load() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 3, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", VOLUME])?;
    stack.mount_supervised(VOLUME, &["--no-protect"], &[])?;
    let (busy, files) = (stack.at(0).to_owned(), stack.dir.root().to_owned());
    let servers = [stack.dir.master_addrs(), stack.dir.metanode_addrs()].concat();
    let worked = Load::under(&busy, |load| {
        load.goes_on()?;
        ensure!(ask_in_plain_text(&servers[3])?.contains("401"), "a metanode answers plain text");
        fusefs_wire::init(&files)?;
        load.goes_on().context("there are certificates")?;
        ensure!(ask_in_plain_text(&servers[3])?.contains("401"), "plain text ends before its time");
        restart(&mut stack, load)?;
        for server in &servers {
            let answer = ask_in_plain_text(server)?;
            ensure!(answer.contains("426"), "{server} still takes plain text: {answer}");
        }
        let said = stack.status()?;
        ensure!(said.contains("\ncluster "), "no command gets through: {said}");

        fusefs_wire::replace_authority(&files)?;
        load.goes_on().context("two authorities")?;
        renew_certificate(&stack.dir, || Ok(()))?;
        restart(&mut stack, load).context("the new authority")
    });
    worked.with_context(|| stack.clients[0].child.log_tail())
}
