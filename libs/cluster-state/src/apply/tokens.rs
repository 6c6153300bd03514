//! Access tokens: which ones there are. The leading master takes none that is not here, so a table that has lost one
//! gives no right to its holder.

use crate::{BranchId, ClusterState, command::*, level, record::AccessRecord, token_uses::Lineage, valid};
use fusefs_types::{FsError, VolumeId, auth::AccessRole, limits};
use std::collections::BTreeSet;

impl ClusterState {
    pub(super) fn allow_plain_text(&mut self, is_allowed: bool) -> Applied {
        self.plain_text = Some(is_allowed && self.plain_text != Some(false));
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn add_token(&mut self, token: &AccessRecord) -> Applied {
        let claim = &token.claim;
        if claim.id == 0 || self.tokens.contains_key(&claim.id) {
            return reject(FsError::Exists, "another access token has this number; try again");
        }
        if token.note.len() > limits::TOKEN_NOTE_BYTES_MAX || token.note.chars().any(char::is_control) {
            let max = limits::TOKEN_NOTE_BYTES_MAX;
            return reject(FsError::Invalid, format!("the name of a token has at most {max} bytes on one line"));
        }
        if !(1..=limits::ACCESS_TOKEN_S_MAX).contains(&claim.expires_s.saturating_sub(token.made_s)) {
            let days = limits::ACCESS_TOKEN_S_MAX / 86_400;
            return reject(FsError::Invalid, format!("an access token is good for at most {days} days"));
        }
        if claim.role == AccessRole::Node {
            valid::mounter(&claim.node)?;
        }
        if claim.role == AccessRole::Volume && !self.volumes.contains_key(&claim.volume) {
            return reject(FsError::NotFound, format!("no volume number {}", claim.volume));
        }
        self.make_room_for_token(token.made_s)?;
        self.tokens.insert(claim.id, token.clone());
        Ok(ClusterOutcome::Ok)
    }

    /// When there are many, forgets tokens that have expired, and if that is not enough, the revoked one that would
    /// expire first. Not earlier: the leading master's clock may be wrong, and then all would be gone for good. An
    /// expired token stays while it is in use, so that it can be revoked.
    fn make_room_for_token(&mut self, now_s: u64) -> Result<(), Reject> {
        if self.tokens.len() < limits::ACCESS_TOKENS_MAX {
            return Ok(());
        }
        let in_use = self.tokens_in_use();
        let living = |t: &&AccessRecord| t.claim.expires_s > now_s || in_use.contains(&t.claim.id);
        if self.tokens.values().filter(living).count() >= limits::ACCESS_TOKENS_MAX {
            let revoked = self.tokens.values().filter(living).filter(|t| t.revoked);
            let Some(first) = revoked.min_by_key(|t| t.claim.expires_s).map(|t| t.claim.id) else {
                let max = limits::ACCESS_TOKENS_MAX;
                return reject(FsError::NoSpace, format!("there are {max} access tokens; revoke one of them first"));
            };
            self.tokens.remove(&first);
        }
        self.tokens.retain(|_, t| living(&&*t));
        Ok(())
    }

    pub(super) fn revoke_token(&mut self, id: u64) -> Applied {
        match self.tokens.get_mut(&id) {
            Some(token) => {
                token.revoked = true;
                let uses = &mut self.token_uses;
                uses.suspended.extend(uses.sessions.iter().filter(|(_, token)| **token == id).map(|(s, _)| *s));
                uses.returning.retain(|_, (token, _)| *token != id);
                Ok(ClusterOutcome::Ok)
            }
            None => reject(FsError::NotFound, format!("no access token {id:016x}; `fusefs token list` shows them all")),
        }
    }

    pub(super) fn open_session_with(&mut self, c: &OpenSession, token: u64) -> Applied {
        // The revocation may have been logged since the leader admitted the call.
        if token != 0 && self.tokens.get(&token).is_none_or(|t| t.revoked) {
            return reject(FsError::Unauthenticated, "this access token was revoked");
        }
        let outcome = self.open_session(c)?;
        if let ClusterOutcome::Session(session, _) = outcome {
            self.token_uses.sessions.insert(session, token);
            self.token_uses.suspended.remove(&session);
            self.token_uses.returning.retain(|_, (_, mount)| *mount != c.mount);
        }
        Ok(outcome)
    }

    /// A volume is deleted and keeps its backups in this branch. Its tokens wait for its return.
    pub(super) fn retain_tokens(&mut self, volume: VolumeId, name: &str, branch: BranchId) {
        if self.level < level::TOKEN_USES {
            return;
        }
        let named: BTreeSet<VolumeId> = self.tokens.values().map(|t| t.claim.volume).collect();
        let (lineages, families) = (&mut self.token_uses.lineages, &self.backups.families);
        lineages.insert(volume, Lineage { name: name.to_owned(), current: volume, branches: BTreeSet::new() });
        lineages.retain(|first, _| named.contains(first));
        for lineage in lineages.values_mut() {
            lineage.branches.retain(|(family, n)| families.get(family).is_some_and(|f| f.branches.contains_key(n)));
            lineage.branches.extend((lineage.current == volume).then_some(branch));
        }
    }

    /// A branch is undeleted as this volume, which gets its tokens. If it was undeleted before and that volume still
    /// exists, the tokens move only to their original name.
    pub(super) fn pass_tokens_on(&mut self, branch: BranchId, volume: VolumeId, name: &str) {
        let mut lineages = std::mem::take(&mut self.token_uses.lineages);
        for lineage in lineages.values_mut().filter(|lineage| lineage.branches.contains(&branch)) {
            if lineage.name == name || !self.is_present(lineage.current) {
                lineage.current = volume;
            }
        }
        self.token_uses.lineages = lineages;
    }
}
