//! What holds of all replicas together.

use std::collections::BTreeMap;

use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId};

use super::disk::{Disk, Record};

/// What has happened so far; a contradiction is an error that names the check.
#[derive(Debug, Default)]
pub(super) struct Check {
    /// By epoch and offset the chain of the record there.
    written: BTreeMap<(LeaderEpoch, i64), u64>,
    leaders: BTreeMap<LeaderEpoch, Lead>,
    /// What some replica has shown as committed, by offset.
    pub committed: Vec<Record>,
    /// Records before it were acknowledged to a producer with `acks=all`.
    pub acked: i64,
    /// Records before it were deleted, and that was acknowledged.
    pub deleted: i64,
    /// A leader was asked to delete the records before it.
    pub deleting: i64,
}

/// A leader that has begun its epoch.
#[derive(Clone, Copy, Debug)]
struct Lead {
    node: (NodeId, BrokerEpoch),
    /// How many records were committed by then, and where the log began.
    committed: usize,
    deleted: i64,
}

impl Check {
    /// A replica has records at `at`, behind those of `disk`.
    pub fn wrote(&mut self, node: NodeId, disk: &Disk, at: i64, records: &[Record]) -> Result<(), String> {
        if at != disk.end() {
            return Err(format!(
                "log-matching: node {node} writes at {at}, and its log ends at {}",
                disk.end()
            ));
        }
        let mut before = disk.get(at - 1);
        for (offset, record) in (at..).zip(records) {
            let known = *self.written.entry((record.epoch, offset)).or_insert(record.chain);
            if known != record.chain {
                let epoch = record.epoch;
                return Err(format!(
                    "log-matching: node {node} has other records up to epoch {epoch} offset {offset}"
                ));
            }
            if before.is_some_and(|before| *record != Record::after(Some(before), record.epoch, record.value))
            {
                return Err(format!(
                    "log-matching: on node {node} offset {offset} does not follow the one before"
                ));
            }
            before = Some(record);
        }
        Ok(())
    }

    /// A replica leads, with all that is committed.
    pub fn leads(
        &mut self,
        node: (NodeId, BrokerEpoch),
        epoch: LeaderEpoch,
        disk: &Disk,
    ) -> Result<(), String> {
        let lead = Lead { node, committed: self.committed.len(), deleted: self.deleted };
        let known = self.leaders.entry(epoch).or_insert(lead).node;
        if known != node {
            return Err(format!("one-leader-per-epoch: {known:?} and {node:?} lead in epoch {epoch}"));
        }

        // Of a leader that learns of its epoch late, only what was committed before the first later one led: nothing is
        // committed in its epoch any more.
        let mut committed = lead.committed;
        let mut deleted = lead.deleted;
        for (_, later) in self.leaders.range(epoch..).skip(1) {
            committed = committed.min(later.committed);
            deleted = deleted.min(later.deleted);
        }
        if disk.start < deleted {
            return Err(format!(
                "log-start: the leader starts at {}, and records before {deleted} were deleted",
                disk.start
            ));
        }

        let missing = (disk.start..committed as i64)
            .find(|offset| disk.get(*offset) != self.committed.get(*offset as usize));
        let Some(offset) = missing else { return Ok(()) };
        let check = if offset < self.acked { "acked-durable" } else { "committed-prefix" };
        Err(format!("{check}: the leader of epoch {epoch}, node {}, lacks offset {offset}", node.0))
    }

    /// A replica moved its high watermark.
    pub fn committed(&mut self, node: NodeId, disk: &Disk, from: i64, to: i64) -> Result<(), String> {
        for offset in from.max(disk.start)..to {
            let record = *disk
                .get(offset)
                .ok_or_else(|| format!("hw-monotonic: node {node} lacks {offset} below it"))?;
            match self.committed.get(offset as usize) {
                Some(known) if *known == record => {}
                Some(_) => {
                    return Err(format!("committed-prefix: node {node} shows another record at {offset}"));
                }
                None if offset == self.committed.len() as i64 => self.committed.push(record),
                None => {
                    return Err(format!(
                        "committed-prefix: node {node} shows {offset} before its leader does"
                    ));
                }
            }
        }
        Ok(())
    }

    /// A producer learned that its record is committed.
    pub fn acked(&mut self, offset: i64, value: u64) -> Result<(), String> {
        self.acked = self.acked.max(offset + 1);
        match self.committed.get(offset as usize) {
            Some(record) if record.value == value => Ok(()),
            other => Err(format!(
                "acked-durable: {value} was acknowledged at {offset}, where {other:?} is committed"
            )),
        }
    }
}
