//! Shows the state of a task in health and in the metrics, as long as the task lives.

use std::sync::Arc;

use norn_env::backoff::Backoff;
use norn_env::stall::Awaited;
use norn_node::{metrics::GaugeShare, status::TierWork};

use super::{TierContext, error::TierError};

/// Reports the outcome of each attempt of a task.
pub(super) struct Reporter {
    context: Arc<TierContext>,
    work: TierWork,
    subject: String,
    failing: GaugeShare,
    /// The retry backoff, or `None` while the attempts succeed.
    backoff: Option<Backoff>,
}

impl Reporter {
    pub fn new(context: &Arc<TierContext>, work: TierWork, subject: String) -> Reporter {
        let failing = GaugeShare::new(&context.metrics.tier.failing, 0);
        Reporter { context: context.clone(), work, subject, failing, backoff: None }
    }

    pub fn succeeded(&mut self) {
        if self.backoff.take().is_some() {
            self.failing.set(0);
            self.context.shared_status.tier.succeeded(self.work);
        }
    }

    /// Records a partial success. The failure stays reported, but the backoff does not grow, because it would delay the part
    /// that works.
    pub fn partly_succeeded(&mut self) {
        if let Some(backoff) = &mut self.backoff {
            *backoff = self.context.backoff();
        }
    }

    /// Reports a failure without waiting, for a caller that has other work until the next attempt.
    pub fn report(&mut self, error: &TierError) {
        self.context.metrics.tier.errors.inc();
        self.failing.set(1);
        self.context.shared_status.tier.failed(self.work, &self.subject, error);
        self.backoff.get_or_insert_with(|| self.context.backoff());
    }

    /// Reports a failure, and waits until the next attempt is due.
    pub async fn failed(&mut self, error: TierError) {
        self.report(&error);
        if let Some(backoff) = &mut self.backoff {
            backoff.pause("use the remote storage", Awaited::Anything).await;
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.context.shared_status.tier.forget(self.work);
    }
}
