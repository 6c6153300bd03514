//! The token file of a running server: operators and orchestrators replace it.

use fusefs_types::{
    auth::{ClusterTokens, read_tokens, same_bytes},
    problems::Problems,
};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::Instant;

/// Fault: the token file cannot be used.
const FILE_FAULT: &str = "token-file";
/// The time between two looks at the file. Kubelet and scp notify no process that they have replaced it.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// What is wrong with a file that can be read.
const UNUSABLE: &str = "16 to 1024 printable characters, and perhaps the token before in a second line";

async fn read(file: PathBuf) -> std::io::Result<Vec<u8>> {
    tokio::task::spawn_blocking(move || fusefs_wire::read_config(file)).await?
}

/// Whether a credential is the token that a file has now, such as that of monitoring. An empty file has none.
pub async fn is_token_of(file: Option<&Path>, credential: &[u8]) -> bool {
    let Some(file) = file.filter(|_| !credential.is_empty()) else { return false };
    let Ok(text) = read(file.to_owned()).await else { return false };
    same_bytes(text.trim_ascii(), credential)
}

/// Polls the token file for ever, and passes its contents to `tokens`. While it cannot be used, the server goes on with
/// the tokens that it has.
pub async fn follow_token_file(file: PathBuf, tokens: ClusterTokens, problems: Problems) {
    let mut last = None;
    loop {
        tokio::time::sleep_until(Instant::now() + LOOK_EVERY).await;
        let read = read(file.clone()).await.map_err(|e| e.to_string());
        if last.as_ref() != Some(&read) {
            last = Some(read); // it may be half written
            continue;
        }
        match read.and_then(|text| read_tokens(&text).map_err(|_| UNUSABLE.to_owned())) {
            Ok(found) => {
                if tokens.learn(found) {
                    tracing::info!(token = tokens.name(), "new token file; the token before is valid until the next");
                }
                problems.clear(FILE_FAULT, "");
            }
            Err(why) => {
                let (file, name) = (file.display(), tokens.name());
                let text = format!("cannot use the token file {file}, and continues with {name}. Correct it: {why}");
                problems.set(FILE_FAULT, "", text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Clock, auth::ClusterToken};
    use std::sync::Arc;

    struct Still;

    impl Clock for Still {
        fn wall_ns(&self) -> u64 {
            0
        }
        fn boot_ns(&self) -> u64 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_file_that_changes_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        let write = |text: &str| std::fs::write(&file, text).unwrap();
        let token = |text: &str| ClusterToken::new(text.as_bytes()).unwrap();
        let later = async || tokio::time::sleep_until(Instant::now() + 5 * LOOK_EVERY).await;
        write("token-a-0123456789\n");
        let tokens = ClusterTokens::from(Some(token("token-a-0123456789")));
        let problems = Problems::new(Arc::new(Still));
        let following = tokio::spawn(follow_token_file(file.clone(), tokens.clone(), problems.clone()));
        later().await;
        assert_eq!((tokens.before(), problems.list()), (None, vec![]));

        write("token-b-0123456789\n");
        later().await;
        assert_eq!(tokens.newest(), Some(token("token-b-0123456789")));
        assert_eq!(tokens.before(), Some(token("token-a-0123456789")));

        write("");
        later().await;
        assert_eq!(tokens.newest(), Some(token("token-b-0123456789")), "it goes on");
        let fault = problems.list().pop().unwrap();
        assert!(fault.text.contains("Correct it: 16 to"), "{fault:?}");
        write("token-b-0123456789");
        later().await;
        assert_eq!((tokens.before(), problems.list()), (Some(token("token-a-0123456789")), vec![]));
        following.abort();
    }
}
