//! The versions that `kafka-protocol` lacks.

use kafka_protocol::messages::{
    ApiKey, GroupId, OffsetFetchRequest, offset_fetch_request::OffsetFetchRequestTopic,
};
use norn_protocol::{batch::message_set::Format, client::topic_name};

use super::{MISSING, Run};
use crate::support::{
    batch,
    old_client::{OldFetch, messages},
    str_bytes,
};

const TOPIC: &str = "old";

pub async fn all(run: &mut Run) {
    let client = &mut run.client;
    client.create_topic(TOPIC, 1, &[]).await;
    for (version, format) in [(0, Format::V0), (1, Format::V0), (2, Format::V1)] {
        let set = messages(&batch(&["a", "b"]), format);
        assert_eq!(client.old_produce(version, TOPIC, &set).await, (0, 2 * i64::from(version)));
        assert_eq!(client.old_produce(version, MISSING, &set).await, (3, -1));
        assert_eq!(client.old_produce(version, TOPIC, &[]).await, (87, -1));
        assert_eq!(client.old_produce(version, TOPIC, &[1; 80]).await, (87, -1));
        run.answered.insert((ApiKey::Produce as i16, version));
    }
    for version in 0..=3 {
        let fetched = client.old_fetch(OldFetch::new(version, TOPIC, &[3, 0])).await;
        assert_eq!(fetched[0].messages, [(3, "b".into()), (4, "a".into()), (5, "b".into())]);
        assert_eq!(fetched[1].error, 3);
        assert_eq!(client.old_fetch(OldFetch::new(version, TOPIC, &[7])).await[0].error, 1);
        run.answered.insert((ApiKey::Fetch as i16, version));
    }
    for (timestamp, offsets) in [(-2, vec![0]), (-1, vec![6]), (1, vec![0]), (1 << 60, vec![])] {
        assert_eq!(client.old_list_offsets(TOPIC, timestamp).await, (0, offsets));
    }
    assert_eq!(client.old_list_offsets(MISSING, -1).await, (3, vec![]));
    run.answered.insert((ApiKey::ListOffsets as i16, 0));
    assert_eq!(
        (client.old_commit("committed", TOPIC, 4).await, client.old_commit("committed", MISSING, 4).await),
        (0, 3)
    );

    let topic =
        OffsetFetchRequestTopic::default().with_name(topic_name(TOPIC)).with_partition_indexes(vec![0]);
    let committed = OffsetFetchRequest::default().with_group_id(GroupId(str_bytes("committed")));
    let committed = client.ask(1, &committed.with_topics(Some(vec![topic]))).await;
    assert_eq!(committed.topics[0].partitions[0].committed_offset, 4);
    run.answered.insert((ApiKey::OffsetCommit as i16, 1));
}
