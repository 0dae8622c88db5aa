//! Faults of the object store. If a fault affects one broker, the checks tolerate only failed or slow remote reads and longer
//! waits for the store on that broker. For a fault of the whole store they tolerate nothing.

use std::time::Duration;

use norn_env::sim::objects::ObjectFaults;
use norn_env::sim::{Stream, world};
use serde::{Deserialize, Serialize};
use strum::VariantArray;

use super::injector::FaultInjector;
use super::{Fault, FaultKind};
use crate::world::tier::store;

/// A kind of corruption of a stored object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, VariantArray)]
#[serde(rename_all = "kebab-case")]
pub enum ObjectHarm {
    Lost,
    Shortened,
    Flipped,
}

/// A random fault of this kind.
pub fn draw(kind: FaultKind, rng: &Stream, broker: usize, for_ms: u64) -> Fault {
    let percent = *rng.pick(&[20, 50, 100]);
    match kind {
        FaultKind::StoreSlow => Fault::StoreSlow { broker, delay_ms: rng.range(100..2_500), for_ms },
        FaultKind::StoreStall => Fault::StoreStall { broker, for_ms },
        FaultKind::StoreError => Fault::StoreError { broker, percent, takes_effect: rng.chance(0.5), for_ms },
        FaultKind::StoreCorruption => Fault::StoreCorruption { broker, percent, for_ms },
        FaultKind::StoreLatePut => {
            Fault::StoreLatePut { broker, percent, delay_ms: rng.range(1..3_000), for_ms }
        }
        FaultKind::StoreFull => Fault::StoreFull { for_ms },
        FaultKind::StoreFalseMiss => Fault::StoreFalseMiss { percent, for_ms },
        FaultKind::ObjectCorruption => {
            Fault::ObjectCorruption { harm: *rng.pick(ObjectHarm::VARIANTS), choice: rng.u64(), for_ms }
        }
        other => unreachable!("{other} is not an object store fault"),
    }
}

impl FaultInjector {
    pub(super) async fn store_fault(&self, fault: &Fault) {
        if let Fault::ObjectCorruption { harm, choice, for_ms } = *fault {
            let tiers = self.log(|log| log.tiers.clone());
            let before = tiers.corrupt_count();
            tiers.set_pending_harm(Some((harm, choice)));
            self.comes_true(self.after_ms(for_ms), || tiers.corrupt_count() > before).await;
            tiers.set_pending_harm(None);
            if tiers.corrupt_count() > before {
                self.note(fault);
            }
            return;
        }

        let update = || match fault.broker() {
            Some(broker) => self.update_store(broker),
            None => self.update_whole_store(),
        };
        self.note(fault);
        update();
        self.wait_ms(fault.lasts_ms()).await;
        update();
    }

    /// The faults of all kinds that have begun and not ended.
    fn unfinished_faults(&self) -> Vec<Fault> {
        let now = world().elapsed();
        let log = self.fault_log.lock();
        let periods = log.periods.iter().filter(|period| now < *period.span.end());
        periods.map(|period| period.fault.clone()).collect()
    }

    /// Applies all store-wide faults that are still active.
    fn update_whole_store(&self) {
        let mut is_full = false;
        let mut missed_percent = 0_u32;
        for fault in self.unfinished_faults() {
            match fault {
                Fault::StoreFull { .. } => is_full = true,
                Fault::StoreFalseMiss { percent, .. } => missed_percent = missed_percent.max(percent),
                _ => {}
            }
        }
        store().set_full(is_full);
        store().set_false_misses(f64::from(missed_percent) / 100.0);
    }

    /// Applies all of the broker's store faults that are still active.
    fn update_store(&self, broker: usize) {
        let mut all = ObjectFaults::default();
        for fault in self.unfinished_faults().iter().filter(|fault| fault.broker() == Some(broker)) {
            add(&mut all, fault);
        }
        store().set_faults(Some(self.brokers[broker].key), all);
    }
}

fn add(all: &mut ObjectFaults, fault: &Fault) {
    let raise = |share: &mut f64, percent: u32| *share = share.max(f64::from(percent) / 100.0);
    match *fault {
        Fault::StoreSlow { delay_ms, .. } => all.delay = all.delay.max(Duration::from_millis(delay_ms)),
        Fault::StoreStall { .. } => all.hangs = true,
        Fault::StoreError { percent, takes_effect: true, .. } => raise(&mut all.loses_responses, percent),
        Fault::StoreError { percent, .. } => raise(&mut all.fails, percent),
        Fault::StoreCorruption { percent, .. } => raise(&mut all.corrupts_reads, percent),
        Fault::StoreLatePut { percent, delay_ms, .. } => {
            raise(&mut all.late_puts, percent);
            all.late_by = all.late_by.max(Duration::from_millis(delay_ms));
        }
        _ => {}
    }
}
