//! `no-error-log-unexplained`: each error line and each exit of a broker needs a fault that explains its code.
//!
//! Error lines are checked twice per virtual second.
//!
//! # Not covered
//!
//! - A corrupt replica or metadata log explains its node's error codes for the rest of the run, even after a
//!   repair.
//! - Nothing requires that corruption is logged.
//! - A process that has met a failing disk may exit with any error.
//! - The logs of cloned brokers are not checked.

mod causes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use norn_clients::broker_name;
use norn_env::sim::node;

use super::logs::{self, Logged};
use crate::report::Finding;
use crate::world::{Exit, FaultLog, Outcome};

const CHECK: &str = "no-error-log-unexplained";
const UNEXPLAINED: &str = "an error was logged that no fault explains";

/// The findings for the first unexplained error of each code.
pub fn check(errors: &[Logged], fault_log: &FaultLog) -> Vec<Finding> {
    let finding = |error: &Logged| {
        let causes = causes::for_code(&error.code);
        let detail = format!("{UNEXPLAINED}: {} (accepted causes: {causes:?})", error.line);
        let at_ms = Some(error.at.as_millis() as u64);
        Finding { at_ms, node: Some(node::name(error.node)), ..Finding::new(CHECK, detail) }
    };
    unexplained(errors, fault_log).into_iter().map(finding).collect()
}

/// Checks all errors again at the end of a run, when the actual end times of its faults are known.
pub fn check_all(outcome: &mut Outcome) {
    if outcome.checked {
        let is_early = |finding: &Finding| finding.detail.starts_with(UNEXPLAINED);
        let at = outcome.findings.iter().position(is_early).unwrap_or(outcome.findings.len());
        outcome.findings.retain(|finding| !is_early(finding));
        outcome.findings.splice(at..at, check(&logs::errors(0), &outcome.fault_log));
    }
}

/// The finding for an exit that neither its host's state nor a fault explains.
pub fn check_exit(exit: &Exit, fault_log: &FaultLog) -> Option<Finding> {
    let Exit { broker, at, .. } = *exit;
    let error = Logged {
        at,
        node: fault_log.host_keys[broker],
        line: exit.error.as_deref().unwrap_or("no error was returned").to_owned(),
        code: exit.code.to_owned(),
        file: exit.file.clone(),
        ..Logged::default()
    };
    // An unclean exit also needs a reason to stop, which only the host's state shows.
    let is_caused_by_fault = exit.code != Exit::UNCLEAN && is_explained(&error, fault_log);
    if exit.explained || is_caused_by_fault {
        return None;
    }
    let detail =
        format!("the broker exited unexpectedly: {} ({}, at {at:?})", error.line, broker_name(broker));
    Some(Finding::new(CHECK, detail))
}

fn unexplained<'a>(errors: &'a [Logged], fault_log: &FaultLog) -> Vec<&'a Logged> {
    let mut codes = BTreeSet::new();
    let mut found = vec![];
    for error in errors.iter().filter(|error| !fault_log.copies.contains(&error.node)) {
        if !is_explained(error, fault_log) && codes.insert(&error.code) {
            found.push(error);
        }
    }
    found
}

fn is_explained(error: &Logged, fault_log: &FaultLog) -> bool {
    let source = fault_log.source.as_ref().map(|source| source.lock());
    let fault_log =
        source.as_deref().filter(|source| source.host_keys.contains(&error.node)).unwrap_or(fault_log);
    causes::for_code(&error.code).iter().any(|cause| cause.explains(error, fault_log))
}
