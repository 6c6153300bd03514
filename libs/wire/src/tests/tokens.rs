//! TLS under the CA of the cluster token.

use super::*;
use bytes::Bytes;
use fusefs_types::{
    VolumeId,
    auth::{AccessClaim, AccessRole, MountClaim},
};
use tempfile::TempDir;
use tokio_rustls::{TlsAcceptor, TlsConnector, rustls::pki_types::ServerName};

fn token(name: char) -> ClusterToken {
    ClusterToken::new(name.to_string().repeat(44).as_bytes()).unwrap()
}

fn access_token(of: char) -> Bytes {
    let (role, volume) = (AccessRole::Volume, VolumeId(1));
    token(of).access_token(&AccessClaim { id: 7, role, volume, read_only: false, node: String::new(), expires_s: 1 })
}

/// A process with a directory of its own.
struct Process {
    dir: TempDir,
    tokens: ClusterTokens,
    networking: Networking,
}

impl Process {
    fn client(credential: &[u8]) -> Process {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("token"), credential).unwrap();
        let networking = Networking::beside(Some(&dir.path().join("token")), false);
        Process { dir, tokens: ClusterTokens::default(), networking }
    }

    fn server(name: char) -> Process {
        Process::client(b"").restarted(name)
    }

    /// As a server that knows only this token.
    fn restarted(self, name: char) -> Process {
        self.networking.save().unwrap();
        let tokens = ClusterTokens::from(Some(token(name)));
        let networking = server(&self.dir.path().join("token"), &tokens, "0.0.0.0:1").unwrap();
        Process { tokens, networking, ..self }
    }

    fn rotate(&self, name: char) {
        self.tokens.learn(vec![token(name)]);
        self.networking.save().unwrap();
    }

    async fn ask(&self, server: &Process) -> Result<String, StdError> {
        ask(&self.networking, serve(server.networking.clone()).await).await
    }

    async fn refuses(&self, server: &Process) -> bool {
        self.ask(server).await.is_err_and(|error| error.is::<OtherToken>())
    }
}

/// Releases must agree on it. Checks: PROTOCOL 109.
#[test]
fn the_ca_of_a_token_is_pinned() {
    for (text, pinned) in [(&[b'a'; 44][..], "e1abe3ff3ff89a75"), (b"a-short-password", "c7731d14d228c25c")] {
        let pem = token_authority(&ClusterToken::new(text).unwrap()).unwrap();
        assert_eq!(hex::encode(&ring::digest::digest(&ring::digest::SHA256, pem.as_bytes()).as_ref()[..8]), pinned);
    }
}

/// Checks: PROTOCOL 109; SEMANTICS authentication.
#[tokio::test]
async fn every_kind_of_token_verifies_the_servers_of_its_cluster_and_no_others() {
    let mount =
        |of| token(of).mount_token(&MountClaim { volume: VolumeId(1), generation: 1, node: "n".into(), expires_s: 1 });
    let (own, other) = (Process::server('a'), Process::server('b'));
    for credential in [token('a').credential(), access_token('a'), mount('a')] {
        let client = Process::client(&credential);
        assert!(client.refuses(&other).await);
        assert_eq!(client.ask(&own).await.unwrap(), "tls");
        assert!(client.refuses(&other).await);
        assert_eq!(client.networking.proven_authority().unwrap(), token_authority(&token('a')).unwrap().as_bytes());
    }
}

/// Checks: PROTOCOL 109.
#[tokio::test]
async fn a_relay_cannot_pass_the_proofs_on_and_sees_no_token() {
    let (real, impostor) = (serve(Process::server('a').networking).await, Process::server('b'));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, client) = (listener.local_addr().unwrap(), Process::client(&access_token('a')));
    let relay = async {
        let config = impostor.networking.0.issued.as_ref().unwrap().get().identity.config.clone();
        let mut near = TlsAcceptor::from(config).accept(listener.accept().await.unwrap().0).await.unwrap();
        let (name, tcp) = (ServerName::try_from("token.fusefs").unwrap(), TcpStream::connect(real).await.unwrap());
        let mut far = TlsConnector::from(bootstrap::unverified().unwrap()).connect(name, tcp).await.unwrap();
        let (mut request, mut reply) = ([0; 2048], Vec::new());
        let length = near.read(&mut request).await.unwrap();
        far.write_all(&request[..length]).await.unwrap();
        far.read_to_end(&mut reply).await.unwrap();
        // Its best forgery: the client's own proof, with the impostor's CA.
        near.write_all(&[&request[..32], token_authority(&token('b')).unwrap().as_bytes()].concat()).await.unwrap();
        near.shutdown().await.unwrap();
        (String::from_utf8_lossy(&request[..length]).into_owned(), reply)
    };
    let (asked, (request, reply)) = tokio::join!(ask(&client.networking, addr), relay);
    assert!(asked.unwrap_err().is::<OtherToken>());
    let secret = String::from_utf8(access_token('a').to_vec()).unwrap();
    let (claim, mac) = secret.rsplit_once('.').unwrap();
    assert!(request.ends_with(claim) && !request.contains(mac), "{request}");
    assert_eq!(reply, b"", "a caller without the token gets something to test guesses against");
}

/// Checks: PROTOCOL 109; SEMANTICS rotation.
#[tokio::test]
async fn clients_that_miss_five_rotations_reach_restarted_and_new_servers() {
    let (cluster, access) = (Process::client(&token('a').credential()), Process::client(&access_token('a')));
    let mut server = Process::server('a');
    assert_eq!(access.ask(&server).await.unwrap(), "tls");
    for name in 'b'..='f' {
        server.rotate(name);
        server = server.restarted(name);
    }
    let joined = Process::server('f');
    assert!(cluster.refuses(&joined).await);
    assert_eq!(joined.ask(&server).await.unwrap(), "tls");
    for (client, server) in [(&cluster, &server), (&access, &server), (&cluster, &joined)] {
        assert_eq!(client.ask(server).await.unwrap(), "tls");
    }
    server.rotate('g');
    assert!(cluster.refuses(&server).await, "the chain grows without a bound");
}

/// Checks: PROTOCOL 109.
#[tokio::test]
async fn a_leaked_token_impersonates_no_server_once_a_client_has_used_the_new_one() {
    let (client, server, thief) =
        (Process::client(&token('a').credential()), Process::server('a'), Process::server('a'));
    assert_eq!(client.ask(&server).await.unwrap(), "tls");
    fs::write(client.dir.path().join("token"), token('c').credential()).unwrap();
    assert_eq!(client.ask(&server).await.unwrap(), "tls", "its file is ahead of the servers");
    server.rotate('b');
    server.rotate('c');
    assert_eq!(client.ask(&server).await.unwrap(), "tls");
    assert!(client.refuses(&thief).await && server.refuses(&thief).await);
}

/// Checks: PROTOCOL 109.
#[tokio::test]
async fn certificate_files_come_in_any_order_and_win_after_a_restart() {
    let (made, bare) = (cluster(), Process::server('a'));
    let with_files = Process::client(b"");
    give(made.path(), &with_files.dir, SERVER);
    let with_files = with_files.restarted('a');
    let (without_ca, running) = (Process::client(&access_token('a')), Process::client(&token('a').credential()));
    give(made.path(), &running.dir, CLIENT);
    let published = token_authority(&token('a')).unwrap().into_bytes();
    let plugin = Networking::trusting(Bytes::new().into(), move || Some(published.clone()));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(2)).await;
    tokio::time::resume();
    for client in [&without_ca.networking, &running.networking, &plugin] {
        for server in [&bare, &with_files] {
            assert_eq!(ask(client, serve(server.networking.clone()).await).await.unwrap(), "tls");
        }
    }
    let networking = Networking::beside(Some(&running.dir.path().join("token")), false);
    let restarted = Process { networking, ..running };
    assert_eq!(restarted.ask(&with_files).await.unwrap(), "tls");
    assert!(restarted.ask(&bare).await.unwrap_err().to_string().contains("not valid under ca.crt"));
}

/// Checks: PROTOCOL 109.
#[tokio::test]
async fn a_wrong_token_file_or_an_undone_rotation_loses_no_cross_certificate() {
    let (client, mut server) = (Process::client(&token('a').credential()), Process::server('a'));
    ('b'..='d').for_each(|name| server.rotate(name));
    server = server.restarted('x');
    assert!(client.refuses(&server).await);
    server = server.restarted('c');
    assert_eq!(client.ask(&server).await.unwrap(), "tls");
    // Back and forth makes a cycle of certificates.
    "bcd".chars().for_each(|name| server.rotate(name));
    assert_eq!(client.ask(&server.restarted('d')).await.unwrap(), "tls");
}

/// Checks: PROTOCOL 110.
#[tokio::test]
async fn plain_text_is_used_only_if_both_sides_want_it() {
    let (made, machine) = (cluster(), Process::client(&token('a').credential()));
    let (token_file, tokens) = (machine.dir.path().join("token"), &Some(token('a')).into());
    let asked = async |server| ask(&Networking::beside(Some(&token_file), true), serve(server).await).await.unwrap();
    for (insecure, expected) in [(true, "open"), (false, "tls")] {
        let (bound, data_dir) = ("0.0.0.0:1".parse().unwrap(), machine.dir.path());
        let port = ServerPort { bound, token_file: Some(&token_file), tokens, insecure, data_dir, is_new: false };
        assert_eq!(asked(Networking::of_server(&port).unwrap()).await, expected);
    }
    let with_files = Process::client(b"");
    give(made.path(), &with_files.dir, SERVER);
    assert_eq!(asked(with_files.restarted('a').networking).await, "tls");
}

#[tokio::test]
async fn certificate_files_are_told_from_the_ca_of_the_token() {
    let (made, with_files, pem) = (cluster(), Process::client(b""), token_authority(&token('a')).unwrap());
    give(made.path(), &with_files.dir, SERVER);
    for (server, differs) in [(Process::server('a'), false), (with_files.restarted('a'), true)] {
        let addr = serve(server.networking).await.to_string();
        assert_eq!(Networking::default().presents_another(&addr, pem.as_bytes(), PATIENCE).await, differs);
    }
}
