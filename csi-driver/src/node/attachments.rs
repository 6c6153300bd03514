//! Which volumes are attached to a node: what the masters know, or the API server in their place.

use crate::{CsiResult, Fault, Masters};
use async_trait::async_trait;
use fusefs_types::cluster::AccessMode;
use std::{collections::HashMap, sync::Arc, time::Duration};

/// How long one of several authorities may take ([`FirstOf`]).
pub const AUTHORITY_PATIENCE: Duration = Duration::from_secs(5);

/// The right of this node to mount a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// Volume's name in the cluster.
    pub name: String,
    /// Directory in it; empty = all of it.
    pub part: String,
    /// Mode.
    pub mode: AccessMode,
    /// This node may write.
    pub writer: bool,
    /// Attach generation.
    pub generation: u64,
}

/// Knows which volumes are attached to a node: the masters, or the API server.
#[async_trait]
pub trait Attachments: Send + Sync + 'static {
    /// All of `node`, without those that are being withdrawn.
    async fn of_node(&self, node: &str) -> CsiResult<Vec<Attachment>>;
}

#[async_trait]
impl Attachments for Masters {
    async fn of_node(&self, node: &str) -> CsiResult<Vec<Attachment>> {
        let all = self.publications(None).await?;
        let mine: Vec<_> = all.into_iter().filter(|p| p.node == node && !p.ending).collect();
        if mine.is_empty() {
            return Ok(Vec::new());
        }
        let names: HashMap<_, _> = self.list().await?.into_iter().map(|v| (v.id, v.name)).collect();
        let named = |p: fusefs_types::cluster::Publication| {
            let name = names.get(&p.volume)?.clone();
            Some(Attachment { name, part: p.part, mode: p.mode, writer: p.writer, generation: p.generation })
        };
        Ok(mine.into_iter().filter_map(named).collect())
    }
}

/// Queries one after the other and takes the first reply. A list is one authority's, never a mixture.
pub struct FirstOf(pub Vec<Arc<dyn Attachments>>);

#[async_trait]
impl Attachments for FirstOf {
    async fn of_node(&self, node: &str) -> CsiResult<Vec<Attachment>> {
        let mut last = Fault::unavailable("nobody can be asked what is attached to this node");
        for authority in &self.0 {
            match tokio::time::timeout(AUTHORITY_PATIENCE, authority.of_node(node)).await {
                Ok(Ok(all)) => return Ok(all),
                Ok(Err(fault)) => last = fault,
                Err(_) => last = Fault::unavailable("whoever knows what is attached to this node does not answer"),
            }
        }
        Err(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Answers(Option<CsiResult<Vec<Attachment>>>);

    #[async_trait]
    impl Attachments for Answers {
        async fn of_node(&self, _: &str) -> CsiResult<Vec<Attachment>> {
            match &self.0 {
                Some(reply) => reply.clone(),
                None => std::future::pending().await,
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_authority_that_answers_is_believed() {
        let attachment = |name: &str| Attachment {
            name: name.into(),
            part: String::new(),
            mode: AccessMode::MultiNodeMultiWriter,
            writer: true,
            generation: 1,
        };
        let known = |name: &str| Some(Ok(vec![attachment(name)]));
        let ask = async |answers: Vec<Option<CsiResult<Vec<Attachment>>>>| {
            let all = answers.into_iter().map(|a| Arc::new(Answers(a)) as Arc<dyn Attachments>);
            FirstOf(all.collect()).of_node("n").await
        };
        let refused = || Some(Err(Fault::unavailable("no")));
        assert_eq!(ask(vec![known("a"), known("b")]).await.unwrap(), [attachment("a")]);
        assert_eq!(ask(vec![Some(Ok(vec![])), known("b")]).await.unwrap(), []);
        assert_eq!(ask(vec![refused(), known("b")]).await.unwrap(), [attachment("b")]);
        assert_eq!(ask(vec![None, known("b")]).await.unwrap(), [attachment("b")]);
        assert!(ask(vec![refused(), None]).await.is_err());
        assert!(ask(vec![]).await.is_err());
    }
}
