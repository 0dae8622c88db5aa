//! Connections: an acceptor for each listener, and a task for each connection, which reads requests and sends the responses
//! in the same order. Nothing here knows topics or groups: [`api::dispatch`](crate::api::dispatch) calls the handlers.
//!
//! # Where a request can wait
//!
//! A connection reads its next request only after the current handler has returned, and starts it in its [`order`].
//! docs/internals/request-paths.md lists the common waits. The others follow, each with its limit and with
//! the result at that limit.
//!
//! These waits are in a handler, so they block the reading of later requests:
//!
//! - Any request, for earlier responses, once `queued.max.requests` or 1 MiB of requests are pending.
//! - Any request, once before an ACL denies it, for current metadata: 1 s, then the known ACLs decide.
//! - DescribeConfigs, DescribeClientQuotas, DescribeTopicPartitions and ListConfigResources, for current
//!   metadata: 1 s, then the known state.
//! - Produce, for validating compressed or old-format records: its deadline plus 250 ms, then
//!   REQUEST_TIMED_OUT.
//! - DeleteRecords, for a new leader's high watermark: 2 s, then NOT_LEADER_OR_FOLLOWER.
//! - Metadata and FindCoordinator, for pings and then new leaders: 50 ms plus 0.5 s, then the known state.
//! - CreateTopics and CreatePartitions, for the new partitions to open: 5 s, then success.
//! - A preferred election, for the leaders to drain: 6 s, then PREFERRED_LEADER_NOT_AVAILABLE.
//! - Tiering a topic, for all brokers to read the store's marker: its timeout or 25 s, then INVALID_CONFIG or
//!   REQUEST_TIMED_OUT.
//! - Placing tiered replicas, for brokers that have not found the store: 4 s, then those brokers get none.
//! - InitProducerId, for a block of producer ids: 5 s, then COORDINATOR_LOAD_IN_PROGRESS.
//! - Offset commits and transaction requests, for a coordinator that is starting: 2 s, then
//!   COORDINATOR_LOAD_IN_PROGRESS.
//! - TxnOffsetCommit, for the transaction's coordinator: 5 s, then COORDINATOR_NOT_AVAILABLE.
//! - Share groups, for the controller to create `__share_group_state`: 5 s, then COORDINATOR_NOT_AVAILABLE.
//!
//! These waits are in a response's future, so they block later responses, and later requests unless those are pipelined:
//!
//! - Transaction requests, for the same id's previous write or markers: 1 s, then CONCURRENT_TRANSACTIONS.
//! - WriteTxnMarkers, for its markers to commit: 25 s, then REQUEST_TIMED_OUT.
//! - Joining a consumer group, for the target assignment: 500 ms, then the assignment so far.
//! - Fetch, for tiered records if it has no others: `max_wait_ms` but at least `remote.fetch.max.wait.ms`, then
//!   an empty response.
//! - Fetch 0 to 3, for conversion memory: 5 s for a message above 2 MiB, or 1 s for one above 64 KiB while
//!   memory is short, then a response without it.
//! - ShareFetch and ShareAcknowledge, for storing acknowledgements: 12 s, then REQUEST_TIMED_OUT.
//! - ShareFetch, for records, the stored state and a slow disk: `max_wait_ms`, 3 s more and 10 s more, then
//!   the records found.
//! - DescribeShareGroupOffsets, for the share coordinators: 10 s per group, then an error for those
//!   partitions.
//! - ListTransactions, for the patterns of other requests: 25 s, then COORDINATOR_NOT_AVAILABLE.
//! - A response above 256 KiB, for its turn and its memory: 10 s. Then a describe response has POLICY_VIOLATION for the
//!   remaining entries, a list of groups, offsets or transactions has COORDINATOR_LOAD_IN_PROGRESS, and any other response closes
//!   the connection. If the handler makes the response, as for Metadata, this also blocks reading.
//! - DescribeLogDirs, for a volume's size: 5 s, then no size.
//! - ListOffsets, for a timestamp search (25 s, REQUEST_TIMED_OUT), for the object store (5 s,
//!   KAFKA_STORAGE_ERROR), or for the record with the largest timestamp to commit (1 s,
//!   OFFSET_NOT_AVAILABLE).
//! - OffsetForLeaderEpoch, for the object store: 500 ms, then KAFKA_STORAGE_ERROR.

mod acceptor;
mod admission;
mod connection;
mod credential;
mod login;
mod order;
mod probe;
mod replies;
mod requests;
mod response;
mod write_buffer;
mod writer;

pub(crate) use acceptor::{Acceptor, listen, run_all};
pub(crate) use admission::REQUEST_TIMEOUT as MEMORY_TIMEOUT;
pub(crate) use replies::{Reply, Response};
