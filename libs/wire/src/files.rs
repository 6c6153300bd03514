//! Certificates and keys in files that operators and orchestrators replace while connections are made.

use crate::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, SERVER_NAME, config_file::BYTE_ORDER_MARK, read_config};
use parking_lot::Mutex;
use std::{
    fmt::Display,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, Error, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    version::TLS13,
};

/// A file is looked at when a connection is made, and at most once in this time.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Longest file that is read. The node plugin hands the authorities to each mount, and the masters those of a store.
pub(crate) const FILE_BYTES_MAX: u64 = 32 << 10;
/// First line of authorities that a mount is handed while servers may speak plain text. Readers of PEM skip it.
pub const PLAIN_TOO: &[u8] = b"plain text, too\n";
/// A server says so this long before its certificate ends.
const ENDS_SOON: Duration = Duration::from_secs(14 * 24 * 3600);

/// Why TLS cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct TlsFault {
    /// Whether a clock has a part in it.
    pub kind: TlsFaultKind,
    pub(crate) text: String,
}

/// See [`TlsFault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFaultKind {
    /// A certificate has expired.
    Expired,
    /// This heals by itself: machines start before their clocks are right.
    NotValidYet,
    /// Anything else.
    Other,
}

impl TlsFaultKind {
    pub(crate) fn of(error: &CertificateError) -> TlsFaultKind {
        match error {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => TlsFaultKind::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => TlsFaultKind::NotValidYet,
            _ => TlsFaultKind::Other,
        }
    }
}

impl From<String> for TlsFault {
    fn from(text: String) -> TlsFault {
        TlsFault { kind: TlsFaultKind::Other, text }
    }
}

/// Contents of the files that belong together; None = one of them is missing.
type Texts = Option<Vec<Vec<u8>>>;

/// Something that is made of files, and made anew when they change.
pub(crate) struct Followed<T> {
    read: Box<dyn Fn() -> Texts + Send + Sync>,
    make: fn(&[Vec<u8>]) -> Result<T, TlsFault>,
    latest: Mutex<Latest<T>>,
}

struct Latest<T> {
    looked: Option<Instant>,
    /// What `made` and `wrong` come from.
    texts: Vec<Vec<u8>>,
    /// The last usable one: it stays while files are missing, half written or do not fit together.
    made: Option<Arc<T>>,
    wrong: Option<TlsFault>,
}

impl<T> Followed<T> {
    fn new(
        read: impl Fn() -> Texts + Send + Sync + 'static,
        make: fn(&[Vec<u8>]) -> Result<T, TlsFault>,
    ) -> Followed<T> {
        let latest = Latest { looked: None, texts: Vec::new(), made: None, wrong: None };
        Followed { read: Box::new(read), make, latest: Mutex::new(latest) }
    }

    /// There will never be files.
    pub(crate) fn nothing() -> Followed<T> {
        Followed::new(|| None, |_| Err(String::new().into()))
    }

    /// The newest usable one, and what is wrong with the files now.
    pub(crate) fn get(&self) -> (Option<Arc<T>>, Option<TlsFault>) {
        let mut latest = self.latest.lock();
        if latest.looked.is_none_or(|at| at.elapsed() >= LOOK_EVERY) {
            latest.looked = Some(Instant::now());
            // A certificate that is not good yet may be so later: machines start before their clocks are right.
            let again = latest.wrong.is_some();
            if let Some(texts) = (self.read)().filter(|texts| again || *texts != latest.texts) {
                match (self.make)(&texts) {
                    Ok(made) => (latest.made, latest.wrong) = (Some(Arc::new(made)), None),
                    Err(why) => latest.wrong = Some(why),
                }
                latest.texts = texts;
            }
        }
        (latest.made.clone(), latest.wrong.clone())
    }

    /// Whether there have been files, usable or not.
    pub(crate) fn is_there(&self) -> bool {
        let (made, wrong) = self.get();
        made.is_some() || wrong.is_some()
    }
}

/// A file that may not be there. One that cannot be read is there, and of no use: no process goes on in plain text
/// because a file belongs to another user.
pub(crate) fn read(file: &Path) -> Option<Vec<u8>> {
    match read_config(file) {
        Ok(text) => Some(tidy_pem(&text[..text.len().min(FILE_BYTES_MAX as usize)])),
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
        Err(_) => Some(Vec::new()),
    }
}

/// PEM without what editors add: byte order marks, and blanks around its lines.
#[must_use]
pub fn tidy_pem(text: &[u8]) -> Vec<u8> {
    let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line));
    lines.map(<[u8]>::trim_ascii).collect::<Vec<_>>().join(&b'\n')
}

/// Whom the connections of this process trust.
pub(crate) fn trusted_in(dir: PathBuf) -> Followed<Trust> {
    trusted_by(move || read(&dir.join(CA_FILE)))
}

/// The same from another place than a directory.
pub(crate) fn trusted_by(authorities: impl Fn() -> Option<Vec<u8>> + Send + Sync + 'static) -> Followed<Trust> {
    Followed::new(move || Some(vec![authorities()?]), |texts| client(&texts.concat()))
}

/// What a server shows.
pub(crate) fn own_in(dir: PathBuf) -> Followed<Identity> {
    let files = [CERTIFICATE_FILE, KEY_FILE, CA_FILE].map(|name| dir.join(name));
    Followed::new(move || files.iter().map(|file| read(file)).collect(), identity)
}

/// The same for a process that has made it: certificate, key and authority.
pub(crate) fn own_made(made: [String; 3]) -> Followed<Identity> {
    let texts = made.map(String::into_bytes).to_vec();
    Followed::new(move || Some(texts.clone()), identity)
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn unusable(file: &str, why: impl Display) -> String {
    format!("the file {file} beside the cluster token cannot be used: {why}")
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let all = all.map_err(|e| e.to_string())?;
    if all.is_empty() { Err("no certificate can be read from it".into()) } else { Ok(all) }
}

/// Authorities to trust.
pub(crate) fn roots(pem: &[u8]) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem)? {
        roots.add(certificate).map_err(|e| e.to_string())?;
    }
    Ok(Arc::new(roots))
}

/// How this process makes connections.
pub(crate) struct Trust {
    pub(crate) config: Arc<ClientConfig>,
    /// See [`PLAIN_TOO`].
    pub(crate) plain_too: bool,
    pub(crate) pem: Vec<u8>,
}

pub(crate) fn client(authorities: &[u8]) -> Result<Trust, TlsFault> {
    let roots = roots(authorities).map_err(|e| unusable(CA_FILE, e))?;
    let begun = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
    let begun = begun.map_err(|e| e.to_string())?;
    let mut config = begun.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    // All servers have one name, so a ticket would nearly always go to the wrong one.
    config.resumption = Resumption::disabled();
    Ok(Trust { config: Arc::new(config), plain_too: authorities.starts_with(PLAIN_TOO), pem: authorities.to_vec() })
}

/// The name that clients look for.
fn server_name() -> Result<ServerName<'static>, String> {
    ServerName::try_from(SERVER_NAME).map_err(|e| e.to_string())
}

/// A server's certificate and key.
pub(crate) struct Identity {
    pub(crate) config: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    verifier: Arc<WebPkiServerVerifier>,
}

fn identity(texts: &[Vec<u8>]) -> Result<Identity, TlsFault> {
    let [chain, key, authorities] = texts else { return Err("three files are needed".to_owned().into()) };
    let chain = certificates(chain).map_err(|e| unusable(CERTIFICATE_FILE, e))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| unusable(KEY_FILE, "no key can be read from it"))?;
    identity_of(chain, key, authorities, &[])
}

/// `protocols`: those that the server offers besides HTTP.
pub(crate) fn identity_of(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: &[u8],
    protocols: &[&[u8]],
) -> Result<Identity, TlsFault> {
    let roots = roots(authorities).map_err(|e| unusable(CA_FILE, e))?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider());
    let verifier = verifier.build().map_err(|e| unusable(CA_FILE, e))?;
    let begun = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
    let begun = begun.map_err(|e| e.to_string())?.with_no_client_auth();
    let mut config = begun.with_single_cert(chain.clone(), key).map_err(|e| unusable(CERTIFICATE_FILE, e))?;
    config.alpn_protocols = [&b"h2"[..], b"http/1.1"].iter().chain(protocols).map(|name| name.to_vec()).collect();
    config.send_tls13_tickets = 0;
    let identity = Identity { config: Arc::new(config), chain, verifier };
    // Clients would refuse it, too; the one before may still be good.
    identity.holds_at(UnixTime::now()).map_err(|e| match e {
        Error::InvalidCertificate(why) if TlsFaultKind::of(&why) == TlsFaultKind::NotValidYet => TlsFault {
            kind: TlsFaultKind::NotValidYet,
            text: unusable(CERTIFICATE_FILE, "by this machine's clock it is not valid yet"),
        },
        e => unusable(CERTIFICATE_FILE, e).into(),
    })?;
    Ok(identity)
}

/// Whether an authority (PEM) has signed what the servers show.
pub(crate) fn speaks_for_server(authority: &str, dir: &Path) -> bool {
    let [Some(chain), Some(key)] = [CERTIFICATE_FILE, KEY_FILE].map(|name| read(&dir.join(name))) else { return false };
    identity(&[chain, key, authority.into()]).is_ok()
}

impl Identity {
    /// Checks it as clients do.
    fn holds_at(&self, at: UnixTime) -> Result<(), Error> {
        let Some((own, others)) = self.chain.split_first() else { return Err(Error::NoCertificatesPresented) };
        let name = server_name().map_err(Error::General)?;
        self.verifier.verify_server_cert(own, others, &name, &[], at).map(drop)
    }

    /// Whether the CA of this certificate has signed `other` too.
    pub(crate) fn has_issuer_of(&self, other: &CertificateDer<'_>) -> bool {
        server_name()
            .is_ok_and(|name| self.verifier.verify_server_cert(other, &[], &name, &[], UnixTime::now()).is_ok())
    }

    pub(crate) fn ends_soon(&self) -> Option<String> {
        let soon = Duration::from_secs(UnixTime::now().as_secs()) + ENDS_SOON;
        self.holds_at(UnixTime::since_unix_epoch(soon)).err()?;
        let days = ENDS_SOON.as_secs() / (24 * 3600);
        Some(format!("its certificate {CERTIFICATE_FILE} expires within {days} days; then no client can connect"))
    }
}
