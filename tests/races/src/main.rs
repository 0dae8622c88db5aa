//! Runs the broker's hand-written queues under loom, which tries the interleavings of their threads.
//!
//! The broker's files are compiled unchanged, and their imports resolve to `primitives`. A lost wake-up leaves a thread waiting, which
//! loom reports as a deadlock. An argument selects the checks whose names contain it.

extern crate primitives as futures;
extern crate primitives as norn_env;
extern crate primitives as std;
extern crate primitives as tokio;

#[path = "../../../crates/partition/src/partition/shard/ready.rs"]
mod ready;

mod partition;
mod ready_checks;

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

/// The most preemptions in one interleaving, unless `LOOM_MAX_PREEMPTIONS` is set. Each further one multiplies the time.
const PREEMPTIONS_MAX: usize = 2;

/// The name of a check, and its function.
type Check = (&'static str, fn());

macro_rules! checks {
    ($($check:ident),* $(,)?) => {
        &[$((stringify!($check), $check)),*]
    };
}
use checks;

fn main() {
    let filter = std::env::args().nth(1).unwrap_or_default();
    let all = ready_checks::ALL.iter().chain(partition::inbox_checks::ALL);
    let selected: Vec<_> = all.filter(|(name, _)| name.contains(&filter)).collect();
    assert!(!selected.is_empty(), "no check has `{filter}` in its name");

    for (name, check) in selected {
        println!("check {name}");
        let mut model = loom::model::Builder::new();
        model.preemption_bound.get_or_insert(PREEMPTIONS_MAX);
        model.check(check);
    }
}

/// Polls a future once, and then cancels it, as `select!` does when another branch is ready.
fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}
