//! Imports outlast a call, so they run beside the repetitions of CreateVolume. A restarted controller repeats them.

use crate::{CsiResult, Fault};
use async_trait::async_trait;
use fusefs_types::{cluster::VolumeRecord, quota::Amount};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// How long a call waits for each of the two steps. The provisioner gives up after 120 s, and comes again.
const PATIENCE: Duration = Duration::from_secs(45);
/// Steps that run at a time.
const RUNNING_MAX: usize = 4;
/// A result waits so long for the next call.
const KEPT: Duration = Duration::from_secs(3600);

/// Reads sources and writes volumes. `from` is `SOURCE[/PREFIX]`.
#[async_trait]
pub trait VolumeImporter: Send + Sync + 'static {
    /// Fails unless the source can be imported into so much room; 0 = unlimited.
    async fn admit(&self, from: &str, room: Amount) -> CsiResult<()>;
    /// Imports, and has the masters label the volume as complete.
    async fn fill(&self, volume: &VolumeRecord, from: &str) -> CsiResult<()>;
}

type StepResult = watch::Receiver<Option<CsiResult<()>>>;

/// See the module.
#[derive(Clone, Default)]
pub(super) struct Imports {
    importer: Option<Arc<dyn VolumeImporter>>,
    /// With the time of the last call for each.
    steps: Arc<Mutex<BTreeMap<String, (Instant, StepResult)>>>,
}

impl Imports {
    pub fn by(importer: Arc<dyn VolumeImporter>) -> Imports {
        Imports { importer: Some(importer), steps: Arc::default() }
    }

    fn importer(&self) -> CsiResult<Arc<dyn VolumeImporter>> {
        self.importer.clone().ok_or_else(|| Fault::invalid("this controller imports nothing"))
    }

    /// Before the volume is made, so that a final error leaves none behind.
    pub async fn admit(&self, volume: &str, from: &str, room: Amount) -> CsiResult<()> {
        let (importer, from) = (self.importer()?, from.to_owned());
        self.join(format!("{from} is being listed for {volume}"), async move { importer.admit(&from, room).await })
            .await
    }

    pub async fn fill(&self, volume: &VolumeRecord, from: &str) -> CsiResult<()> {
        let (importer, volume, from) = (self.importer()?, volume.clone(), from.to_owned());
        let step = format!("{from} is being imported into volume {}", volume.id);
        self.join(step, async move { importer.fill(&volume, &from).await }).await
    }

    /// Starts a step unless it runs, and waits a while. ABORTED: it goes on.
    async fn join(&self, step: String, work: impl Future<Output = CsiResult<()>> + Send + 'static) -> CsiResult<()> {
        let mut result = {
            let mut steps = self.steps.lock();
            steps.retain(|_, (asked, result)| asked.elapsed() < KEPT || result.borrow().is_none());
            let running = steps.values().filter(|(_, result)| result.borrow().is_none()).count();
            let result = match steps.get(&step) {
                Some((_, result)) => result.clone(),
                None if running >= RUNNING_MAX => return Err(Fault::aborted("other imports come first")),
                None => {
                    let (sender, result) = watch::channel(None);
                    tokio::spawn(async move { sender.send_replace(Some(crate::panics::contained(work).await)) });
                    result
                }
            };
            steps.insert(step.clone(), (Instant::now(), result.clone()));
            result
        };
        let ended =
            timeout(PATIENCE, result.wait_for(Option::is_some)).await.ok().and_then(|ended| ended.ok()?.clone());
        let Some(ended) = ended else { return Err(Fault::aborted(step)) };
        self.steps.lock().remove(&step);
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep_until;
    use tonic::Code;

    #[tokio::test(start_paused = true)]
    async fn a_long_step_is_aborted_until_its_one_run_ends() {
        let imports = Imports::default();
        let slow = async {
            sleep_until(Instant::now() + PATIENCE * 5 / 2).await;
            Err(Fault::out_of_range("too small"))
        };
        assert_eq!(imports.join("a".into(), slow).await.unwrap_err().code, Code::Aborted);
        for expected in [Err(Code::Aborted), Err(Code::OutOfRange), Ok(())] {
            assert_eq!(imports.join("a".into(), async { Ok(()) }).await.map_err(|fault| fault.code), expected);
        }
    }
}
