//! Redundancy of new volumes. One that is asked for while metanodes are away waits for them, unless its StorageClass
//! says that fewer replicas will do at first. The masters make the others when there are enough metanodes.

use super::Controller;
use crate::{CsiResult, fault::Fault, valid::Parameters};
use fusefs_types::{
    FsError,
    cluster::{MasterRefusal, REPLICAS_LABEL, VolumeRecord, VolumeSpec},
    limits,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Between two looks at the metanodes.
const LOOK: Duration = Duration::from_secs(2);
/// After so many refusals with enough metanodes, something else is wrong with the volume.
const REFUSALS_MAX: u32 = 2;

/// Replicas of each partition of a new volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Redundancy {
    pub wanted: u32,
    /// With fewer the volume is not made.
    pub least: u32,
}

/// Replicas that a StorageClass asks for with its parameter; `default` when it does not say. 0 = not given.
pub(super) fn promised(given: u32, default: u32) -> u32 {
    [given, default].into_iter().find(|n| *n > 0).unwrap_or(limits::REPLICAS_DEFAULT)
}

impl Redundancy {
    /// What the parameters say; `default` replicas when they say nothing, 0 = the usual number.
    pub fn of(parameters: &Parameters, default: u32) -> CsiResult<Redundancy> {
        let wanted = promised(parameters.replicas, default);
        let least = if parameters.min_replicas == 0 { wanted } else { parameters.min_replicas };
        if least > wanted {
            return Err(Fault::invalid(format!(
                "the parameter minReplicas is {least}, and the volume is to have {wanted} replicas"
            )));
        }
        Ok(Redundancy { wanted, least })
    }

    /// The label by which the masters make the other replicas of a volume that was made with fewer.
    pub fn label(self) -> Option<(String, String)> {
        (self.least < self.wanted).then(|| (REPLICAS_LABEL.to_owned(), self.wanted.to_string()))
    }
}

impl Controller {
    /// Creates a volume with the replicas in `spec`, or fewer if that will do. While fewer than `least` metanodes live,
    /// it waits for at most [`super::ControllerSettings::patience`]; the refusal then says for what, and the caller
    /// tries again.
    pub(super) async fn create_redundant(
        &self,
        mut spec: VolumeSpec,
        Redundancy { wanted, least }: Redundancy,
    ) -> Result<VolumeRecord, MasterRefusal> {
        let until = Instant::now() + self.settings.patience;
        let mut refusals = 0;
        loop {
            let refused = match self.masters.create(spec.clone()).await {
                // There are fewer metanodes than replicas, or a parameter is wrong.
                Err(refused) if refused.error == FsError::Invalid => refused,
                other => return other,
            };
            let alive = self.masters.metanodes().await?;
            if alive >= least {
                refusals += 1;
                if refusals > REFUSALS_MAX {
                    return Err(refused);
                }
                spec.replicas = wanted.min(alive);
                continue;
            }
            let now = Instant::now();
            if now >= until {
                return Err(MasterRefusal {
                    error: FsError::Unavailable,
                    message: waits(wanted, least, alive),
                    leader: None,
                    cause: None,
                });
            }
            sleep_until(until.min(now + LOOK)).await;
        }
    }
}

fn waits(wanted: u32, least: u32, alive: u32) -> String {
    let or_fewer = if least < wanted { format!(" (at least {least})") } else { String::new() };
    format!(
        "the volume is made as soon as there are enough metanodes: it is to have {wanted} replicas{or_fewer}, and \
         {alive} metanode(s) are alive. `fusefs status` names those that are down; with the parameter minReplicas in \
         its StorageClass a volume makes do with fewer"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_replicas_unless_the_class_or_the_installation_says_otherwise() {
        let of = |replicas, min_replicas, default| {
            let parameters = Parameters { replicas, min_replicas, ..Parameters::default() };
            Redundancy::of(&parameters, default).map(|r| (r.wanted, r.least)).map_err(|f| f.code)
        };
        assert_eq!(of(0, 0, 0), Ok((3, 3)));
        assert_eq!(of(0, 0, 1), Ok((1, 1)), "the installation has one metanode");
        assert_eq!(of(5, 0, 1), Ok((5, 5)));
        assert_eq!(of(0, 1, 0), Ok((3, 1)));
        assert_eq!(of(2, 3, 0), Err(tonic::Code::InvalidArgument));
    }
}
