//! Turns the first panic of a world into a verdict. madsim also panics when all tasks wait forever.

use std::backtrace::Backtrace;

use norn_env::sim::node;
use norn_env::sync::Mutex;

use crate::functions::function_at;
use crate::report::{Finding, Verdict};

/// The first panic in this process. Later ones are mostly consequences.
static FIRST: Mutex<Option<Finding>> = Mutex::new(None);

/// The stack frames in a report.
const FRAMES_MAX: usize = 16;
/// The characters of a frame's name in a report.
const NAME_MAX: usize = 120;

/// Stores the first panic instead of printing it.
pub fn record() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !std::thread::current().name().is_some_and(|name| name.starts_with(super::THREAD)) {
            return before(info);
        }

        let message = info.payload_as_str().unwrap_or("(no message)");
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let location = without_registry(&location).to_owned();
        let mut first = FIRST.lock();
        if first.is_none() {
            let stack = own_frames(&Backtrace::force_capture().to_string());
            let checker = "no-panic".to_owned();
            let detail = format!("{message} at {location}\n{stack}");
            // Other code also runs between tasks, where querying the current node would panic again.
            let is_in_task = location.starts_with("crates/") && !location.starts_with("crates/env/");
            let node = is_in_task.then(|| node::name(node::current()));
            *first = Some(Finding { checker, detail, at_ms: None, node });
        }
    }));
}

/// A location in a dependency from the name of its crate on, so that the same panic has the same signature on all machines.
fn without_registry(location: &str) -> &str {
    let in_crate = location.split_once("/registry/src/").and_then(|(_, rest)| rest.split_once('/'));
    in_crate.map_or(location, |(_, rest)| rest)
}

/// The verdict and the finding for the first panic.
pub fn last() -> (Verdict, Finding) {
    let first = FIRST.lock().take();
    let Some(finding) = first else {
        return (
            Verdict::Crash,
            Finding::new("no-panic", "a panic occurred, but its details were not recorded"),
        );
    };
    if finding.detail.contains("all tasks will block forever") {
        (
            Verdict::Liveness,
            Finding::new("liveness", "deadlock: all tasks are blocked, and no timer is pending"),
        )
    } else if finding.detail.contains("time limit exceeded") {
        (
            Verdict::Harness,
            Finding::new("harness", "the simulation did not finish within its limit of virtual time"),
        )
    } else {
        (Verdict::Crash, finding)
    }
}

/// The stack frames in this workspace: function names, with locations if the build has them.
pub fn own_frames(stack: &str) -> String {
    let lines: Vec<&str> = stack.lines().map(str::trim).collect();
    let mut frames = vec![];
    for (i, line) in lines.iter().enumerate() {
        let number = |(number, _): &(&str, &str)| number.bytes().all(|b| b.is_ascii_digit());
        let Some((_, name)) = line.split_once(": ").filter(number) else { continue };
        let shorten = |name: &str| name.chars().take(NAME_MAX).collect::<String>();
        match lines.get(i + 1).and_then(|next| next.strip_prefix("at ")) {
            // The line tables contain only the names of whole functions, not of closures and futures.
            Some(location) => {
                let Some(location) = own_location(location) else { continue };
                let function = shorten(function_at(location).unwrap_or(name));
                frames.push(format!("{function} at {location}"));
            }
            None if is_own_name(name) => frames.push(shorten(name)),
            None => {}
        }
    }
    frames.truncate(FRAMES_MAX);
    frames.join("\n")
}

/// Whether a function without a location belongs to this workspace, and not to the simulator's own frames, which
/// every stack contains. A lock is left out too, so that a deadlock is named after its caller.
fn is_own_name(name: &str) -> bool {
    let name = name.trim_start_matches(['<', '&']);
    let machinery = [
        "norn_sim::run::",
        "norn_sim::main",
        "norn_sim::cli",
        "norn_env::sim::supervise",
        "norn_env::sync::",
    ];
    name.starts_with("norn_") && !machinery.iter().any(|machinery| name.starts_with(machinery))
}

/// The location relative to the workspace. `None` outside the workspace, and for the simulator's own frames, which
/// every stack contains. A lock is left out too, so that a deadlock is named after its caller.
fn own_location(location: &str) -> Option<&str> {
    let at = ["crates/", "sim/src/"].iter().filter_map(|dir| location.find(dir)).min()?;
    let foreign = location.contains("/registry/") || location.starts_with("/rustc/");
    let machinery =
        ["sim/src/run/", "env/src/sim/supervise.rs", "env/src/sim/interpose.rs", "env/src/sync.rs"]
            .iter()
            .any(|path| location.contains(path));
    if foreign || machinery {
        return None;
    }
    Some(&location[at..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hang_is_not_placed_in_the_wrapper_of_system_calls() {
        assert_eq!(own_location("./crates/env/src/sim/interpose.rs:54:5"), None);
        assert_eq!(own_location("./crates/log/src/lib.rs:7:1"), Some("crates/log/src/lib.rs:7:1"));
    }

    #[test]
    fn a_location_does_not_depend_on_the_machine() {
        assert_eq!(
            without_registry("/r/.cargo/registry/src/i/raft-0.7.0/src/a.rs:3:4"),
            "raft-0.7.0/src/a.rs:3:4"
        );
        assert_eq!(without_registry("crates/log/src/lib.rs:7:1"), "crates/log/src/lib.rs:7:1");
    }

    #[test]
    fn only_frames_of_this_workspace_are_shown() {
        let stack = "0: norn_log::append\n  at ./crates/log/src/lib.rs:7:1\n1: run\n  at /r/.cargo/registry/src/i/m/src/sim/task/mod.rs:3:4\n\
                     2: start_thread\n  at ./nptl/pthread_create.c:442:8\n3: norn_broker::start\n  at /tmp/tree/crates/broker/src/lib.rs:9:2";
        let expected = "norn_log::append at crates/log/src/lib.rs:7:1\nnorn_broker::start at crates/broker/src/lib.rs:9:2";
        assert_eq!(own_frames(stack), expected);
    }

    #[test]
    fn frames_without_locations_are_shown_by_function() {
        let stack = "0: norn_sim::run::watchdog::on_signal\n1: <unknown>\n2: std::sync::RwLock<T>::write\n\
                     3: <norn_broker::State as norn_quorum::StateMachine>::publish\n4: norn_quorum::driver::Driver<S>::run\n\
                     5: <norn_env::sim::supervise::Supervised<F> as core::future::future::Future>::poll\n6: clone3\n  at ./misc/clone3.S:81:0";
        let expected =
            "<norn_broker::State as norn_quorum::StateMachine>::publish\nnorn_quorum::driver::Driver<S>::run";
        assert_eq!(own_frames(stack), expected);
    }
}
