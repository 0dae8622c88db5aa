//! The wait-for report: what each task waits for, and since when. `norn debug waits` prints it for a running broker, and a
//! simulation prints it when an operation does not end.
//!
//! A pending [`Wait`] registers only its waker. [`snapshot`] wakes each wait, which then describes itself. So no description is
//! formatted until somebody wants to read it.

mod registry;
mod summary;
mod wait;

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use registry::{Registered, Registry};
pub use summary::summarise;
pub use wait::Wait;

use crate::clock;

/// How long tasks may take to describe their waits. A suspended task, or one that blocks its thread, never does.
const DESCRIBED_WITHIN: Duration = Duration::from_millis(200);
/// The pause between two looks at the descriptions.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A running task, with one of the things that it waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskWait {
    /// The name of the simulated node; empty in production.
    pub node: String,
    /// The task's name.
    pub task: String,
    /// The place in the source where the task was spawned.
    pub spawned_at: &'static Location<'static>,
    /// The place of the wait; `None` if the task has named no wait.
    pub waits_at: Option<&'static Location<'static>>,
    /// The description of the wait; `None` if the task has named no wait, or did not run to describe it.
    pub waits_for: Option<String>,
    /// The ids of the nodes that have to act for the wait to end ([`Wait::on_nodes`]).
    pub on_nodes: Vec<i32>,
    /// Whether the task only waits for work ([`crate::task::idle`]), or has named no wait.
    pub is_idle: bool,
    /// The time since the wait began; without a named wait, since the task last ran.
    pub age: Duration,
}

/// The waits of all tasks in this process or simulated world. A task that waits for several things has an entry for each.
pub async fn snapshot() -> Vec<TaskWait> {
    let mut questions = vec![];
    for task in Registry::current().tasks() {
        task.ask(&mut questions);
    }
    let deadline = clock::now() + DESCRIBED_WITHIN;
    // A wait drops its reference when it answers or ends.
    while questions.iter().any(|(_, answer)| Arc::strong_count(answer) > 1) && clock::now() < deadline {
        clock::sleep(POLL_INTERVAL).await;
    }
    let answered = questions.into_iter().filter_map(|(wait, answer)| {
        let is_pending = Arc::strong_count(&answer) > 1;
        let (waits_for, on_nodes) = answer.get().cloned().unzip();
        (is_pending || waits_for.is_some() || wait.waits_at.is_none()).then_some(TaskWait {
            waits_for,
            on_nodes: on_nodes.unwrap_or_default(),
            ..wait
        })
    });
    answered.collect()
}

/// The number of tasks in this process or simulated world.
pub fn task_count() -> usize {
    Registry::current().len()
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::stream::{FuturesUnordered, StreamExt};

    use super::*;
    use crate::task::{idle, spawn, wait};
    use crate::testing::run;

    /// The waits of the task with this name, once it has named so many. Other tests of the process have tasks too.
    async fn waits_of(name: &str, count: usize) -> Vec<(Option<String>, bool)> {
        for _ in 0..100 {
            clock::sleep(Duration::from_millis(5)).await;
            let all = snapshot().await.into_iter().filter(|wait| wait.task == name);
            let waits: Vec<_> = all.map(|wait| (wait.waits_for, wait.is_idle)).collect();
            if waits.len() == count && waits.iter().all(|(what, _)| what.is_some()) {
                return waits;
            }
        }
        panic!("{name} never has {count} waits");
    }

    #[test]
    fn waits_describe_themselves_each_time_and_end_with_their_task() {
        run(|| async {
            let task = spawn("with two waits", async {
                // Such a set polls only those of its futures whose own wakers were called.
                let mut set = FuturesUnordered::from_iter([wait(|| "a sync".into(), pending::<()>())]);
                crate::select! { _ = set.next() => {}, () = idle(|| "work".into(), pending()) => {} }
            });
            let expected = [(Some("a sync".to_owned()), false), (Some("work".to_owned()), true)];
            assert_eq!(waits_of("with two waits", 2).await, expected);
            assert_eq!(waits_of("with two waits", 2).await, expected);
            drop(task);
            waits_of("with two waits", 0).await;
        });
    }

    #[test]
    fn a_wait_that_has_ended_leaves_the_report() {
        run(|| async {
            let _task = spawn("with waits in turn", async {
                let mut first = std::pin::pin!(wait(|| "the first".into(), tokio::task::yield_now()));
                (&mut first).await;
                wait(|| "the second".into(), pending::<()>()).await;
            });
            while waits_of("with waits in turn", 1).await[0].0.as_deref() == Some("the first") {}
        });
    }
}
