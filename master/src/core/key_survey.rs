//! Which keys each master has for a store, and whether they work. Any master may lead next, and hands its keys to
//! mounts and metanodes then.

use crate::{
    core::Core,
    stores::{keys::check::ACCESS_KEY, probes::result},
};
use fusefs_data_path::object::probe;
use fusefs_types::{
    StoreFault, VolumeId,
    cluster::{
        ALL_MASTERS_CHECK, CheckDepth, MasterCall, MasterReply, ProbeCheck, SAME_KEYS_CHECK, StoreKind, StoreRecord,
    },
    ops::Envelope,
};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::timeout;

/// Longer than a probe, and shorter than the command line waits.
const PATIENCE: Duration = Duration::from_secs(11);

async fn check_there(core: &Core, addr: &str, call: MasterCall) -> Option<Vec<ProbeCheck>> {
    let envelope = Envelope { deadline_ms: PATIENCE.as_millis() as u32, ..core.own_envelope(VolumeId(0)) };
    match timeout(PATIENCE, core.outside.master(addr, envelope, call)).await {
        Ok(Ok(Ok(MasterReply::Store(checked)))) => Some(checked.probe),
        _ => None,
    }
}

/// The results of each master, by address. None: it does not respond, or is of an earlier version.
#[derive(PartialEq, Eq)]
pub(crate) struct KeySurvey(Vec<(String, Option<Vec<ProbeCheck>>)>);

impl KeySurvey {
    /// Tests this master to the depth `own`, and the others to `others`.
    pub async fn take(core: &Core, store: &StoreRecord, own: CheckDepth, others: CheckDepth) -> KeySurvey {
        let asked = core.masters().into_iter().map(|(addr, _, is_up)| async move {
            let checks = match is_up {
                _ if addr == core.settings.address() => Some(core.check_keys(store, own).await),
                true => check_there(core, &addr, MasterCall::CheckStore(store.clone(), others)).await,
                false => None,
            };
            (addr, checks)
        });
        KeySurvey(join_all(asked).await)
    }

    /// The masters whose keys fail, with the cause at the first.
    pub fn failure(&self) -> Option<String> {
        let failed = self.0.iter().filter_map(|(addr, checks)| Some((addr, probe::verdict(checks.as_ref()?).err()?)));
        match failed.collect::<Vec<_>>().as_slice() {
            [] => None,
            [(addr, why)] => Some(format!("on master {addr}: {why}")),
            [(addr, why), others @ ..] => Some(format!("on master {addr} and {} more: {why}", others.len())),
        }
    }

    /// The required checks that have failed, master by master.
    pub fn failed_checks(&self) -> impl Iterator<Item = &ProbeCheck> {
        self.0.iter().flat_map(|(_, checks)| checks).flatten().filter(|check| check.required && !check.ok)
    }

    /// How the store fails for the first master at which it does.
    pub fn fault(&self) -> StoreFault {
        self.failed_checks().next().and_then(|check| check.fault).unwrap_or(StoreFault::Other)
    }

    /// The same without the checks of this name.
    pub fn without(mut self, name: &str) -> KeySurvey {
        self.0.iter_mut().flat_map(|(_, checks)| checks).for_each(|checks| checks.retain(|check| check.name != name));
        self
    }

    /// The masters without a result.
    pub fn unheard(&self) -> Vec<&str> {
        self.0.iter().filter(|(_, checks)| checks.is_none()).map(|(addr, _)| &**addr).collect()
    }

    /// Whether a master that has responded both times has other keys now.
    pub fn has_changed_since(&self, earlier: &KeySurvey) -> bool {
        let mut pairs = self.0.iter().zip(&earlier.0);
        pairs.any(|((a, now), (b, then))| a == b && now.is_some() && then.is_some() && now != then)
    }

    /// Whether all masters that respond have the same keys.
    pub fn is_uniform(&self) -> bool {
        let mut all = self.0.iter().flat_map(|(_, checks)| checks);
        all.next().is_none_or(|first| all.all(|other| other == first))
    }

    /// Each master's access key, if they differ.
    pub fn difference(&self) -> Option<String> {
        let keys = self.0.iter().filter_map(|(addr, checks)| {
            Some((addr, &checks.as_ref()?.iter().find(|check| check.name == ACCESS_KEY)?.detail))
        });
        let keys: Vec<_> = keys.collect();
        let each: Vec<String> = keys.iter().map(|(addr, key)| format!("{key:?} on {addr}")).collect();
        keys.windows(2)
            .any(|pair| pair[0].1 != pair[1].1)
            .then(|| format!("different access keys on the masters, so delete none of them yet: {}", each.join(", ")))
    }
}

/// What the other masters add to the leader's probe of a store.
pub(crate) async fn probe_others(core: &Core, store: &StoreRecord) -> Vec<ProbeCheck> {
    if (store.kind != StoreKind::S3 && !store.coding().is_encrypted()) || core.masters().len() < 2 {
        return Vec::new();
    }
    let survey = Box::pin(KeySurvey::take(core, store, CheckDepth::Load, CheckDepth::Probe)).await;
    let unheard = survey.unheard();
    let all = match survey.failure() {
        Some(why) => {
            core.stores.suspects.lock().insert(store.id);
            result(ALL_MASTERS_CHECK, Err(why))
        }
        None if unheard.is_empty() => result(ALL_MASTERS_CHECK, Ok(format!("{} masters", survey.0.len()))),
        None => {
            let why = format!("not checked on {}: unresponsive, or of an earlier version", unheard.join(", "));
            ProbeCheck { required: false, ..result(ALL_MASTERS_CHECK, Err(why)) }
        }
    };
    // Keys from the environment may be each machine's own.
    let differ = |why| ProbeCheck { required: !store.credential.is_empty(), ..result(SAME_KEYS_CHECK, Err(why)) };
    [all].into_iter().chain(survey.difference().map(differ)).collect()
}
