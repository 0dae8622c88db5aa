//! Helpers to write histories of logins, ACLs and quotas in tests.

use crate::check::testing::{Check, ctx, secs, with_faults};
use crate::check::{AccessEvent, Acl, CheckContext, Event, Log, Operation, Question, Resource, Rule};

/// Returns an ACL that allows the request of [`question`].
pub fn grant() -> Acl {
    let Question { operation, resource, name, .. } = question();
    let principal = "User:alice".into();
    let host = "*".into();
    Acl { resource, name, is_prefix: false, principal, host, operation, allows: true }
}

pub fn question() -> Question {
    let user = "alice".into();
    let host = "10.0.0.1".into();
    let name = "ab".into();
    Question { user, host, operation: Operation::Read, resource: Resource::Topic, name }
}

pub fn holds(broker: usize, index: u64, rule: Option<(Rule, u64)>, at: u64) -> AccessEvent {
    AccessEvent::Holds { broker, index, rules: rule.into_iter().collect(), at: secs(at) }
}

/// Returns the context of a run that is known to have no faults.
pub fn quiet() -> CheckContext {
    with_faults(&[], ctx())
}

/// The number of findings.
pub fn verdict(check: Check, ctx: &CheckContext, events: Vec<AccessEvent>) -> usize {
    check(&Log::new(&events.into_iter().map(Event::Access).collect::<Vec<_>>()), ctx).len()
}
