//! Tests that a former leader answers its requests although an operation on its log never ends.

use norn_core::metadata;

use super::*;

fn send_batch(senders: &Senders) -> ProduceReceiver {
    let (request, response) = produce(batch(), Origin::Client, soon());
    senders.queue.try_send(Message::Produce(Box::new(request))).unwrap();
    response
}

/// The partition's state in the next leader epoch.
fn without_leader(assignment: &metadata::Partition) -> Arc<metadata::Partition> {
    let mut leaderless = assignment.clone();
    leaderless.leader = None;
    leaderless.leader_epoch.0 += 1;
    leaderless.partition_epoch.0 += 1;
    Arc::new(leaderless)
}

#[test]
fn requests_behind_a_hanging_operation_are_rejected_when_the_leadership_ends() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, senders) = set_up(root.path(), 2).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(setup.assignment.clone());
        let leaderless = without_leader(&setup.assignment);

        let served = async {
            let mut queued = send_batch(&senders);
            let deletion = senders.partition.delete_records(Offset(1), soon()).await.unwrap();
            clock::sleep(Duration::from_millis(20)).await;
            assert!(queued.try_recv().is_err(), "a leader keeps its requests");

            senders.control.assign(leaderless, None);
            assert_eq!(queued.await.unwrap().unwrap_err().code(), ErrorCode::NotLeaderOrFollower);
            assert_eq!(deletion.await.unwrap(), Err(ErrorCode::NotLeaderOrFollower));

            let late = send_batch(&senders);
            assert_eq!(late.await.unwrap().unwrap_err().code(), ErrorCode::NotLeaderOrFollower);
        };
        // The responses must not wait for the stall timeout.
        let deadline = clock::now() + Duration::from_secs(5);
        norn_env::select! {
            _ = serve_during(&mut state, std::future::pending::<()>()) => panic!("the operation has not ended"),
            served = clock::timeout_at(deadline, served) => served.unwrap(),
        }
    });
}

#[test]
fn a_deletion_in_progress_is_rejected_when_the_leadership_ends() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 2).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(setup.assignment.clone());
        let (reply, mut response) = oneshot::channel();
        state.acks.await_deletion(reply);

        state.assign(setup.assignment.clone());
        assert!(response.try_recv().is_err(), "a leader keeps its requests");
        state.assign(without_leader(&setup.assignment));
        assert_eq!(response.try_recv(), Ok(Err(ErrorCode::NotLeaderOrFollower)));
    });
}
