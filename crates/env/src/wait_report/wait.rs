//! The future that names what a task waits for.

use std::future::Future;
use std::panic::Location;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::registry::{explained, note_explained, Answer, WaitEntry};
use super::WaitKind;

pin_project_lite::pin_project! {
    /// A future that is in the wait-for report while it is pending. See [`crate::task::wait`].
    #[must_use = "a future does nothing until it is awaited"]
    pub struct Wait<D, F, N = fn() -> Vec<i32>> {
        #[pin]
        future: F,
        describe: D,
        nodes: N,
        at: &'static Location<'static>,
        kind: WaitKind,
        entry: Option<WaitEntry>,
    }
}

impl<D, F> Wait<D, F> {
    #[track_caller]
    pub(crate) fn new(describe: D, kind: WaitKind, future: F) -> Self {
        Self { future, describe, nodes: Vec::new, at: Location::caller(), kind, entry: None }
    }

    /// Says which other nodes have to act for this wait to end, by their ids. A report of several nodes follows such waits from one to
    /// the next.
    pub fn on_nodes<N: Fn() -> Vec<i32>>(self, nodes: N) -> Wait<D, F, N> {
        let Self { future, describe, at, kind, entry, .. } = self;
        Wait { future, describe, nodes, at, kind, entry }
    }
}

impl<D: Fn() -> String, F: Future, N: Fn() -> Vec<i32>> Future for Wait<D, F, N> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let mut questions = this.entry.as_ref().map_or(vec![], |entry| entry.take_questions(cx.waker()));
        let answer = |question: Answer| {
            let _ = question.get_or_init(|| ((this.describe)(), (this.nodes)()));
        };
        // The answer comes first: a future whose wakeup was lost ends in this poll, and the report must show it.
        if *this.kind != WaitKind::Unnamed {
            questions.drain(..).for_each(answer);
        }

        let future = this.future;
        let (polled, is_explained) = explained(|| future.poll(cx));
        let is_replaced = is_explained && *this.kind == WaitKind::Unnamed;
        if !is_replaced {
            questions.into_iter().for_each(answer);
        }
        if polled.is_ready() || is_replaced {
            *this.entry = None;
        } else {
            note_explained();
            if this.entry.is_none() {
                *this.entry = WaitEntry::new(this.at, *this.kind, cx.waker());
            }
        }
        polled
    }
}
