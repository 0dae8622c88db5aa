//! Passes the messages of one connection to partitions.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Weak},
};

use norn_core::replica::Body;
use norn_env::{clock, select, task};
use norn_node::peers::FrameSource;
use norn_protocol::types::PartitionId;
use tokio::sync::watch;
use tracing::warn;

use super::{
    LONG_BYTES, SILENCE_MAX,
    messages::{Received, decode},
};
use crate::partition::PartitionTable;

/// The maximum number of messages per connection that wait for their partitions to open.
const EARLY_MAX: usize = 64 * 1024;

/// The messages whose partitions are not open yet. Only the newest one per partition is kept, because only that one matters.
#[derive(Default)]
struct EarlyMessages(BTreeMap<PartitionId, Received>);

impl EarlyMessages {
    /// Delivers a newly arrived message with `pass`, and keeps it if `pass` returns it.
    fn arrived(&mut self, received: Received, pass: impl FnOnce(Received) -> Option<Received>) {
        // An older message must not follow this one: it belongs to an exchange that has ended.
        self.0.remove(&received.partition);
        let Some(received) = pass(received) else { return };
        if self.0.len() < EARLY_MAX {
            self.0.insert(received.partition, received);
        }
    }

    /// Delivers all waiting messages with `pass`, and keeps those that it returns.
    fn pass_all(&mut self, pass: impl Fn(Received) -> Option<Received>) {
        let waiting = std::mem::take(&mut self.0).into_values();
        self.0 = waiting.filter_map(pass).map(|received| (received.partition, received)).collect();
    }
}

/// Caches the newest partition table, to avoid locking its channel for each message. It does not keep old tables alive.
struct CurrentTable {
    tables: watch::Receiver<Arc<PartitionTable>>,
    last: Weak<PartitionTable>,
}

impl CurrentTable {
    fn get(&mut self) -> Arc<PartitionTable> {
        if let Some(table) = self.last.upgrade()
            && matches!(self.tables.has_changed(), Ok(false))
        {
            return table;
        }

        let table = self.tables.borrow_and_update().clone();
        self.last = Arc::downgrade(&table);
        table
    }
}

/// Delivers all messages until the connection ends. `pass` returns a message if its partition is not open yet, because the
/// other broker was faster. That message is delivered again once the partition is open. `arrived` is called once per message
/// before delivery, with `None` for a message of an unknown kind. Such a message is treated as lost, which affects only its own
/// partition.
pub(super) async fn pass_all(
    mut source: FrameSource,
    mut partitions: watch::Receiver<Arc<PartitionTable>>,
    arrived: impl Fn(Option<&Received>),
    pass: impl Fn(Received, &PartitionTable) -> Option<Received>,
) -> io::Result<()> {
    let mut early = EarlyMessages::default();
    let mut current = CurrentTable { tables: partitions.clone(), last: Weak::new() };
    let mut has_warned = false;
    loop {
        let frame = select! {
            frame = source.next_unless_silent(SILENCE_MAX) => frame?,
            Ok(()) = partitions.changed(), if !early.0.is_empty() => {
                let table = partitions.borrow_and_update().clone();
                early.pass_all(|received| pass(received, &table));
                continue;
            }
        };
        if frame.is_empty() {
            continue;
        }

        let received = match task::compute(frame.len() > LONG_BYTES, || decode(frame)) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                if !has_warned {
                    has_warned = true;
                    warn!(
                        "another broker sent {error}, so its replication may not advance: upgrade this node"
                    );
                }
                arrived(None);
                continue;
            }
            decoded => decoded?,
        };
        arrived(Some(&received));
        if let Body::Diverged { .. } = received.message.body
            && let Some(delay) = norn_env::fail_point!("order to truncate is late")
        {
            clock::idle_for(delay).await;
        }
        let table = current.get();
        early.arrived(received, |received| pass(received, &table));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use norn_core::replica::{Message, OpenId};
    use norn_protocol::types::{LeaderEpoch, PartitionIndex, TopicId};

    use super::*;

    fn message(partition: i32, attempt: u32) -> Received {
        let id = OpenId { leader_epoch: LeaderEpoch(1), attempt };
        let message = Message { id, body: Body::NotYet };
        let partition = PartitionId::new(TopicId::NONE, PartitionIndex(partition));
        Received { partition, message, batches: vec![], is_stall_reported: false, is_offline_reported: false }
    }

    #[test]
    fn a_message_waits_for_its_partition_until_a_newer_one_comes() {
        let mut early = EarlyMessages::default();
        for (partition, attempt) in [(1, 1), (2, 2), (1, 3)] {
            early.arrived(message(partition, attempt), Some);
        }

        let passed = RefCell::new(vec![]);
        let pass = |open: i32| {
            let passed = &passed;
            move |received: Received| {
                if received.partition.index == PartitionIndex(open) {
                    passed.borrow_mut().push(received.message.id.attempt);
                    None
                } else {
                    Some(received)
                }
            }
        };
        early.pass_all(pass(1));
        early.pass_all(pass(1));
        assert_eq!(*passed.borrow(), [3], "the older message of partition 1 is void");

        // The partition is open by now, but the message that waits for it was not passed yet.
        early.arrived(message(2, 4), pass(2));
        early.pass_all(pass(2));
        assert_eq!(*passed.borrow(), [3, 4]);
    }
}
