//! Invariants of a copier after each tick and before each wait. Only debug builds check them.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use norn_core::metadata::Image;
use norn_env::clock::Instant;
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId};

use super::{Copier, InFlight, LOOKUP_INTERVAL_MAX, READS_MAX};

/// A copier with more cursors gets only the cheap checks.
const CURSORS_MAX: usize = 64;

/// A partition that this broker has to copy.
#[derive(PartialEq)]
struct Led {
    epoch: LeaderEpoch,
    readable: Range<Offset>,
}

/// The state that a tick reads from other tasks. If they change it during the tick, the tick is not checked against it.
pub(super) struct Inputs {
    image: Arc<Image>,
    led: BTreeMap<PartitionId, Led>,
}

impl Inputs {
    pub fn new(copier: &Copier) -> Option<Inputs> {
        if !cfg!(debug_assertions) || copier.cursors.len() > CURSORS_MAX {
            return None;
        }

        let Copier { node, mirror, .. } = copier;
        let image = node.controller.image();
        // A copier that is about to be replaced shares its reports with its successor.
        let defined = image.mirror(&mirror.name)?;
        if defined.id != mirror.id || defined.options.from != mirror.options.from {
            return None;
        }

        let table = node.partitions.borrow().clone();
        let mut led = BTreeMap::new();
        for (topic, origin) in image.topics_of_mirror(&mirror.name) {
            for (index, assignment) in topic.partitions() {
                let id = PartitionId::new(topic.id, index);
                let Ok(partition) = table.get(id) else { continue };
                let view = partition.view();
                let leads = assignment.leader == Some(node.controller.node())
                    && assignment.leader_epoch == view.epoch;
                if leads && origin.is_copying() {
                    let readable = view.log_start..view.high_watermark;
                    led.insert(id, Led { epoch: view.epoch, readable });
                }
            }
        }
        Some(Inputs { image, led })
    }
}

impl Copier {
    /// Checks a tick and its report. The tick has begun with the inputs `before`.
    pub(super) fn check_tick(&self, before: Option<Inputs>, now: Instant) {
        self.check_waits();
        let Some((before, inputs)) = before.zip(Inputs::new(self)) else { return };
        self.check_due_work(now);
        self.check_connections();
        if Arc::ptr_eq(&before.image, &inputs.image) && before.led == inputs.led {
            self.check_logs(&inputs);
            self.check_report(&inputs);
        }
    }

    /// Checks that no partition waits for a free broker, unless the copier wakes when that broker may be asked.
    pub(super) fn check_exchanges(&self, now: Instant, wake_at: Instant) {
        for cursor in self.cursors.values().take(CURSORS_MAX).filter(|cursor| cursor.is_unserved(now)) {
            let Some(ready_at) = cursor.broker().and_then(|id| self.brokers.get(&id)?.ready_at) else {
                continue;
            };
            let due_at = ready_at.max(self.pace.allowed_at());
            assert!(
                now < due_at && wake_at <= due_at,
                "a request must start as soon as it is allowed: {}",
                cursor.local
            );
        }
    }

    /// Checks that each awaited operation is running. An operation may outlive its cursor.
    fn check_waits(&self) {
        let mut awaited = self.reads + usize::from(self.lookup.is_running) + usize::from(self.is_halting);
        for broker in self.brokers.values() {
            assert_eq!(
                broker.ready_at.is_none(),
                broker.in_flight.is_some(),
                "a source broker must be marked busy exactly while a request to it is in flight"
            );
            awaited += usize::from(broker.in_flight.is_some());
        }
        for cursor in self.cursors.values() {
            cursor.check_invariants();
            awaited += cursor.awaited_writes();
            let Some(id) = cursor.broker() else { continue };
            let leader = self.brokers.get(&id).expect("the leader of a cursor has an address");
            let running = leader.in_flight.as_ref().map(InFlight::operation_id);
            let operation_id = cursor.exchange_id();
            assert!(
                operation_id.is_none() || operation_id == running,
                "a cursor awaits only its leader's exchange"
            );
        }

        let reading = self.cursors.values().filter(|cursor| cursor.is_reading()).count();
        assert!((reading..=READS_MAX).contains(&self.reads), "each read counts against the limit");
        assert!(awaited <= self.work.len(), "each operation that the copier waits for must be running");
    }

    fn check_due_work(&self, now: Instant) {
        let is_looking = self.lookup.is_running;
        let has_looked = self.lookup.began_at.is_some_and(|at| now < at + LOOKUP_INTERVAL_MAX);
        assert!(
            self.cursors.is_empty() || is_looking || has_looked,
            "the source's leaders must be refreshed regularly"
        );
        assert!(
            !is_looking || self.lookup.began_at.is_some(),
            "a leader lookup must record its start time, which delays the next one"
        );

        for cursor in self.cursors.values().filter(|cursor| cursor.is_due(now)) {
            let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {}", cursor.local);
            check(cursor.read_id().is_some() || self.reads == READS_MAX, "an unknown position is read");
            if cursor.broker().is_some() {
                check(
                    !cursor.is_suspected() || self.is_halting,
                    "a suspected divergence must be checked with the source",
                );
            } else {
                check(is_looking, "an unknown leader must be looked up");
            }
        }
    }

    fn check_connections(&self) {
        assert!(
            !self.cursors.is_empty() || self.lookup.client.is_none(),
            "an idle copier must have no client"
        );
        for (id, broker) in &self.brokers {
            let is_used = self.cursors.values().any(|cursor| cursor.broker() == Some(*id));
            assert!(
                is_used || broker.in_flight.is_some(),
                "a source broker that leads no copied partition must be dropped"
            );
        }
    }

    fn check_logs(&self, inputs: &Inputs) {
        assert!(
            self.cursors.keys().eq(inputs.led.keys()),
            "exactly the mirrored partitions that this broker leads must have cursors"
        );
        for (cursor, Led { epoch, readable }) in self.cursors.values().zip(inputs.led.values()) {
            let local = &cursor.local;
            assert_eq!(local.epoch, *epoch, "a cursor must end with its leader epoch: {local}");
            let serves_deleted = !readable.is_empty() && cursor.has_source_deleted(readable.start);
            assert!(
                !serves_deleted || cursor.is_trimming,
                "a record deletion at the source must be applied to the copy: {local}"
            );
        }

        let rate = inputs.image.mirror(&self.mirror.name).and_then(|mirror| mirror.options.rate);
        self.pace.assert_share_of(rate);
    }

    fn check_report(&self, inputs: &Inputs) {
        // A former copier of the mirror removes the reports as it ends, which may be after the first tick of this one.
        if self.cursors.values().all(|cursor| cursor.progress().contact_at.is_none()) {
            return;
        }

        let metrics = &self.node.metrics.copying;
        let label = [("mirror", self.mirror.name.clone())];
        let errors = metrics.errors.get_or_create(&label).get();
        let bytes = metrics.bytes.get_or_create(&label).get();
        let skipped = metrics.skipped.get_or_create(&label).get();
        let mut lag = 0_i64;
        let mut failing = 0;
        for (cursor, (id, led)) in self.cursors.values().zip(&inputs.led) {
            let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {}", cursor.local);
            let progress = cursor.progress();
            let shown = self.node.copying.progress(*id).unwrap_or_default();
            check(shown.contact_at == progress.contact_at, "the supervisor sees the last fetch");
            check(shown.error == progress.error, "the supervisor sees the present error");

            let has_appended = cursor.served > 0 && cursor.awaited_writes() == 0;
            check(
                !has_appended || bytes > 0 || errors > 0,
                "the result of an append must be counted in the metrics",
            );
            check(progress.error.is_none() || errors > 0, "an error must be counted in the metrics");
            check(progress.skipped <= skipped, "skipped offsets are counted");

            let missing = progress.source_end.map_or(0, |end| end.0.saturating_sub(led.readable.end.0));
            lag = lag.saturating_add(missing.max(0));
            failing += i64::from(progress.error.is_some());
        }
        assert_eq!(
            metrics.lag.get_or_create(&label).get(),
            lag,
            "the lag metric must equal the total lag of all partitions"
        );
        assert!(
            metrics.failing.get_or_create(&label).get() <= failing,
            "each partition that is counted as failing must have an error"
        );
    }
}
