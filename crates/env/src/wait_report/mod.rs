//! The wait-for report: what each task waits for, and since when. `norn debug waits` prints it for a running broker, and a
//! simulation prints it when an operation does not end.
//!
//! A pending [`Wait`] registers only its waker. [`snapshot`] wakes each wait, which then describes itself. So no description is
//! formatted until somebody wants to read it.
//!
//! A task that is pending in neither a named wait nor a sleep counts as blocked, since an unannotated await is the likeliest
//! place for a hang. So each wait for new work must use [`crate::task::idle`].

mod members;
mod registry;
mod summary;
mod wait;

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

pub use members::{MemberWait, Members, Question};
pub use registry::members;
pub(crate) use registry::{Registered, Registry, note_explained};
pub use summary::{is_stuck, summarise};
pub use wait::Wait;

use crate::clock;

/// How long tasks may take to describe their waits. A suspended task, or one that blocks its thread, never does.
const DESCRIBED_WITHIN: Duration = Duration::from_millis(200);
/// The interval at which the reader polls for the descriptions.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The kind of a wait, as declared by its task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitKind {
    /// The task cannot go on with its work ([`crate::task::wait`]).
    Named,
    /// The task waits for work ([`crate::task::idle`]), or sleeps.
    Idle,
    /// The task is pending in an await without a name. See also [`crate::task::unless_named`].
    Unnamed,
}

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
    /// Whether the wait blocks the task's work, is an idle wait for new work, or is unnamed.
    pub kind: WaitKind,
    /// The time since the wait began; without a named wait, since the task last ran.
    pub age: Duration,
}

/// The waits of all tasks in this process or simulated world. A task that waits for several things has an entry for each.
pub async fn snapshot() -> Vec<TaskWait> {
    let mut questions = vec![];
    let mut of_members = vec![];
    for task in Registry::current().tasks() {
        task.ask(&mut questions);
        of_members.extend(task.ask_members().map(|response| (task, response)));
    }

    let deadline = clock::now() + DESCRIBED_WITHIN;
    // A wait drops its reference when it answers or ends.
    let is_pending = || {
        questions.iter().any(|(_, response)| Arc::strong_count(response) > 1)
            || of_members.iter().any(|(_, response)| Arc::strong_count(response) > 1)
    };
    while is_pending() && clock::now() < deadline {
        clock::sleep(POLL_INTERVAL).await;
    }

    let answered = questions.into_iter().filter_map(|(wait, response)| {
        let is_pending = Arc::strong_count(&response) > 1;
        let (waits_for, on_nodes) = response.get().cloned().unzip();
        let has_ended = !is_pending && waits_for.is_none() && wait.waits_at.is_some();
        if has_ended {
            return None;
        }
        Some(TaskWait { waits_for, on_nodes: on_nodes.unwrap_or_default(), ..wait })
    });
    answered.chain(of_members.iter().flat_map(|(task, response)| task.member_entries(response))).collect()
}

/// The names of the tasks of a simulated node. Unlike [`snapshot`], this wakes none of them.
pub fn task_names(node: &str) -> Vec<String> {
    Registry::current().tasks().iter().filter_map(|task| task.name_on(node)).collect()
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
    use crate::task::{idle, spawn, unless_named, wait};
    use crate::testing::run;

    /// The waits of the task with this name, once it has named `count` of them. Other tests of the process have tasks too.
    async fn entries_of(name: &str, count: usize) -> Vec<TaskWait> {
        for _ in 0..100 {
            clock::sleep(Duration::from_millis(5)).await;
            let waits: Vec<_> = snapshot().await.into_iter().filter(|wait| wait.task == name).collect();
            if waits.len() == count && waits.iter().all(|wait| wait.waits_for.is_some()) {
                return waits;
            }
        }
        panic!("{name} never has {count} waits");
    }

    /// The description of each of these waits, and whether it is idle.
    async fn waits_of(name: &str, count: usize) -> Vec<(Option<String>, bool)> {
        let waits = entries_of(name, count).await.into_iter();
        waits.map(|wait| (wait.waits_for, wait.kind == WaitKind::Idle)).collect()
    }

    #[test]
    fn waits_describe_themselves_each_time_and_end_with_their_task() {
        run(|| async {
            let task = spawn("with two waits", async {
                // Such a set polls only those of its futures whose own wakers were called.
                let mut set = FuturesUnordered::new();
                set.push(wait(|| "a sync".into(), pending::<()>()));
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

    #[test]
    fn members_are_reported_like_tasks_until_their_task_ends() {
        run(|| async {
            let task = spawn("with members", async {
                let mut members = members();
                let since = clock::now();
                loop {
                    let question = members.requested().await;
                    question.respond(vec![
                        MemberWait::named("busy member".into(), "an ack".into(), since).on_nodes(vec![3]),
                        MemberWait::idle("idle member".into(), "work".into(), since),
                    ]);
                }
            });
            assert_eq!(waits_of("idle member", 1).await, [(Some("work".to_owned()), true)]);
            let busy = entries_of("busy member", 1).await.remove(0);
            assert_eq!((busy.kind, busy.on_nodes), (WaitKind::Named, vec![3]));
            assert!(busy.age > Duration::ZERO);
            drop(task);
            waits_of("busy member", 0).await;
        });
    }

    #[test]
    fn waits_keep_their_age_when_their_futures_move_to_another_task() {
        const AGE: Duration = Duration::from_millis(100);
        run(|| async {
            let first = spawn("passes its waits on", async {
                let mut alone = Box::pin(wait(|| "a write".into(), pending::<()>()));
                // The waker of a future in a set stays the same when the set moves.
                let mut set = FuturesUnordered::new();
                set.push(wait(|| "a call".into(), pending::<()>()));
                crate::select! { () = &mut alone => {}, _ = set.next() => {}, () = clock::idle_for(AGE) => {} }
                (alone, set)
            });
            let (alone, mut set) = first.await.unwrap();
            let _second = spawn("takes waits over", async move {
                futures::future::join(alone, set.next()).await;
            });
            let waits = entries_of("takes waits over", 2).await;
            assert!(waits.iter().all(|wait| wait.age >= AGE), "{waits:?}");
        });
    }

    /// Waits until the task with this name has waits of exactly these kinds.
    async fn until_kinds(name: &str, kinds: &[WaitKind]) {
        for _ in 0..1_000 {
            clock::sleep(Duration::from_millis(5)).await;
            let of_task = snapshot().await.into_iter().filter(|wait| wait.task == name);
            if of_task.map(|wait| wait.kind).eq(kinds.iter().copied()) {
                return;
            }
        }
        panic!("{name} never has the waits {kinds:?}");
    }

    #[test]
    fn a_sleep_is_idle_and_an_await_after_it_is_unnamed() {
        run(|| async {
            let (wake, woken) = tokio::sync::oneshot::channel::<()>();
            let _task = spawn("sleeps and then hangs", async {
                crate::select! { _ = woken => {}, () = clock::sleep(Duration::from_secs(3_600)) => {} }
                pending::<()>().await;
            });
            until_kinds("sleeps and then hangs", &[WaitKind::Idle]).await;
            drop(wake);
            until_kinds("sleeps and then hangs", &[WaitKind::Unnamed]).await;
        });
    }

    #[test]
    fn an_idle_wait_hides_no_unnamed_await_beside_it() {
        run(|| async {
            let (wake, woken) = tokio::sync::oneshot::channel::<()>();
            let _task = spawn("hangs beside an idle wait", async {
                let work = async {
                    let _ = wait(|| "a reply".into(), woken).await;
                    pending::<()>().await;
                };
                futures::join!(
                    idle(|| "more work".into(), pending::<()>()),
                    unless_named(|| "work".into(), work)
                );
            });
            until_kinds("hangs beside an idle wait", &[WaitKind::Idle, WaitKind::Named]).await;
            drop(wake);
            until_kinds("hangs beside an idle wait", &[WaitKind::Idle, WaitKind::Unnamed]).await;
        });
    }
}
