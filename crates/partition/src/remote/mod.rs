//! Reads the records that only the object store has: those from a partition's log start up to its local log start offset.
//!
//! # Eviction
//!
//! A slow consumer can take so long between requests that its chunk is evicted before it returns. With plain
//! LRU, many slow consumers would evict each other's chunks forever, and none would advance. Protecting every
//! chunk for a long time would instead let consumers that ask once and leave block the cache.
//!
//! So a new chunk is protected for only 100 ms, in which a waiting request takes it. If the chunk is evicted
//! unread and requested again, its reader is slow but present. The second load reserves the chunk for up to
//! 10 s. Reservations take at most half of the cache, and further slow readers queue while fast readers pass
//! them.
//!
//! Invariant: no entry depends on another, so any entry can be evicted alone. An evicted chunk still counts
//! as memory until the last response that contains it is sent. While a load waits for memory, the broker
//! disconnects consumers that read such a response too slowly.
//!
//! # Aborted transactions
//!
//! Each chunk carries its own list of aborted transactions. A `read_committed` response ends with the first
//! chunk that has one, so only a record's own chunk says whether the record is aborted. Merging the lists of
//! several chunks could hide committed records, because objects can disagree:
//!
//! - A replica whose log began within a transaction lists that transaction with a later first offset.
//! - A restore or an unclean election can lose an abort marker.
//! - An unclean election can lose a commit marker, and the new leader may then abort that transaction.
//!
//! # Modules
//!
//! | module | task |
//! | --- | --- |
//! | `log` | finds the chunk with an offset, through catalog and footer, and reads ahead |
//! | `search` | finds offsets by timestamp and by leader epoch |
//! | `catalog` | the object with an offset, or its replacement |
//! | `cache` | the task that starts loads, within the memory and the byte rate |
//! | `state` | queues loads, and applies their results |
//! | `queue` | lets other loads overtake those of slow readers |
//! | `table` | the loaded and loading entries, and their eviction order |
//! | `waiters` | the readers of an entry that is loading |
//! | `unread` | the chunks that were evicted before they were read |
//! | `load` | one job for the store |
//! | `manifests` | reads a catalog, and looks for replacements |
//! | `piece` | verifies footers and chunks |
//! | `memory` | counts bytes until their last reader drops them |

mod cache;
mod catalog;
mod error;
mod load;
mod log;
mod manifests;
mod memory;
mod piece;
mod queue;
mod search;
mod state;
mod table;
mod unread;
mod waiters;

pub use self::cache::RemoteCache;
pub use self::log::{OnMiss, RemoteLog, WAITING_MAX, is_remote};
pub use self::memory::Shortage;
pub use self::piece::Records;
pub use self::waiters::OpenRequest;
