//! Reads the records that only the object store has: those from a partition's log start up to its local start.
//!
//! | module | task |
//! | --- | --- |
//! | `log` | finds the chunk with an offset, through manifest and footer, and reads ahead |
//! | `search` | finds offsets by timestamp and by leader epoch |
//! | `cache` | the task that starts loads, within the memory and the byte rate |
//! | `table` | what is loaded or on its way, and what is evicted first |
//! | `unread` | the chunks that were evicted before their readers came |
//! | `load` | one request to the store, and the checks of its answer |
//! | `memory` | counts bytes until their last reader drops them |

mod cache;
mod load;
mod log;
mod memory;
mod search;
mod table;
mod unread;

pub(crate) use self::{
    cache::RemoteCache,
    load::Records,
    log::{is_remote, OnMiss, RemoteLog, WAITING_MAX},
    memory::Shortage,
};
