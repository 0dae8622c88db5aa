//! Tests of changes in the metadata that arrive while the log is busy, or overtake a request.

use norn_core::replica::{Event, Handover};
use tokio::sync::oneshot::error::TryRecvError;

use super::*;
use crate::partition::{leadership::status::Drain, operations::orders::update_log};

#[test]
fn settings_that_change_while_a_log_is_opened_apply_to_the_log() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 0).await;
        assert_eq!(setup.log.config().retention_bytes, Some(1));
        Arc::make_mut(&mut setup.state.context.config).retention_bytes = None;
        let actor = Actor::new(setup);
        assert_eq!(actor.log.unwrap().config().retention_bytes, None);
    });
}

#[test]
fn an_unclean_election_that_waits_for_a_truncation_makes_open_transactions_suspect() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 2).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        let transactional = BatchHeader { producer_id: ProducerId(7), attributes: 0x10, ..batch().header };
        state.producers.record(&transactional, Millis(0));

        // To the replica, a truncation that is ordered and has not begun is a write.
        state.step(Event::WriteStarted);
        let mut elected = (*setup.assignment).clone();
        elected.leader_epoch.0 += 1;
        elected.last_unclean_epoch = elected.leader_epoch;
        state.assign(Arc::new(elected));
        assert_eq!(state.replica.leads_in(), None);

        state.step(Event::Truncated);
        assert!(state.appender.suspects().is_any(&state.producers));
    });
}

#[test]
fn an_fsync_that_completes_during_a_failed_truncation_does_not_count_for_the_removed_records() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 2).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.log.flushed(setup.log.end());
        state.log.advance_high_watermark(setup.log.end());

        setup.log.truncate_to(Offset::ZERO).await.unwrap();
        state.log_failed(&norn_log::LogError::Offline { reason: "a read failed".into() });
        assert!(update_log(&mut setup.log, &mut state).is_none());
        assert_eq!(setup.log.flushed_offset(), Offset::ZERO);
        assert_eq!(setup.log.high_watermark(), Offset::ZERO);
    });
}

#[test]
fn a_follower_rejects_the_drain_of_a_past_epoch_and_keeps_that_of_a_future_one() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 0).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        let successor = NodeId(2);
        let mut moved = (*setup.assignment).clone();
        moved.replicas.push(successor);
        moved.directories.push(Uuid::nil());
        moved.isr.insert(successor);
        moved.leader = Some(successor);
        moved.leader_epoch = LeaderEpoch(2);
        state.assign(Arc::new(moved));

        for (epoch, expected) in
            [(LeaderEpoch(1), TryRecvError::Closed), (LeaderEpoch(3), TryRecvError::Empty)]
        {
            let (reply, mut response) = oneshot::channel();
            let handover = Handover::Preferred { until: soon() };
            state.leader_status.add_drain(Drain { handover, epoch, reply });
            state.leader_status.continue_drains(&state.replica);
            assert_eq!(response.try_recv(), Err(expected));
        }
    });
}
