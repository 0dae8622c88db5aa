//! The future that names what a task waits for.

use std::panic::Location;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::WaitKind;
use super::registry::{DescriptionSlot, WaitEntry, explained, note_explained};

pin_project_lite::pin_project! {
    /// A future that is in the wait-for report while it is pending. See [`crate::task::wait`].
    #[must_use = "a future does nothing until it is awaited"]
    pub struct Wait<D, F, N = fn() -> Vec<i32>> {
        #[pin]
        future: F,
        describe: D,
        nodes: N,
        listing: Listing,
    }
}

impl<D, F> Wait<D, F> {
    #[track_caller]
    pub(crate) fn new(describe: D, kind: WaitKind, future: F) -> Self {
        let listing = Listing { at: Location::caller(), kind, entry: None };
        Self { future, describe, nodes: Vec::new, listing }
    }

    /// Says which other nodes have to act for this wait to end, by their ids. A report of several nodes follows such waits from one to
    /// the next.
    pub fn on_nodes<N: Fn() -> Vec<i32>>(self, nodes: N) -> Wait<D, F, N> {
        let Self { future, describe, listing, .. } = self;
        Wait { future, describe, nodes, listing }
    }
}

impl<D: Fn() -> String, F: Future, N: Fn() -> Vec<i32>> Future for Wait<D, F, N> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let describe = || ((this.describe)(), (this.nodes)());
        let questions = this.listing.before_poll(cx.waker(), &describe);
        let (polled, is_explained) = explained(|| this.future.poll(cx));
        this.listing.after_poll(cx.waker(), &describe, questions, polled.is_ready(), is_explained);
        polled
    }
}

/// Returns what a wait is for, and the nodes that it waits on.
type Describe<'a> = &'a dyn Fn() -> (String, Vec<i32>);

/// A wait's place in the report. It has no type parameters, so its code is compiled once and not for each of hundreds of waits.
struct Listing {
    at: &'static Location<'static>,
    kind: WaitKind,
    entry: Option<WaitEntry>,
}

impl Listing {
    /// Answers the readers of the report. An unnamed wait returns their questions instead, since an inner wait may replace it.
    fn before_poll(&mut self, waker: &Waker, describe: Describe<'_>) -> Vec<DescriptionSlot> {
        let Some(entry) = &mut self.entry else { return vec![] };
        let questions = entry.take_questions(waker);
        if self.kind == WaitKind::Unnamed {
            return questions;
        }
        // Answer before polling: a future whose wake-up was lost completes in this poll, and the report must still show it.
        respond(questions, describe);
        vec![]
    }

    /// Answers the remaining questions, and enters the wait into the report or removes it.
    fn after_poll(
        &mut self,
        waker: &Waker,
        describe: Describe<'_>,
        questions: Vec<DescriptionSlot>,
        is_ready: bool,
        is_explained: bool,
    ) {
        let is_replaced = is_explained && self.kind == WaitKind::Unnamed;
        if !is_replaced {
            respond(questions, describe);
        }
        if is_ready || is_replaced {
            self.entry = None;
            return;
        }

        note_explained();
        if self.entry.is_none() {
            self.entry = WaitEntry::new(self.at, self.kind, waker);
        }
    }
}

fn respond(questions: Vec<DescriptionSlot>, describe: Describe<'_>) {
    for question in questions {
        question.get_or_init(describe);
    }
}
