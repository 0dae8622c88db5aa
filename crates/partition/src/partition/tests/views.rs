//! Tests of the requests that read a published view, or wait for one.

use super::*;

#[test]
fn a_request_waits_until_the_high_watermark_of_a_new_leader_covers_its_offset() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (_setup, senders) = set_up(root.path(), 2).await;
        let partition = &senders.partition;
        let published = &senders.published;
        let leading = View { unavailable: None, epoch_start: Offset(2), ..View::clone(&partition.view()) };
        published.publish(View { high_watermark: Offset(1), ..leading.clone() });
        assert_eq!(partition.await_high_watermark(Offset(1), clock::now()).await, Ok(()));
        let late = partition.await_high_watermark(Offset(2), clock::now()).await;
        assert_eq!(late, Err(ErrorCode::NotLeaderOrFollower));
        let commit = async { published.publish(View { high_watermark: Offset(2), ..leading }) };
        let waiting = partition.await_high_watermark(Offset::NONE, soon());
        assert_eq!(futures::future::join(waiting, commit).await.0, Ok(()));
    });
}

#[test]
fn the_wait_for_a_high_watermark_fails_if_the_leadership_ends() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (_setup, senders) = set_up(root.path(), 2).await;
        let following = View::clone(&senders.partition.view());
        senders.published.publish(View { unavailable: None, epoch_start: Offset(2), ..following.clone() });
        let waiting = senders.partition.await_high_watermark(Offset::NONE, soon());
        let resign = async { senders.published.publish(following) };
        assert_eq!(futures::future::join(waiting, resign).await.0, Err(ErrorCode::NotLeaderOrFollower));
    });
}

#[test]
fn a_topic_is_usable_once_its_local_partitions_lead_in_the_epoch_of_the_image() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, senders) = set_up(root.path(), 0).await;
        let topics = [senders.partition.topic_id()];
        let deadline = soon();
        let mut table = PartitionTable::default();
        table.insert(Arc::new(senders.partition));

        let (_manager, tables) = watch::channel(Arc::new(table));
        let service = PartitionService { controller: setup.state.context.controller.clone(), tables };
        let mut usable = Box::pin(service.wait_until_usable(&topics, deadline));
        assert!(usable.as_mut().now_or_never().is_none(), "the partition is open, but does not lead");
        let epoch = setup.assignment.leader_epoch;
        let view = View::clone(&senders.published.view());
        senders.published.publish(View { epoch, unavailable: None, ..view });
        usable.await;
        assert!(clock::now() < deadline);
    });
}

#[test]
fn a_reader_finds_the_high_watermark_that_the_page_cache_did_not_show() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (_setup, senders) = set_up(root.path(), 3).await;
        // The first view has the position of the log start.
        let view = View { high_watermark: Offset(2), ..View::clone(&senders.partition.view()) };
        let limit = view.committed_limit(Offset(1)).await.unwrap();
        for (offset, is_readable) in [(1, true), (2, false)] {
            let read = view.log.read_verified(Offset(offset), 1 << 20, limit).await.unwrap();
            assert_eq!(read.is_some(), is_readable, "offset {offset}");
        }
    });
}
