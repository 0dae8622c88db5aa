//! The grace period in which the checks tolerate the effects of one cause. This module performs no I/O.

use std::fmt;
use std::time::Duration;

use crate::faults::effect::Effect;
use crate::world::Aftermath;

/// The grace period of a fault, of an action of the simulator, or of a planned change.
#[derive(Debug)]
pub(super) struct Window {
    pub cause: String,
    pub effect: Effect,
    pub from: Duration,
    /// When the cause ended; `Duration::MAX` while it lasts.
    pub ends: Duration,
    /// How long the cluster may take after that to recover.
    pub limit: Duration,
}

impl Window {
    pub fn new(cause: String, effect: Effect, from: Duration) -> Self {
        Self { cause, effect, from, ends: Duration::MAX, limit: Duration::ZERO }
    }

    fn deadline(&self) -> Duration {
        self.ends.saturating_add(self.effect.outlasts).saturating_add(self.limit)
    }

    /// Returns when the cluster was seen to have recovered, or else its deadline for that.
    pub fn recovered_at(&self, aftermath: &Aftermath) -> Duration {
        aftermath.recovered_from(self.ends).min(self.deadline())
    }

    /// When the cause no longer explains a change in the cluster.
    pub fn closes_at(&self, aftermath: &Aftermath) -> Duration {
        let disrupts_until = self.recovered_at(aftermath).max(self.ends.saturating_add(self.effect.outlasts));
        let echo = if self.effect.is_rough { self.effect.echo } else { Duration::ZERO };
        disrupts_until.saturating_add(echo).min(self.deadline())
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` from {:.3} s", self.cause, self.from.as_secs_f64())?;
        if self.ends < Duration::MAX {
            write!(f, " to {:.3} s", self.ends.as_secs_f64())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::effect::Severity;

    #[test]
    fn a_recovery_closes_a_window_earlier_but_never_later() {
        let secs = Duration::from_secs;
        let effect = Effect { echo: secs(3), ..Effect::rough(Severity::Delays) };
        let window =
            Window { ends: secs(10), limit: secs(20), ..Window::new(String::new(), effect, secs(5)) };
        let closes = |at| window.closes_at(&Aftermath::with_recoveries(vec![secs(at)..=secs(at)])).as_secs();
        assert_eq!([9, 12, 29, 100].map(closes), [30, 15, 30, 30]);
    }
}
