mod tokens;
mod transition;

use super::*;
use crate::files::own_in;
use fusefs_types::auth::ClusterTokens;
use std::{fs, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tonic::codegen::{Service, StdError, http::Uri};

const PATIENCE: Duration = Duration::from_secs(5);

/// The networking of a new server.
fn server(token_file: &Path, tokens: &ClusterTokens, bound: &str) -> Result<Networking, TlsFault> {
    let (bound, data_dir) = (bound.parse().unwrap(), token_file.parent().unwrap());
    Networking::of_server(&ServerPort {
        bound,
        token_file: Some(token_file),
        tokens,
        insecure: false,
        data_dir,
        is_new: true,
    })
}

/// A directory with a token, and with what the role has of the authority in `from`.
fn machine(from: &Path, files: &[&str]) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    give(from, &dir, files);
    let token = dir.path().join("token");
    (dir, token)
}

fn give(from: &Path, to: &tempfile::TempDir, files: &[&str]) {
    for name in files {
        fs::copy(from.join(name), to.path().join(name)).unwrap();
    }
}

const SERVER: &[&str] = &[CA_FILE, CERTIFICATE_FILE, KEY_FILE];
const CLIENT: &[&str] = &[CA_FILE];

fn cluster() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path()).unwrap();
    dir
}

/// A server that replies to each connection with `tls` or `open`, as it came, and to what it cannot read as HTTP
/// servers do.
async fn serve(networking: Networking) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let networking = networking.clone();
            tokio::spawn(async move {
                let mut head = [0; Opening::BYTES];
                let n = tcp.peek(&mut head).await.unwrap();
                let Some(mut stream) = networking.accept(tcp, Opening::of(&head[..n]).unwrap_or(Opening::Plain)).await
                else {
                    return;
                };
                let mut request = [0; 512];
                let n = stream.read(&mut request).await.unwrap();
                let reply: &[u8] = match (&request[..n], &stream) {
                    (b"hello", WireStream::Tls(_)) => b"tls",
                    (b"hello" | b"GET /readyz", WireStream::Plain(_)) => b"open",
                    _ => b"HTTP/1.1 400 Bad Request\r\n\r\n",
                };
                stream.write_all(reply).await.unwrap();
                let _ = stream.shutdown().await;
            });
        }
    });
    addr
}

/// What the server at `addr` replies, or why there is no connection.
async fn ask(networking: &Networking, addr: SocketAddr) -> Result<String, StdError> {
    let uri: Uri = format!("http://{addr}").parse().unwrap();
    let mut stream = networking.connector(PATIENCE).call(uri).await?.into_inner();
    stream.write_all(b"hello").await?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await?;
    Ok(reply)
}

#[tokio::test]
async fn the_files_beside_the_token_make_connections_secret() {
    let made = cluster();
    let ((_s, server), (_c, client)) = (machine(made.path(), SERVER), machine(made.path(), CLIENT));
    let addr = serve(Networking::beside(Some(&server), false)).await;
    assert_eq!(ask(&Networking::beside(Some(&client), false), addr).await.unwrap(), "tls");

    // A client without the authority's certificate would send its token to all who listen.
    let refused = ask(&Networking::default(), addr).await.unwrap();
    assert!(refused.starts_with("HTTP/1.1 426") && refused.contains("this port speaks TLS"), "{refused}");
    // Another cluster's authority says nothing about this server.
    let other = cluster();
    let refused =
        ask(&Networking::beside(Some(&other.path().join("token")), true), addr).await.unwrap_err().to_string();
    assert!(refused.contains("is not valid under ca.crt"), "{refused}");

    let mut probe = TcpStream::connect(addr).await.unwrap();
    probe.write_all(b"GET /readyz").await.unwrap();
    let mut reply = String::new();
    probe.read_to_string(&mut reply).await.unwrap();
    assert_eq!(reply, "open", "orchestrators have no certificates");
}

#[tokio::test]
async fn a_client_that_expects_tls_sends_nothing_in_plain_text() {
    let made = cluster();
    let (_c, client) = machine(made.path(), CLIENT);
    let addr = serve(Networking::default()).await;
    let refused = ask(&Networking::beside(Some(&client), false), addr).await.unwrap_err().to_string();
    assert!(refused.contains("speaks no TLS") && refused.contains("--insecure"), "{refused}");
    assert_eq!(ask(&Networking::beside(Some(&client), true), addr).await.unwrap(), "open");
}

/// Mounts in pods live through the change to TLS, and the node plugin tells them how far it is.
#[tokio::test]
async fn a_mount_is_told_whether_servers_may_still_speak_plain_text() {
    let made = cluster();
    let token = made.path().join("token");
    let mount = |insecure| {
        let token = token.clone();
        Networking::trusting(bytes::Bytes::new().into(), move || authorities(Some(&token), insecure))
    };
    let (open, encrypted) = (serve(Networking::default()).await, serve(Networking::beside(Some(&token), false)).await);
    assert_eq!(ask(&Networking::trusting(bytes::Bytes::new().into(), || None), open).await.unwrap(), "open");
    assert_eq!(ask(&mount(true), open).await.unwrap(), "open");
    let refused = ask(&mount(false), open).await.unwrap_err().to_string();
    assert!(refused.contains("speaks no TLS"), "{refused}");
    for insecure in [true, false] {
        assert_eq!(ask(&mount(insecure), encrypted).await.unwrap(), "tls");
    }
}

#[tokio::test]
async fn files_as_editors_save_them_are_accepted_and_an_unusable_one_stops_the_start() {
    let made = cluster();
    let start = || server(&made.path().join("token"), &ClusterTokens::default(), "127.0.0.1:7000");
    for name in SERVER {
        let text = fs::read_to_string(made.path().join(name)).unwrap();
        fs::write(made.path().join(name), format!("\u{feff}{}", text.replace('\n', " \t\r\n"))).unwrap();
    }
    assert_eq!(ask(&start().unwrap(), serve(start().unwrap()).await).await.unwrap(), "tls");
    for name in [CA_FILE, KEY_FILE, CERTIFICATE_FILE] {
        fs::write(made.path().join(name), "no PEM").unwrap();
        assert!(start().is_err_and(|fault| fault.to_string().contains(name)), "{name}");
    }
}

/// A server whose key belongs to another user must not go on in plain text.
#[tokio::test]
async fn files_that_are_there_and_of_no_use_allow_no_plain_text() {
    let (made, open) = (cluster(), serve(Networking::default()).await);
    let token = made.path().join("token");
    for name in [KEY_FILE, CA_FILE] {
        fs::remove_file(made.path().join(name)).unwrap();
        fs::create_dir(made.path().join(name)).unwrap(); // root can read every file
    }
    let networking = Networking::beside(Some(&token), false);
    assert!(networking.fault().is_some_and(|text| text.contains("cannot be used")));
    assert!(ask(&networking, open).await.unwrap_err().to_string().contains(CA_FILE));
    assert!(!ask(&Networking::default(), serve(networking).await).await.is_ok_and(|reply| reply == "open"));
}

#[tokio::test(start_paused = true)]
async fn new_files_are_used_when_they_fit_together() {
    let made = cluster();
    let own = own_in(made.path().to_owned());
    let next = async || {
        tokio::time::advance(Duration::from_secs(2)).await;
        own.get()
    };
    let (first, wrong) = own.get();
    assert_eq!((first.is_some(), wrong), (true, None));
    let (first, before) = (first.unwrap(), fs::read(made.path().join(CERTIFICATE_FILE)).unwrap());
    assert!(first.ends_soon().is_none());

    renew(made.path()).unwrap();
    let fresh = fs::read(made.path().join(CERTIFICATE_FILE)).unwrap();
    fs::write(made.path().join(CERTIFICATE_FILE), &before).unwrap(); // the key came first
    let (still, wrong) = next().await;
    assert!(Arc::ptr_eq(&still.unwrap(), &first) && wrong.unwrap().text.contains(CERTIFICATE_FILE));
    fs::write(made.path().join(CERTIFICATE_FILE), &fresh).unwrap();
    let (new, wrong) = next().await;
    assert!(!Arc::ptr_eq(&new.unwrap(), &first) && wrong.is_none());

    fs::remove_file(made.path().join(CERTIFICATE_FILE)).unwrap();
    assert!(next().await.0.is_some(), "a server does not fall back to plain text because a file is away");
}

/// First all machines trust the new authority, then the servers show what it has signed.
#[tokio::test]
async fn an_authority_is_replaced_in_two_steps() {
    let made = cluster();
    let (_old, before) = machine(made.path(), CLIENT);
    for _ in 0..2 {
        replace_authority(made.path()).unwrap(); // given twice, it still trusts what the servers show
    }
    let (_new, both) = machine(made.path(), CLIENT);
    let reach = async |token: &PathBuf| {
        let addr = serve(Networking::beside(Some(&made.path().join("token")), false)).await;
        ask(&Networking::beside(Some(token), false), addr).await.is_ok()
    };
    assert!(reach(&before).await && reach(&both).await);
    renew(made.path()).unwrap();
    assert!(!reach(&before).await && reach(&both).await);
}

#[test]
fn keys_are_for_their_owner_and_an_authority_is_never_overwritten() {
    use std::os::unix::fs::PermissionsExt;
    let made = cluster();
    for name in [CA_KEY_FILE, KEY_FILE] {
        assert_eq!(fs::metadata(made.path().join(name)).unwrap().permissions().mode() & 0o777, 0o600, "{name}");
    }
    assert!(init(made.path()).unwrap_err().to_string().contains("exists already"));
}

#[test]
fn the_group_of_the_directory_reads_the_key_of_the_servers_and_no_other() {
    use std::os::unix::fs::PermissionsExt;
    let made = tempfile::tempdir().unwrap();
    fs::set_permissions(made.path(), fs::Permissions::from_mode(0o2750)).unwrap();
    init(made.path()).unwrap();
    for (name, wanted) in [(CA_KEY_FILE, 0o600), (KEY_FILE, 0o640)] {
        assert_eq!(fs::metadata(made.path().join(name)).unwrap().permissions().mode() & 0o777, wanted, "{name}");
    }
}

#[test]
fn the_first_bytes_tell_what_a_client_speaks() {
    for (head, opening) in [
        (&b""[..], Some(Opening::Silent)),
        (b"\x16\x03\x01", Some(Opening::Tls)),
        (b"GET /re", None),
        (b"GET /readyz", Some(Opening::Probe)),
        (b"GET /metric", Some(Opening::Plain)),
        (b"PRI * HTTP/", Some(Opening::Plain)),
    ] {
        assert_eq!(Opening::of(head), opening, "{head:?}");
    }
}

#[tokio::test]
async fn a_slow_refusal_of_plain_text_stops_later_connections() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, client) = (listener.local_addr().unwrap(), Networking::beside(None, false));
    let dial = || client.connector(PATIENCE).call(format!("http://{addr}").parse::<Uri>().unwrap());
    let check = async || {
        let mut tcp = listener.accept().await.unwrap().0;
        assert!(tcp.read(&mut [0; 512]).await.unwrap() > 0);
        tcp
    };
    let reply = async |mut tcp: TcpStream, status: &str| {
        let _ = tcp.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await;
        let _ = tcp.read_to_end(&mut Vec::new()).await;
    };
    let (plain, ()) = tokio::join!(dial(), async { reply(check().await, "404 Not Found").await });
    drop((plain.unwrap(), listener.accept().await));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    let (busy, unanswered) = tokio::join!(dial(), check());
    drop((busy.expect("a busy server loses its client"), listener.accept().await));
    reply(unanswered, "426 Upgrade Required").await;
    let (refused, ()) = tokio::join!(dial(), async { drop(check().await) });
    assert!(refused.is_err(), "a token would be sent to a port that is known to require TLS");
}
