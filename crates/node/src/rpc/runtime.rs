//! The runtime that `hyper` needs, tasks and timers, implemented on `norn_env`.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use hyper::rt::{Executor, Sleep, Timer};
use norn_env::{
    clock::{self, Duration, Instant},
    sync::Mutex,
    task::{self, Handle},
};

/// The maximum number of finished tasks that are kept before they are removed.
const FINISHED_MAX: usize = 16;

/// Runs the tasks of one connection. They end when the last clone is dropped.
#[derive(Clone)]
pub(super) struct ConnectionTasks {
    name: Arc<str>,
    /// Whether this is the calling side. Its tasks only transport calls, and the callers themselves appear in the wait-for
    /// report.
    is_caller: bool,
    // Locked only to add a task, never across an await.
    running: Arc<Mutex<Vec<Handle<()>>>>,
}

impl ConnectionTasks {
    pub fn new(name: String) -> Self {
        ConnectionTasks { name: name.into(), is_caller: false, running: Arc::default() }
    }

    pub fn for_caller(name: String) -> Self {
        ConnectionTasks { is_caller: true, ..Self::new(name) }
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ConnectionTasks {
    fn execute(&self, future: F) {
        let mut running = self.running.lock();
        if running.len() >= FINISHED_MAX {
            running.retain(|task| !task.is_finished());
        }
        running.push(if self.is_caller {
            task::spawn(self.name.to_string(), task::idle(|| "frames of calls".into(), future))
        } else {
            task::spawn(self.name.to_string(), future)
        });
        norn_env::stall::inspect(|| super::invariants::check_tasks(&running, FINISHED_MAX));
    }
}

/// The node's clock, for keepalives.
#[derive(Clone, Copy)]
pub(super) struct Clock;

/// A sleep that hyper may poll again after its end.
struct SleepUntil(Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>);

impl Future for SleepUntil {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(sleep) = &mut self.0 {
            ready!(sleep.as_mut().poll(cx));
            self.0 = None;
        }
        Poll::Ready(())
    }
}

impl Sleep for SleepUntil {}

impl Timer for Clock {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(clock::now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(SleepUntil(Some(Box::pin(clock::idle_until(deadline)))))
    }

    fn now(&self) -> Instant {
        clock::now()
    }
}
