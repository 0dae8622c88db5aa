//! The future that names what a task waits for.

use std::future::Future;
use std::panic::Location;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::registry::WaitEntry;

pin_project_lite::pin_project! {
    /// A future that is in the wait-for report while it is pending. See [`crate::task::wait`].
    #[must_use = "a future does nothing until it is awaited"]
    pub struct Wait<D, F, N = fn() -> Vec<i32>> {
        #[pin]
        future: F,
        describe: D,
        nodes: N,
        at: &'static Location<'static>,
        is_idle: bool,
        entry: Option<WaitEntry>,
    }
}

impl<D, F> Wait<D, F> {
    #[track_caller]
    pub(crate) fn new(describe: D, is_idle: bool, future: F) -> Self {
        Self { future, describe, nodes: Vec::new, at: Location::caller(), is_idle, entry: None }
    }

    /// Says which other nodes have to act for this wait to end, by their ids. A report of several nodes follows such waits from one to
    /// the next.
    pub fn on_nodes<N: Fn() -> Vec<i32>>(self, nodes: N) -> Wait<D, F, N> {
        let Self { future, describe, at, is_idle, entry, .. } = self;
        Wait { future, describe, nodes, at, is_idle, entry }
    }
}

impl<D: Fn() -> String, F: Future, N: Fn() -> Vec<i32>> Future for Wait<D, F, N> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        // The answer comes first: a future whose wakeup was lost ends in this poll, and the report must show it.
        if let Some(entry) = this.entry {
            for answer in entry.take_questions(cx.waker()) {
                answer.get_or_init(|| ((this.describe)(), (this.nodes)()));
            }
        }
        let polled = this.future.poll(cx);
        if polled.is_ready() {
            *this.entry = None;
        } else if this.entry.is_none() {
            *this.entry = WaitEntry::new(this.at, *this.is_idle, cx.waker());
        }
        polled
    }
}
