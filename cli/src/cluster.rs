//! Calls of the command line to a cluster.

use crate::{args::ClusterArgs, wires::spoken};
use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use fusefs_import::Importer;
use fusefs_local_cluster::{SystemClock, SystemRng};
use fusefs_meta_client::{CallError, Components, GrpcTransport, MasterClient, MetaSettings, Transport};
use fusefs_types::{
    FsError, FsResult, PartitionId,
    auth::{ClusterToken, CredentialSource, instead_of, read_tokens},
    cluster::{MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply, PartitionInfo, VolumeMap},
    limits,
    ops::{Envelope, PartitionUsage, Read, ReadReply, Reply},
};
use std::{
    fmt,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// How long the leader of a partition may work on an answer.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// How long a metanode may take for what it has in memory.
const NODE_MAX: Duration = Duration::from_secs(3);

/// Why a partition did not do what its leader was asked.
#[derive(Debug)]
pub struct LeaderError {
    /// What the leader says; None = no leader has answered.
    pub refused: Option<FsError>,
    text: String,
}

impl fmt::Display for LeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for LeaderError {}

/// A cluster by its master addresses.
pub struct ClusterClient {
    masters: MasterClient,
    transport: Arc<dyn Transport>,
    credential: CredentialSource,
    settings: MetaSettings,
}

fn tokens(file: &Path) -> Result<Vec<ClusterToken>> {
    let bytes = std::fs::read(file).with_context(|| format!("reading the token {}", file.display()))?;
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

/// The ServiceAccount token in a file, if it is one: a JSON object, and two more parts. It may be longer than any
/// cluster token. kubelet replaces it in time.
pub fn proof(file: &Path) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?.trim().to_owned();
    (text.starts_with("eyJ") && text.matches('.').count() == 2).then_some(text)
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

impl ClusterClient {
    /// Nothing is sent yet.
    pub fn new(args: &ClusterArgs) -> Result<ClusterClient> {
        Ok(ClusterClient::at(args.master.clone(), own_credential(args.token_file.as_deref())?))
    }

    /// By addresses and credential.
    pub fn at(masters: Vec<String>, credential: impl Into<CredentialSource>) -> ClusterClient {
        ClusterClient::over(components(), masters, credential.into())
    }

    /// The same over the network of `components`.
    pub fn over(components: Components, masters: Vec<String>, credential: CredentialSource) -> ClusterClient {
        let Components { transport, rng, .. } = components;
        let mut settings = MetaSettings::showing(masters, credential.clone());
        settings.master_timeout = Duration::from_millis(limits::CLI_TIMEOUT_MS - 1000);
        ClusterClient {
            masters: MasterClient::new(settings.clone(), transport.clone(), rng),
            transport,
            credential,
            settings,
        }
    }

    /// For imports, and for what concerns their sources.
    pub fn importer(&self) -> Importer {
        Importer::new(self.settings.clone(), Components { transport: self.transport.clone(), ..components() })
    }

    /// What its calls show now.
    pub fn token(&self) -> Bytes {
        self.credential.present()
    }

    /// One call; the error is the master's sentence.
    pub async fn call(&self, call: MasterCall) -> Result<MasterReply> {
        self.masters.call(call).await.map_err(|r| anyhow!("{}", r.message))
    }

    /// One call with a limit of its own, for callers that need the kind of the error.
    pub async fn ask(&self, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        self.masters.call_within(call, limit).await
    }

    /// As [`ClusterClient::ask`], but it ends some 2 s after the masters have lost their quorum.
    pub async fn ask_with_quorum(&self, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        self.masters.call_with_quorum(call, limit).await
    }

    /// As [`ClusterClient::call`] with a limit of its own.
    pub async fn call_within(&self, call: MasterCall, limit: Duration) -> Result<MasterReply> {
        self.ask(call, limit).await.map_err(|r| anyhow!("{}", r.message))
    }

    fn envelope(&self, map: &VolumeMap) -> Envelope {
        Envelope {
            volume: map.volume,
            credential: self.credential.present(),
            map_generation: map.generation,
            deadline_ms: 3000,
            feature_level: fusefs_meta_client::FEATURE_LEVEL,
            ..Envelope::default()
        }
    }

    /// Counters of each partition in the order of the map; None when no replica answers.
    pub async fn partition_usage(&self, map: &VolumeMap) -> Vec<Option<PartitionUsage>> {
        let mut out = Vec::new();
        for p in &map.partitions {
            let mut usage = None;
            for m in &p.members {
                let ask = self.transport.read(&m.addr, self.envelope(map), p.id, &Read::StatFs);
                if let Ok(Ok(reply)) = tokio::time::timeout(Duration::from_secs(3), ask).await
                    && let Ok(ReadReply::StatFs(u)) = reply.result
                {
                    usage = Some(u);
                    break;
                }
            }
            out.push(usage);
        }
        out
    }

    /// A question to a metanode that is about no partition.
    pub async fn ask_node(&self, addr: &str, call: &NodeCall) -> Result<NodeReply> {
        let ask = self.transport.node(addr, self.envelope(&VolumeMap::default()), call);
        let reply = tokio::time::timeout(NODE_MAX, ask).await.with_context(|| format!("{addr} does not answer"))?;
        reply.map_err(|e| anyhow!("{addr}: {e}"))?.result.map_err(|refusal| anyhow!("{addr}: {}", refusal.error))
    }

    /// A question about a file to the leader of its partition, as a client asks it. None = it has no leader now.
    pub async fn read(&self, map: &VolumeMap, partition: &PartitionInfo, read: &Read) -> Option<FsResult<ReadReply>> {
        let mut members: Vec<_> = partition.members.iter().collect();
        members.sort_by_key(|m| partition.leader != Some(m.replica)); // the one that led is asked first
        for m in members {
            let ask = self.transport.read(&m.addr, self.envelope(map), partition.id, read);
            match tokio::time::timeout(NODE_MAX, ask).await {
                Ok(Ok(Reply { result: Ok(reply), .. })) => return Some(Ok(reply)),
                Ok(Ok(Reply { result: Err(refusal), .. })) if is_final(refusal.error) => {
                    return Some(Err(refusal.error));
                }
                _ => {}
            }
        }
        None
    }

    /// A question to the leader of a partition.
    pub async fn ask_leader(&self, map: &VolumeMap, partition: PartitionId, call: NodeCall) -> Result<NodeReply> {
        Ok(self.order_leader(map, partition, &call, ANSWER_MAX).await?)
    }

    /// An order to the leader of a partition, or a question that needs a limit of its own.
    pub async fn order_leader(
        &self,
        map: &VolumeMap,
        partition: PartitionId,
        call: &NodeCall,
        limit: Duration,
    ) -> Result<NodeReply, LeaderError> {
        let info = map.partitions.iter().find(|p| p.id == partition);
        let mut members: Vec<_> = info.into_iter().flat_map(|p| &p.members).collect();
        members.sort_by_key(|m| info.is_some_and(|p| p.leader != Some(m.replica))); // the one that led is asked first
        let mut reasons = Vec::new();
        for m in members {
            let ask = self.transport.node(&m.addr, self.envelope(map), call);
            match tokio::time::timeout(limit, ask).await {
                Ok(Ok(reply)) => match reply.result {
                    Ok(r) => return Ok(r),
                    Err(refusal) if speaks_for_all(refusal.error) => {
                        let text = format!("partition {partition} refuses: {}", refusal.error);
                        return Err(LeaderError { refused: Some(refusal.error), text });
                    }
                    Err(refusal) => reasons.push(format!("{}: {}", m.addr, refusal.error)),
                },
                Ok(Err(e)) if is_outdated(&e) => reasons.push(format!("metanode {} must be upgraded first", m.addr)),
                Ok(Err(e)) => reasons.push(format!("{}: {e}", m.addr)),
                Err(_) => reasons.push(format!("{}: no answer", m.addr)),
            }
        }
        let text = format!("partition {partition} does not answer: {}", reasons.join("; "));
        Err(LeaderError { refused: None, text })
    }
}

/// Whether another replica would say the same of a file. NotFound is an answer here: the question names an inode.
fn is_final(error: FsError) -> bool {
    error == FsError::NotFound || speaks_for_all(error)
}

/// Whether this is the leader's answer. Other replicas would only send the caller to it.
fn speaks_for_all(error: FsError) -> bool {
    !matches!(error, FsError::NotLeader | FsError::NotFound | FsError::Unavailable | FsError::Overloaded)
}

/// Whether the metanode does not know the question. It says so before it looks whether it leads the partition, so this
/// is no answer of the leader.
fn is_outdated(e: &CallError) -> bool {
    e.error == FsError::UpgradeNeeded || e.reason == FsError::UpgradeNeeded.text()
}

#[cfg(test)]
mod tests {
    use super::{is_outdated, readable_by_all, token_source};
    use fusefs_meta_client::CallError;
    use fusefs_types::FsError;
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt,
    };

    #[test]
    fn a_metanode_that_does_not_know_a_question_must_be_upgraded() {
        // As metanodes answer what they cannot read.
        assert!(is_outdated(&CallError::lost(FsError::UpgradeNeeded.text())));
        assert!(!is_outdated(&CallError::lost(FsError::Invalid.text())));
    }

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
