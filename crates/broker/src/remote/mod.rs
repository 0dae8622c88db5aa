//! Reads the records that only the object store has: those from a partition's log start up to its local start.
//!
//! | module | task |
//! | --- | --- |
//! | `log` | finds the chunk with an offset, through catalog and footer, and reads ahead |
//! | `search` | finds offsets by timestamp and by leader epoch |
//! | `catalog` | the object with an offset, or its replacement |
//! | `cache` | the task that starts loads, within the memory and the byte rate |
//! | `state` | queues loads, and applies their results |
//! | `queue` | lets other loads pass those of slow readers |
//! | `table` | what is loaded or on its way, and what is evicted first |
//! | `waiters` | the readers of an entry that is loading |
//! | `unread` | the chunks that were evicted before their readers came |
//! | `load` | one job for the store |
//! | `manifests` | reads a catalog, and looks for replacements |
//! | `piece` | the checks of footers and chunks |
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

pub(crate) use self::{
    cache::RemoteCache,
    log::{is_remote, OnMiss, RemoteLog, WAITING_MAX},
    memory::Shortage,
    piece::Records,
    waiters::OpenRequest,
};
