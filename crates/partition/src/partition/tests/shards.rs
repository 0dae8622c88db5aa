//! Tests that the partitions of a shard do not delay each other, and lose nothing by an offloaded operation.

use std::task::{Context, Waker};

use futures::{StreamExt, stream::FuturesUnordered};
use norn_core::replica::Event;

use super::*;
use crate::partition::{
    actor::Next,
    mailbox::message::QUEUE_LEN,
    operations::kind::Operation,
    shard::{Shard, offload},
};

#[test]
fn a_partition_with_a_full_queue_lets_another_of_its_shard_respond_first() {
    norn_env::testing::run(|| async {
        let roots = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (busy_setup, busy) = set_up(roots[0].path(), 0).await;
        let (quiet_setup, quiet) = set_up(roots[1].path(), 0).await;
        let ask = |senders: &Senders, name: &'static str| {
            let (reply, response) = oneshot::channel();
            senders.queue.try_send(Message::DescribeProducers { after: None, reply }).unwrap();
            response.map(move |states| (name, states.is_ok()))
        };
        for _ in 1..QUEUE_LEN {
            drop(ask(&busy, "busy"));
        }

        // After its first poll, the set returns the responses in the order in which they are sent.
        let mut responses: FuturesUnordered<_> =
            [ask(&busy, "busy"), ask(&quiet, "quiet")].into_iter().collect();
        assert_eq!(task::unbudgeted(|| responses.next().now_or_never()), None);

        let (starts, started) = mpsc::channel(2);
        for setup in [busy_setup, quiet_setup] {
            assert!(starts.try_send(Box::new(setup)).is_ok());
        }
        let shard = Shard::new(started, mpsc::channel(2).0, busy.retention.subscribe());
        let _shard = task::spawn("shard", shard.run());
        let order = clock::timeout_at(soon(), responses.collect::<Vec<_>>()).await.unwrap();
        assert_eq!(order, [("quiet", true), ("busy", true)]);
    });
}

#[test]
fn a_partition_appends_while_another_of_its_shard_is_offloaded() {
    norn_env::testing::run(|| async {
        let roots = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (other, mut shards) = start(roots[0].path(), 0).await;
        let (setup, offloaded) = set_up(roots[1].path(), 0).await;

        // The offloaded stop lasts until one of these permits is free.
        let next_permit = || task::unbudgeted(|| setup.dir.logs.permit_close().now_or_never());
        let permits: Vec<_> = std::iter::from_fn(next_permit).collect();
        shards.start(Box::new(setup));
        offloaded.control.stop(StopReason::Shutdown);
        clock::timeout_at(soon(), offloaded.queue.closed()).await.unwrap();

        let (request, response) = produce(batch(), Origin::Client, soon());
        other.queue.try_send(Message::Produce(Box::new(request))).unwrap();
        let produced = clock::timeout_at(soon(), response).await.unwrap().unwrap();
        assert_eq!(produced.unwrap().base_offset, Offset(0));
        assert!(shards.next_exit().now_or_never().is_none(), "the loan has ended early");

        drop(permits);
        let (_, exit) = clock::timeout_at(soon(), shards.next_exit()).await.unwrap().unwrap();
        assert!(matches!(exit, PartitionExit::Closed(Ok(()))), "{exit:?}");
        other.close(shards).await;
    });
}

#[test]
fn a_partition_without_expired_segments_is_not_offloaded_for_retention() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, senders) = set_up(root.path(), 0).await;
        let mut actor = Actor::new(setup);
        senders.retention.send_replace(Duration::MAX);

        let next = actor.advance(&mut Context::from_waker(Waker::noop()), clock::now());
        assert!(matches!(next, Next::Wait(_)));
    });
}

#[test]
fn a_partition_responds_while_its_retention_waits_for_a_permit() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, senders) = set_up(root.path(), 5).await;
        let next_permit = || task::unbudgeted(|| setup.dir.permit_retention().now_or_never());
        let permits: Vec<_> = std::iter::from_fn(next_permit).collect();
        let mut shards = Shards::spawn(1, &senders.retention);
        shards.start(Box::new(setup));
        let log_start = || {
            let (reply, start) = oneshot::channel();
            senders.queue.try_send(Message::DeleteRecords { before: Offset(0), reply }).unwrap();
            async move { clock::timeout_at(soon(), start).await.unwrap().unwrap().unwrap() }
        };
        assert_eq!(log_start().await, Offset(0));

        senders.retention.send_replace(Duration::MAX);
        assert_eq!(log_start().await, Offset(0));

        // The shard may handle the first message before it notices the permit.
        drop(permits);
        log_start().await;
        assert!(log_start().await > Offset(0));
        senders.close(shards).await;
    });
}

#[test]
fn a_deadline_that_has_passed_is_handled_between_two_offloaded_operations() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, senders) = set_up(root.path(), 0).await;
        let mut actor = Box::new(Actor::new(setup));
        let (request, mut response) = produce(batch(), Origin::Client, clock::now());
        let mut write = Write::new(&actor.state.context.config, 0, 1);
        assign_offsets(&mut actor.state, request, &mut write);
        actor.state.step(Event::WriteStarted);

        // Without a mirror this operation ends at once, so its task handles no deadline.
        let first = Operation::SourceStart { start: Offset(0), reply: oneshot::channel().0 };
        let second = Message::SourceStart { start: Offset(0), reply: oneshot::channel().0 };
        senders.queue.try_send(second).unwrap();
        let mut actor = offload::run(actor, first).await.unwrap();
        assert!(response.try_recv().is_err(), "the request still waits");

        actor.advance(&mut Context::from_waker(Waker::noop()), clock::now());
        assert_eq!(response.try_recv().unwrap().unwrap_err().code(), ErrorCode::RequestTimedOut);
    });
}
