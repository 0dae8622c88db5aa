//! What holds for a replica after each step. Production checks only the offsets of its log.

use norn_protocol::types::LeaderEpoch;

use super::bounds::Bounds;
use super::message::Action;
use super::peer::Body;
use super::state::Replica;

impl Replica {
    /// Asserts the invariants of a step that began with the bounds `before`, and has ordered `actions`.
    pub(super) fn assert_step(&self, before: Bounds, led_in: Option<LeaderEpoch>, actions: &[Action]) {
        let log = &self.shared.log;
        assert!(log.start <= log.high_watermark, "log start <= high watermark: {log:?}");
        assert!(log.high_watermark <= log.end, "high watermark <= log end: {log:?}");
        assert!(log.flushed <= log.end, "flushed offset <= log end: {log:?}");
        if !cfg!(debug_assertions) {
            return;
        }

        let removes = |action: &Action| matches!(action, Action::Truncate { .. } | Action::Restart { .. });
        if !actions.iter().any(removes) {
            assert!(log.end >= before.end, "only a truncation lowers the log end: {log:?}");
            assert!(log.high_watermark >= before.high_watermark, "or the high watermark: {log:?}");
            assert!(log.start >= before.start, "or the log start: {log:?}");
        }
        if let Some(epoch) = self.leads_in() {
            let follows = |action: &Action| removes(action) || matches!(action, Action::AppendReceived);
            assert!(!actions.iter().any(follows), "a leader's log changes only by its own records");
            self.assert_leader(epoch, led_in);
        }
        for action in actions {
            self.assert_message(action);
        }
    }

    fn assert_leader(&self, epoch: LeaderEpoch, led_in: Option<LeaderEpoch>) {
        let node = self.shared.node;
        let log = &self.shared.log;
        let partition = self.partition().expect("a leader has an assignment");
        assert_eq!(partition.leader_epoch, epoch, "a replica leads only in the newest epoch that it knows");
        assert!(self.epoch_start() <= Some(log.end), "a leader keeps the records before its epoch: {log:?}");
        if led_in != Some(epoch) {
            assert_eq!(partition.leader, Some(node), "a replica leads only once it is elected");
            assert!(led_in < Some(epoch), "leader epochs rise");
            assert!(!self.is_writing(), "an epoch begins when no write is in progress");
            assert_eq!(self.epoch_start(), Some(log.end), "an epoch begins at the log end");
            assert_eq!(self.waiting(), 0, "no request of an earlier epoch waits in this one");
        }
    }

    fn assert_message(&self, action: &Action) {
        let (Action::Send { to, message }, log) = (action, &self.shared.log) else { return };
        match &message.body {
            Body::Append(append) => {
                assert_eq!(self.leads_in(), Some(message.id.leader_epoch), "only the leader sends records");
                assert_ne!(*to, self.shared.node, "a leader is not its own follower");
                assert!(append.end <= log.end, "a leader sends only written records: {append:?}");
                assert!(append.high_watermark <= log.high_watermark, "or its own high watermark: {append:?}");
            }
            Body::Ack { flushed, .. } => {
                let durable = self.shared.flushed_offset().max(log.start);
                assert!(*flushed <= durable, "a follower acknowledges only flushed records: {log:?}");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{NodeId, Offset};

    use super::*;
    use crate::metadata::FlushMode;
    use crate::replica::{OpenedLog, Settings};

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "production does not check this")]
    #[should_panic = "only a truncation lowers the log end"]
    fn a_log_that_shrinks_without_a_truncation_is_noticed() {
        let log = OpenedLog { start: Offset(0), end: Offset(9), high_watermark: Offset(0), epochs: vec![] };
        let replica = Replica::new(NodeId(1), Settings::new(FlushMode::Sync, 1), log);
        replica.assert_step(Bounds { end: Offset(10), ..replica.bounds() }, None, &[]);
    }
}
