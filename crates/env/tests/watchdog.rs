//! The watchdog watches all threads of a process, so its test has a process of its own.

#![cfg(not(madsim))]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test blocks a thread on purpose"
)]

use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use norn_env::{task, watchdog};

// The test looks for this function in a stack without debug information.
#[inline(never)]
fn block_until_reported(reports: &Receiver<(Duration, String)>) -> (Duration, String) {
    reports.recv_timeout(Duration::from_secs(60)).expect("the watchdog reports this thread")
}

#[test]
fn a_task_that_blocks_its_thread_is_reported_and_a_long_computation_is_not() {
    let (sender, reports) = sync_channel(1);
    watchdog::start(move |age, stack| sender.send((age, stack)).unwrap()).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let blocker = async move {
        task::compute(true, || std::thread::sleep(Duration::from_millis(1_600)));
        block_until_reported(&reports)
    };
    let (age, stack) = runtime.block_on(async { task::spawn("blocker", blocker).await.unwrap() });
    assert!(age >= Duration::from_secs(1));
    assert!(stack.contains("block_until_reported"), "{stack}");
}
