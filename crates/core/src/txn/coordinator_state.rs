//! The state that a transaction coordinator reports to a partition that may have lost a marker.

use norn_protocol::types::ProducerEpoch;

use super::state::{State, TopicPartition, Transaction};

/// The coordinators' state for one producer id and one partition. The default value means that no coordinator knows the producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxnCoordinatorState {
    /// The coordinator will still send a marker to the partition.
    pub is_open: bool,
    /// The epoch of the batches of that transaction. `None` if it is being aborted.
    pub epoch: Option<ProducerEpoch>,
    /// No other transaction has had that epoch (version 2 of the protocol).
    pub has_own_epoch: bool,
    /// No batch of a later epoch has been aborted in the partition. `None` if that is unknown.
    pub aborted_until: Option<ProducerEpoch>,
    /// No transaction of a later epoch has begun. `None` if that is unknown.
    pub begun_until: Option<ProducerEpoch>,
}

impl TxnCoordinatorState {
    pub(super) fn new(txn: &Transaction, partition: &TopicPartition) -> TxnCoordinatorState {
        let is_open = txn.state.is_open() && txn.partitions.contains(partition);
        let is_raised = txn.state.is_prepared() && txn.is_version_2;
        let epoch = ProducerEpoch(txn.producer.epoch.0.saturating_sub(is_raised.into()));
        let may_commit = is_open && txn.state != State::PrepareAbort;
        let last_begun =
            if txn.state == State::Empty { ProducerEpoch(epoch.0.saturating_sub(1)) } else { epoch };
        TxnCoordinatorState {
            is_open,
            epoch: may_commit.then_some(epoch),
            has_own_epoch: txn.is_version_2,
            aborted_until: Some(txn.aborts.last_in(partition)),
            begun_until: Some(last_begun),
        }
    }
}
