//! The records that feature level 8 adds to the golden logs.

use norn_protocol::types::{Offset, PartitionId};

use super::*;

/// For the state that the records of level 7 leave, in which only the object store has topic 3.
pub(super) fn safeguards() -> Batch {
    let unflushed =
        |n, index, offsets| Record::unflushed(PartitionId::new(id(n), PartitionIndex(index)), offsets);
    let records = vec![
        Record::FeatureLevel { level: 8 },
        unflushed(3, 0, Offset(10)..Offset(20)),
        unflushed(3, 1, Offset(30)..Offset::NONE),
        // A purge removes the ranges of its topic.
        Record::DeletedTier { topic: id(5), is_purged: false },
        unflushed(5, 0, Offset(40)..Offset(50)),
        Record::DeletedTier { topic: id(5), is_purged: true },
        config(ConfigResource::ClusterDefault, "remote.log.startup.wait.ms", Some("60")),
    ];
    Batch { records }
}
