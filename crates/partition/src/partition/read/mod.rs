//! The read path. Readers use an immutable snapshot of a partition, and send it no message.
//!
//! | module | job |
//! | --- | --- |
//! | `view` | the snapshot, and reads from it |
//! | `current_view`, `publisher` | build the next snapshot, and publish it |
//! | `ready_set` | tells a long poll which of its partitions have changed |
//! | `follower_reads` | decides whether a follower may serve consumers |
//! | `errors` | logs each read error once |
//! | `offset_query` | asks the leaders on any broker for their readable offsets |

pub(super) mod current_view;
pub(super) mod errors;
pub(super) mod follower_reads;
pub(super) mod offset_query;
pub(super) mod publisher;
pub(super) mod ready_set;
pub(super) mod view;
