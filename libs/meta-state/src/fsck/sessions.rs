//! Sessions and attachments. The masters note that a session is attached to a partition before the partition takes its
//! changes (PROTOCOL 11). Otherwise the end of the session would not reach the partition.

use fusefs_types::{PartitionId, SessionId, Token, cluster::SessionStatus};
use std::{collections::BTreeMap, fmt};

/// A session whose changes a partition takes, and whose end would not reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownSession {
    pub partition: PartitionId,
    pub session: SessionId,
    /// The session lives: the masters have to note that it is attached. None = they do not know it, or end it. It has
    /// to end in the partition, too.
    pub token: Option<Token>,
}

impl UnknownSession {
    /// What corrects it, in words.
    pub fn remedy(&self) -> &'static str {
        if self.token.is_some() { "note the attachment" } else { "end it there" }
    }
}

impl fmt::Display for UnknownSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = if self.token.is_some() { "have not noted that" } else { "do not know that session" };
        write!(f, "partition {} takes changes of session {}, and the masters {why}", self.partition, self.session)
    }
}

/// Compares the sessions that partitions have as attached with those that the masters know. The partitions must have
/// been asked first. A session that ends meanwhile looks strange until they are asked again.
pub fn unknown_sessions(attached: &[(PartitionId, SessionId)], known: &[SessionStatus]) -> Vec<UnknownSession> {
    let known: BTreeMap<SessionId, &SessionStatus> = known.iter().map(|s| (s.session, s)).collect();
    let judge = |(partition, session): &(PartitionId, SessionId)| {
        let status = known.get(session);
        let noted = status.is_some_and(|s| s.attached.contains(partition));
        let token = status.filter(|s| !s.ending).map(|s| s.token);
        (!noted).then_some(UnknownSession { partition: *partition, session: *session, token })
    };
    attached.iter().filter_map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::VolumeId;

    #[test]
    fn sessions_whose_end_would_not_reach_a_partition_are_named() {
        let [one, two] = [1, 2].map(PartitionId);
        let status = |n: u128, attached: &[PartitionId], ending| SessionStatus {
            session: SessionId(n),
            volume: VolumeId(1),
            token: Token::default(),
            client: String::new(),
            leased: true,
            silent_ms: 0,
            attached: attached.to_vec(),
            ending,
            access: None,
        };
        let known = [status(1, &[one, two], false), status(2, &[one], false), status(3, &[one], true)];
        let attached: Vec<_> = (1..5).flat_map(|n| [(one, SessionId(n)), (two, SessionId(n))]).collect();
        let found: Vec<_> = unknown_sessions(&attached, &known)
            .iter()
            .map(|s| (s.session.0, s.partition.0, s.token.is_some()))
            .collect();
        assert_eq!(found, [(2, 2, true), (3, 2, false), (4, 1, false), (4, 2, false)]);
    }
}
