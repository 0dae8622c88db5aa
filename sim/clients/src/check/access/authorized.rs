//! `authorized`: each request is allowed or denied according to ACLs that its broker had while the request ran. Those ACLs
//! include all changes from before the broker's startup. Without a fault, a denial is based on the newest ACLs. ACLs, users and
//! quotas change only on request, and before the broker acknowledges that request.

use std::collections::BTreeMap;
use std::time::Duration;

use super::acl;
use super::held::{Held, events, is_confirmed};
use crate::broker_name;
use crate::check::{AccessEvent, CheckContext, Log, Question, Rule, Rules};

/// One request to change a rule, and the time in which it may take effect.
struct Change<'a> {
    rule: &'a Rule,
    value: Option<u64>,
    sent: Duration,
    acked: Option<Duration>,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let held = Held::new(log);
    let mut found = vec![];
    let mut by_default = false;
    for event in events(log) {
        match event {
            AccessEvent::World { allows_without_acl, .. } => by_default = *allows_without_acl,
            AccessEvent::Decided { client, broker, what, question, is_allowed, is_in_session, span } => {
                let is_current = !is_allowed && !is_in_session && is_confirmed(ctx, *span);
                let permitted = held.permitted(ctx, *broker, *span, is_current);
                if permitted.iter().all(|rules| allows(rules, question, by_default) != *is_allowed) {
                    found.push(format!(
                        "client {client}: {} has {} {what}, sent at {:.3} s, which contradicts its ACLs: {question:?}, {permitted:?}",
                        broker_name(*broker),
                        if *is_allowed { "allowed" } else { "denied" },
                        span.sent.as_secs_f64()
                    ));
                }
            }
            _ => {}
        }
    }
    found.extend(check_changes(log, &held));
    found
}

fn allows(rules: &Rules, question: &Question, by_default: bool) -> bool {
    rules.get(&Rule::Audit) == Some(1) || acl::allows(rules.acls(), question, by_default)
}

fn check_changes(log: &Log<'_>, held: &Held<'_>) -> Vec<String> {
    let mut found = vec![];
    let mut changes: BTreeMap<u64, Change<'_>> = BTreeMap::new();
    for event in events(log) {
        match event {
            AccessEvent::ChangeSent { change, rule, value, at } => {
                changes.insert(*change, Change { rule, value: *value, sent: *at, acked: None });
            }
            AccessEvent::ChangeAcked { change, broker, span } => {
                let Some(Change { rule, value, acked, .. }) = changes.get_mut(change) else { continue };
                *acked = Some(span.done);
                let rule = *rule;
                let value = *value;
                let is_rival =
                    |other: &Change<'_>| other.rule == rule && other.value != value && other.acked.is_none();
                let is_held =
                    held.during(*broker, *span).iter().any(|version| version.rules.get(rule) == value);
                if !is_held && !changes.values().any(is_rival) {
                    let broker = broker_name(*broker);
                    let at = span.done.as_secs_f64();
                    found.push(format!("{broker} has not applied a change that it acknowledged at {at:.3} s: {rule:?} is not {value:?}"));
                }
            }
            _ => {}
        }
    }
    for (before, after) in held.changes.iter().zip(held.changes.iter().skip(1)) {
        for rule in before.rules.names().chain(after.rules.names()) {
            let value = after.rules.get(rule);
            let explains = |change: &Change<'_>| {
                (change.rule, change.value) == (rule, value)
                    && change.sent <= after.at
                    && change.acked.is_none_or(|acked| after.at <= acked)
            };
            if before.rules.get(rule) != value && !changes.values().any(explains) {
                let at = after.at.as_secs_f64();
                found.push(format!(
                    "the metadata changed at {at:.3} s without a request: {rule:?} is {value:?}"
                ));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, secs, span};

    /// Broker 1 gets a grant at second 10, and broker 0 at second 20.
    fn granted() -> Vec<AccessEvent> {
        let rule = (Rule::Acl(grant()), 1);
        let sent = AccessEvent::ChangeSent { change: 1, rule: rule.0.clone(), value: Some(1), at: secs(9) };
        let applied = [holds(1, 2, Some(rule.clone()), 10), holds(0, 2, Some(rule), 20)];
        [[holds(0, 1, None, 0), holds(1, 1, None, 0), sent].as_slice(), &applied].concat()
    }

    fn decided(ctx: &CheckContext, is_allowed: bool, sent: u64, done: u64) -> usize {
        let what = "Fetch".to_owned();
        let question = question();
        let span = span(sent, done);
        let is_in_session = false;
        let event =
            AccessEvent::Decided { client: 1, broker: 0, what, question, is_allowed, is_in_session, span };
        verdict(check, ctx, [granted(), vec![event]].concat())
    }

    #[test]
    fn an_outcome_agrees_with_acls_that_the_broker_held_meanwhile() {
        let spans = [(15, 16), (19, 21), (22, 23)];
        assert_eq!(spans.map(|(sent, done)| decided(&ctx(), true, sent, done)), [1, 0, 0]);
        assert_eq!(spans.map(|(sent, done)| decided(&ctx(), false, sent, done)), [0, 0, 1]);
    }

    #[test]
    fn a_new_process_decides_on_no_older_acls() {
        let restarted = |at| CheckContext { restarts: vec![(0, secs(at))], ..ctx() };
        assert_eq!([8, 12].map(|at| decided(&restarted(at), false, 15, 16)), [0, 1]);
    }

    #[test]
    fn without_a_fault_a_prompt_denial_rests_on_the_newest_acls() {
        assert_eq!([15, 16].map(|done| decided(&quiet(), false, 15, done)), [1, 0]);
    }

    #[test]
    fn a_broker_holds_what_it_acknowledges() {
        let acked = |broker| vec![AccessEvent::ChangeAcked { change: 1, broker, span: span(9, 11) }];
        assert_eq!([0, 1].map(|broker| verdict(check, &ctx(), [granted(), acked(broker)].concat())), [1, 0]);
    }

    #[test]
    fn no_rule_vanishes_by_itself() {
        assert_eq!(verdict(check, &ctx(), [granted(), vec![holds(0, 1, None, 30)]].concat()), 0);
        assert_eq!(verdict(check, &ctx(), [granted(), vec![holds(0, 3, None, 30)]].concat()), 1);
    }
}
