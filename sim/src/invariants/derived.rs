//! `partition-reload`: a replica has the leader epochs, producers and transactions that a replay of its log gives.
//!
//! A leader epoch and an offset identify one batch permanently. The check therefore replays what the leaders wrote, so a corrupt
//! file cannot mislead it.

use std::collections::BTreeMap;

use norn_core::Millis;
use norn_core::producer::ProducerTable;
use norn_core::replica::EpochEnd;
use norn_node::observation::DerivedObservation;
use norn_protocol::batch::{BatchHeader, EndMarker};
use norn_protocol::types::{LeaderEpoch, Offset};

use super::{Checked, ensure};
use crate::report::Finding;

const CHECK: &str = "partition-reload";

type Written = (BatchHeader, Option<EndMarker>);

/// The batches that the leaders of one partition have written.
#[derive(Default)]
pub(super) struct DerivedCheck {
    /// The batches of each epoch, and the end of the log that they continue.
    epochs: BTreeMap<LeaderEpoch, (EpochEnd, Vec<Written>)>,
    expired_below: Offset,
    incomplete_below: Offset,
}

impl DerivedCheck {
    pub fn observe(&mut self, observation: &DerivedObservation) -> Checked {
        match observation {
            DerivedObservation::Appends { epoch, after, batches, log_append_time } => {
                let (_, written) = self.epochs.entry(*epoch).or_insert((*after, vec![]));
                written.extend(batches.iter().map(|(batch, base)| {
                    let max_timestamp = log_append_time.unwrap_or(batch.header.max_timestamp);
                    let header = BatchHeader {
                        base_offset: *base,
                        leader_epoch: *epoch,
                        max_timestamp,
                        ..batch.header
                    };
                    (header, EndMarker::of_batch(&batch.header, &batch.bytes))
                }));
            }
            DerivedObservation::Expired(end) => self.expired_below = self.expired_below.max(*end),
            DerivedObservation::Incomplete(end) => self.incomplete_below = self.incomplete_below.max(*end),
            DerivedObservation::State { start, dense_from, last, epochs, producers } => {
                let runs = self.log(*start, *last);
                for (header, _) in runs.iter().flat_map(|run| run.first().into_iter().chain(run.last())) {
                    let offset = header.base_offset;
                    let epoch = header.leader_epoch;
                    ensure(epochs.epoch_at(offset) == Some(epoch), CHECK, || {
                        format!(
                            "offset {offset} was written in epoch {epoch}, but the replica's epoch cache \
                             disagrees\n  the replica has {epochs:?}"
                        )
                    })?;
                }

                let known_from = runs.first().map_or(last.end, |run| run[0].0.base_offset);
                let from = known_from.max(*dense_from).max(self.incomplete_below);
                let mut replayed = ProducerTable::new();
                for (header, marker) in
                    runs.into_iter().flatten().filter(|(header, _)| header.base_offset >= from)
                {
                    match marker {
                        Some(marker) => replayed.record_marker(header, marker, Millis(0)),
                        None => replayed.visit(header, Millis(0)),
                    }
                }
                let compared = producers.compare_with_replay(&replayed, from, self.expired_below);
                compared.map_err(|detail| Finding::new(CHECK, detail))?;
            }
        }
        Ok(())
    }

    /// Returns the batches from `start` on of the log that ends with `last`, grouped by epoch. `log-matching` reports a log that
    /// no leader wrote.
    fn log(&self, start: Offset, mut last: EpochEnd) -> Vec<&[Written]> {
        let mut runs = vec![];
        while let Some((after, written)) = self.epochs.get(&last.epoch) {
            let below = |offset| written.partition_point(|(header, _)| header.base_offset < offset);
            let run = written.get(below(start)..below(last.end)).unwrap_or_default();
            if run.last().is_none_or(|(header, _)| header.next_offset() != last.end) {
                break;
            }
            runs.insert(0, run);
            last = *after;
        }
        runs
    }
}
