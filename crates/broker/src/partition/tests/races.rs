//! Tests of changes in the metadata that arrive while the log is busy.

use norn_core::replica::Event;

use super::*;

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
