//! The masters' permission to delete dead objects (PROTOCOL 88). An old permit is always safe: it covers only objects
//! that had died before it was asked for, and a later restore point needs none of these.

use super::context::ReplicaContext;
use crate::node::stores::WORD_MAX;
use fusefs_types::{
    Hlc,
    backup::PointNeeds,
    cluster::{MasterCall, MasterReply},
};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Longest pause between two requests while dead objects wait for a permit.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// While restore points hold objects, the permit is renewed after so many graces, to learn which points have gone.
const RENEW_GRACES: u32 = 3;
/// Shortest time until that.
const RENEW_MIN: Duration = Duration::from_secs(1);

/// What a partition's leader may delete.
#[derive(Default)]
pub(super) struct Permission {
    /// What must stay.
    pub needs: PointNeeds,
    /// Objects that died after this stamp must stay too.
    pub horizon: Hlc,
    /// When the masters were asked last.
    asked: Option<Instant>,
}

impl Permission {
    /// Whether to ask the masters. `due`: when the next object that is past its grace died.
    fn is_stale(&self, due: Option<Hlc>, grace: Duration) -> bool {
        let is_older = |age: Duration| self.asked.is_none_or(|at| at.elapsed() >= age);
        let waits = due.is_some_and(|died| died > self.horizon) && is_older((grace / 2).min(PAUSE_MAX));
        waits || (self.needs != PointNeeds::default() && is_older(grace.saturating_mul(RENEW_GRACES).max(RENEW_MIN)))
    }

    /// Takes a newer permit. Returns the stamp from which on dead objects may have been freed by it.
    fn replace(&mut self, needs: PointNeeds, horizon: Hlc) -> Option<Hlc> {
        let old = std::mem::replace(&mut self.needs, needs);
        self.horizon = horizon;
        let gone = old.stamps.into_iter().find(|stamp| self.needs.stamps.binary_search(stamp).is_err());
        if self.needs.floor < old.floor { Some(Hlc(0)) } else { gone }
    }
}

/// Renews a permission if that is due. Returns as [`Permission::replace`], or why the masters give none.
pub(super) async fn renew_permission(
    cx: &ReplicaContext<'_>,
    permission: &mut Permission,
    due: Option<Hlc>,
) -> Result<Option<Hlc>, String> {
    let last = cx.replica.group.read(|m| m.partition().map(|p| p.last())).map_err(|e| e.to_string())?;
    if !permission.is_stale(due, Duration::from_millis(cx.settings().object_grace_ms)) {
        return Ok(None);
    }
    permission.asked = Some(Instant::now());
    match timeout(WORD_MAX, cx.outside().master(MasterCall::PermitDeletion(cx.replica.id))).await {
        Ok(Ok(MasterReply::Permit(permit))) => {
            Ok(permission.replace(permit.needs, permit.until.map_or(last, |until| until.min(last))))
        }
        Ok(Err(refusal)) => Err(format!("the masters do not permit it: {}", refusal.message)),
        _ => Err("no master says which of them restore points need".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks: PROTOCOL 88.
    #[test]
    fn held_objects_are_looked_at_again_from_the_first_point_that_went() {
        let needs =
            |floor, stamps: &[u64]| PointNeeds { floor: Hlc(floor), stamps: stamps.iter().map(|s| Hlc(*s)).collect() };
        let mut permission = Permission::default();
        assert_eq!(permission.replace(needs(5, &[10, 20, 30]), Hlc(40)), None);
        assert_eq!(permission.replace(needs(5, &[10, 20, 30, 40]), Hlc(50)), None);
        assert_eq!(permission.replace(needs(5, &[10, 40]), Hlc(50)), Some(Hlc(20)));
        assert_eq!(permission.replace(needs(0, &[5, 10, 40]), Hlc(50)), Some(Hlc(0)));
    }
}
