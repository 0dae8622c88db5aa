//! Helpers to write histories of logins, ACLs and quotas in tests.

use crate::check::testing::{ctx, secs};
use crate::check::{AccessEvent, Acl, Causes, CheckContext, Event, Log, Operation, Question, Resource, Rule};

/// Allows what [`question`] asks.
pub fn grant() -> Acl {
    let Question { operation, resource, name, .. } = question();
    Acl {
        resource,
        name,
        is_prefix: false,
        principal: "User:alice".into(),
        host: "*".into(),
        operation,
        allows: true,
    }
}

pub fn question() -> Question {
    let (user, host, name) = ("alice".into(), "10.0.0.1".into(), "ab".into());
    Question { user, host, operation: Operation::Read, resource: Resource::Topic, name }
}

pub fn holds(broker: usize, index: u64, rule: Option<(Rule, u64)>, at: u64) -> AccessEvent {
    AccessEvent::Holds { broker, index, rules: rule.into_iter().collect(), at: secs(at) }
}

/// The context of a world that is known to have no fault.
pub fn calm() -> CheckContext {
    let causes = Causes { spans: vec![], first_fault: None, lasting_since: None, idle_max: secs(600) };
    CheckContext { causes: Some(causes), ..ctx() }
}

/// The number of findings.
pub fn verdict(
    check: fn(&Log<'_>, &CheckContext) -> Vec<String>,
    ctx: &CheckContext,
    events: Vec<AccessEvent>,
) -> usize {
    check(&Log::of(&Vec::from_iter(events.into_iter().map(Event::Access))), ctx).len()
}
