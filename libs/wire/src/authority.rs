//! The authority that a cluster makes for itself, and the certificates of its servers.

use crate::{CA_FILE, CA_KEY_FILE, CERTIFICATE_FILE, KEY_FILE, SERVER_NAME, files::speaks_for_server};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio_rustls::rustls::pki_types::UnixTime;

/// How long an authority is good.
const AUTHORITY_DAYS: u64 = 3650;
/// How long a server's certificate is good.
const SERVER_DAYS: u64 = 365;
/// Certificates are good from yesterday on: clocks differ.
const CLOCKS: Duration = Duration::from_secs(24 * 3600);
/// Ends each certificate in a file.
const END: &str = "-----END CERTIFICATE-----";
const SECRET: u32 = 0o600;
pub(crate) const PUBLIC: u32 = 0o644;

/// Why no certificate was made.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The directory has an authority already.
    #[error("{} exists already; a new certificate for the servers: fusefs tls renew", .0.display())]
    Exists(PathBuf),
    /// A file.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    /// A key or certificate.
    #[error("no certificate can be made")]
    Certificate(#[from] rcgen::Error),
}

/// Makes an authority in `dir`, and a certificate for the servers.
///
/// # Errors
/// There is one already, or a file cannot be written.
pub fn init(dir: &Path) -> Result<(), AuthorityError> {
    let file = dir.join(CA_FILE);
    if file.exists() {
        return Err(AuthorityError::Exists(file));
    }
    let key = new_key()?;
    let authority = authority()?.self_signed(&key)?;
    write(&dir.join(CA_KEY_FILE), &key.serialize_pem(), SECRET)?;
    serve(dir, key)?;
    // Last: a command that was killed can be given again, and from then on processes that start expect TLS.
    write(&file, &authority.pem(), PUBLIC)
}

/// Makes a new certificate for the servers, signed by the newest authority in `dir`.
///
/// # Errors
/// The authority's key is not there, or a file cannot be written.
pub fn renew(dir: &Path) -> Result<(), AuthorityError> {
    let file = dir.join(CA_KEY_FILE);
    let key = crate::read_config_text(&file).map_err(|e| AuthorityError::File(file, e))?;
    serve(dir, KeyPair::from_pem(&key)?)
}

/// Makes a new authority. The one that speaks for the servers stays trusted, and they keep their certificate: that
/// changes with [`renew`], when all machines have the new [`CA_FILE`].
///
/// # Errors
/// There is no authority yet, or a file cannot be written.
pub fn replace_authority(dir: &Path) -> Result<(), AuthorityError> {
    let file = dir.join(CA_FILE);
    let before = crate::read_config_text(&file).map_err(|e| AuthorityError::File(file.clone(), e))?;
    let known: Vec<&str> = before.split_inclusive(END).filter(|one| one.ends_with(END)).collect();
    // It is not always the newest: operators run this command twice, or it was killed between its two files.
    let used = known.iter().find(|one| speaks_for_server(one, dir)).or(known.first()).map_or("", |one| one.trim());
    let key = new_key()?;
    write(&file, &format!("{}{used}\n", authority()?.self_signed(&key)?.pem()), PUBLIC)?;
    write(&dir.join(CA_KEY_FILE), &key.serialize_pem(), SECRET)
}

/// What the port of a single process shows that has no certificate of the cluster: certificate, key and authority.
pub(crate) fn of_one_process() -> Result<[String; 3], AuthorityError> {
    let key = new_key()?;
    let authority = authority()?.self_signed(&key)?.pem();
    let [certificate, own_key] = certificate_and_key(key)?;
    Ok([certificate, own_key, authority])
}

/// Makes a new certificate for the servers in `dir`.
fn serve(dir: &Path, authority_key: KeyPair) -> Result<(), AuthorityError> {
    let [certificate, key] = certificate_and_key(authority_key)?;
    // Between the two they do not fit, and servers go on with those before.
    write(&dir.join(KEY_FILE), &key, of_servers(dir))?;
    write(&dir.join(CERTIFICATE_FILE), &certificate, PUBLIC)
}

/// Mode of the servers' key. Where the directory gives its files to a group (set-group-ID), as that of the Debian
/// package does, servers are users of this group, and read the key.
fn of_servers(dir: &Path) -> u32 {
    let shared = fs::metadata(dir).is_ok_and(|found| found.permissions().mode() & 0o2000 != 0);
    if shared { SECRET | 0o040 } else { SECRET }
}

/// Signs a new certificate for servers.
fn certificate_and_key(authority_key: KeyPair) -> Result<[String; 2], rcgen::Error> {
    let mut server = named(SERVER_NAME, SERVER_DAYS, vec![SERVER_NAME.to_owned()])?;
    server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    server.use_authority_key_identifier_extension = true;
    let key = new_key()?;
    let certificate = server.signed_by(&key, &Issuer::new(authority()?, authority_key))?;
    Ok([certificate.pem(), key.serialize_pem()])
}

/// Of the kind with which handshakes cost least.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn authority() -> Result<CertificateParams, rcgen::Error> {
    let mut authority = named("fusefs CA", AUTHORITY_DAYS, Vec::new())?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(authority)
}

fn named(name: &str, days: u64, hosts: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs());
    params.not_before = now - CLOCKS;
    params.not_after = now + Duration::from_secs(days * 24 * 3600);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Whole or not at all: servers may read the file at any moment.
pub(crate) fn write(file: &Path, text: &str, mode: u32) -> Result<(), AuthorityError> {
    let fresh = file.with_extension("new");
    let written = || {
        let _ = fs::remove_file(&fresh); // of a command that was killed
        let mut out = OpenOptions::new().write(true).create_new(true).mode(mode).open(&fresh)?;
        out.set_permissions(fs::Permissions::from_mode(mode))?; // also with another umask
        out.write_all(text.as_bytes())?;
        out.sync_all()?;
        fs::rename(&fresh, file)
    };
    written().map_err(|e| AuthorityError::File(file.to_owned(), e))
}
