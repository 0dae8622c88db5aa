//! Compaction: the tasks that clean the logs of compacted topics.
//!
//! Each data directory has two cleaner tasks, because a long pass over another topic must not let `__consumer_offsets` grow,
//! which a new coordinator has to read. `actor` schedules passes, `job` connects one to its partition, and `pass` reads and
//! writes the segments.

mod actor;
mod job;
mod node;
mod pass;
mod settings;

use std::sync::Arc;

use norn_env::task::{self, Handle};

use crate::partition::CleanerInbox;
use actor::Cleaner;
pub use node::CleanerSetup;
use node::Node;

/// Starts a cleaner for each inbox. Each data directory has one inbox for ordinary topics and one for internal topics.
pub fn start(setup: CleanerSetup, inboxes: Vec<[CleanerInbox; 2]>) -> Vec<Handle<()>> {
    let node = Arc::new(Node::new(setup, inboxes.len()));
    let mut tasks = vec![];
    for (dir, [ordinary, internal]) in inboxes.into_iter().enumerate() {
        for (is_internal, inbox) in [(false, ordinary), (true, internal)] {
            tasks.push(task::spawn("cleaner", Cleaner::new((dir, is_internal), node.clone(), inbox).run()));
        }
    }
    tasks
}
