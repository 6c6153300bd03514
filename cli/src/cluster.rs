//! How the command line reaches a cluster: its credentials, and the client.

use crate::{args::ClusterArgs, networking::spoken, progress::Terminal};
use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use fusefs_admin::{AdminClient, Environment};
use fusefs_local_cluster::{SystemClock, SystemRng};
use fusefs_meta_client::{Components, GrpcTransport};
use fusefs_types::auth::{ClusterToken, CredentialSource, instead_of, is_service_account_token, read_tokens};
use std::{
    ops::Deref,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

/// The client of the cluster that a command names, over the network and to the terminal of this process.
pub struct ClusterClient(AdminClient);

impl Deref for ClusterClient {
    type Target = AdminClient;

    fn deref(&self) -> &AdminClient {
        &self.0
    }
}

fn tokens(file: &Path) -> Result<Vec<ClusterToken>> {
    let bytes = fusefs_wire::read_config(file).with_context(|| format!("reading the token {}", file.display()))?;
    read_tokens(&bytes)
        .map_err(|_| anyhow!("{} holds no usable token: 16 to 1024 printable characters", file.display()))
}

/// What the token file says now, empty without one.
pub fn credential(file: Option<&Path>) -> Result<Bytes> {
    token_source(file).map(|source| source.present())
}

/// The token file, for processes that live long: it is read again for each use.
pub fn token_source(file: Option<&Path>) -> Result<CredentialSource> {
    file.map(tokens).transpose()?;
    Ok(patient_token_source(file))
}

/// The same for a process that must start although the file is missing or unusable now.
pub fn patient_token_source(file: Option<&Path>) -> CredentialSource {
    let Some(file) = file.map(Path::to_owned) else { return Bytes::new().into() };
    let last = Mutex::new(tokens(&file).unwrap_or_default());
    CredentialSource::new(move |refused| {
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(now) = tokens(&file) {
            *last = now; // else the file is being replaced
        }
        instead_of(&last, refused).unwrap_or_else(|| Bytes::copy_from_slice(refused))
    })
}

/// The ServiceAccount token in a file, if it is one. It may be longer than any cluster token.
/// kubelet replaces it in time.
pub fn proof(file: &Path) -> Option<String> {
    let text = fusefs_wire::read_config_text(file).ok()?.trim().to_owned();
    is_service_account_token(text.as_bytes()).then_some(text)
}

/// As [`token_source`], for a cluster token that a person has given: warns when every user can read it.
pub fn own_credential(file: Option<&Path>) -> Result<CredentialSource> {
    open_secrets(file, None).iter().for_each(|text| eprintln!("warning: {text}"));
    token_source(file)
}

/// Warnings about secrets that every user of this machine can read: the file of the cluster token, and those with the
/// keys of object stores in a directory.
pub fn open_secrets(token: Option<&Path>, stores: Option<&Path>) -> Vec<String> {
    // In Kubernetes every process inside of a container can read its secrets.
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() { Vec::new() } else { readable_by_all(token, stores) }
}

fn readable_by_all(token: Option<&Path>, stores: Option<&Path>) -> Vec<String> {
    use std::os::unix::fs::PermissionsExt;
    let keys = stores.and_then(|dir| std::fs::read_dir(dir).ok()).into_iter().flatten().flatten();
    let keys = keys.map(|entry| entry.path()).map(|path| if path.is_dir() { path.join("secret_key") } else { path });
    let keys = keys.map(|file| (file, "the keys of an object store", "them all file data"));
    let token = token.map(|file| (file.to_owned(), "the cluster token", "it every volume"));
    let by_others = |file: &Path| std::fs::metadata(file).is_ok_and(|m| m.permissions().mode() & 0o004 != 0);
    let open = token.into_iter().chain(keys).filter(|(file, ..)| by_others(file));
    open.map(|(file, what, opened)| {
        format!("every user of this machine can read {what} in {0}, and with {opened}; chmod o= {0}", file.display())
    })
    .collect()
}

/// The outside world of a client process.
pub fn components() -> Components {
    let transport = GrpcTransport::over(spoken());
    Components { transport: Arc::new(transport), clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) }
}

/// The outside world of the engines.
pub fn environment() -> Environment {
    Environment::new(components(), Arc::new(Terminal))
}

impl ClusterClient {
    /// Nothing is sent yet.
    pub fn new(args: &ClusterArgs) -> Result<ClusterClient> {
        Ok(ClusterClient::at(args.master.clone(), own_credential(args.token_file.as_deref())?))
    }

    /// By addresses and credential.
    pub fn at(masters: Vec<String>, credential: impl Into<CredentialSource>) -> ClusterClient {
        ClusterClient(AdminClient::new(environment(), masters, credential.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::{readable_by_all, token_source};
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt,
    };

    #[test]
    fn a_token_file_is_read_for_each_use() {
        let file = std::env::temp_dir().join(format!("fusefs-token-{}", std::process::id()));
        assert!(token_source(Some(&file)).is_err() && token_source(None).unwrap().present().is_empty());
        fs::write(&file, "token-a-0123456789\n").unwrap();
        let source = token_source(Some(&file)).unwrap();
        assert_eq!((source.present(), source.instead_of(b"token-a-0123456789")), ("token-a-0123456789".into(), None));
        fs::write(&file, "token-b-0123456789\ntoken-a-0123456789\n").unwrap();
        assert_eq!(source.present(), "token-b-0123456789");
        assert_eq!(source.instead_of(b"token-b-0123456789").unwrap(), "token-a-0123456789");
        fs::remove_file(&file).unwrap();
        assert_eq!(source.present(), "token-b-0123456789", "it is being replaced");
    }

    #[test]
    fn secrets_that_every_user_can_read_are_named() {
        let dir = std::env::temp_dir().join(format!("fusefs-secrets-{}", std::process::id()));
        let (token, stores) = (dir.join("token"), dir.join("stores"));
        let (file, folder) = (stores.join("main.toml"), stores.join("second/secret_key"));
        fs::create_dir_all(stores.join("second")).unwrap();
        for (mode, named) in [(0o600, 0), (0o640, 0), (0o644, 3)] {
            for secret in [&token, &file, &folder] {
                fs::write(secret, "secret").unwrap();
                fs::set_permissions(secret, Permissions::from_mode(mode)).unwrap();
            }
            let said = readable_by_all(Some(&token), Some(&stores));
            assert_eq!(said.len(), named, "{mode:o}: {said:?}");
            assert!(said.iter().all(|text| text.contains("; chmod o= /")), "{said:?}");
        }
        assert_eq!(readable_by_all(None, Some(&dir.join("none"))), [""; 0]);
        fs::remove_dir_all(dir).unwrap();
    }
}
