//! The future around each task. It keeps the task in the wait-for report, and shows each poll to the watchdog in production, and to
//! the trace in simulation.

use std::borrow::Cow;
use std::panic::Location;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::wait_report::Registered;

pub(crate) struct Supervised<F> {
    task: F,
    registered: Registered,
    #[cfg(madsim)]
    traced: crate::sim::tasks::TracedTask,
}

impl<F> Supervised<F> {
    pub(crate) fn new(at: &'static Location<'static>, name: Cow<'static, str>, task: F) -> Self {
        #[cfg(madsim)]
        {
            let traced = crate::sim::tasks::TracedTask::new();
            Self { task, registered: Registered::new(traced.node_name(), name, at), traced }
        }
        #[cfg(not(madsim))]
        Self { task, registered: Registered::new(String::new(), name, at) }
    }
}

impl<F: Future + Unpin> Future for Supervised<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let poll = || Pin::new(&mut this.task).poll(cx);
        #[cfg(madsim)]
        return this.registered.poll(this.traced.fold_poll(), poll);
        #[cfg(not(madsim))]
        crate::watchdog::during(true, || this.registered.poll(crate::clock::now(), poll))
    }
}
