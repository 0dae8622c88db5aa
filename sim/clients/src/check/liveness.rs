//! `liveness`: after the faults, every operation ends before its deadline, every topic exists, and requests on new
//! connections get responses in time.

use std::collections::BTreeMap;

use super::{CheckContext, Event, Log};

pub fn check(log: &Log<'_>, _: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    let mut began = BTreeMap::new();
    for event in log.events {
        match event {
            Event::OpBegan { op, client, what, at } => {
                began.insert(*op, (client, what, at));
            }
            // The report prints the wait-for graph once for all findings, so it is omitted here.
            Event::OpOverdue { op, at, errors, .. } => {
                let Some((client, what, since)) = began.get(op) else { continue };
                let since = since.as_secs_f64();
                let at = at.as_secs_f64();
                let errors: String = errors.iter().map(|error| format!("\n    its latest {error}")).collect();
                found.push(format!(
                    "client {client}: {what}: running since {since:.3} s, still unfinished at {at:.3} s{errors}"
                ));
            }
            Event::TimedOut { client, what, opened, span, .. }
                if log.healed.is_some_and(|healed| *opened >= healed) =>
            {
                let sent = span.sent.as_secs_f64();
                let done = span.done.as_secs_f64();
                found.push(format!(
                    "client {client}: {what}, sent at {sent:.3} s on a new connection, still had no response at {done:.3} s"
                ));
            }
            Event::TopicMissing { topic, at } => {
                found.push(format!("topic {topic} is missing at {:.3} s", at.as_secs_f64()));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn an_overdue_operation_is_reported_with_the_waits() {
        let began = Event::OpBegan { op: 1, client: 2, what: "flush".to_owned(), at: secs(1) };
        let waits = vec!["broker: partition t-0".to_owned()];
        let errors = vec!["Produce got error 19".to_owned()];
        let overdue = Event::OpOverdue { op: 1, at: secs(99), waits, errors };
        assert_eq!(verdict(check, &[began.clone(), Event::OpEnded { op: 1 }]), 0);
        assert_eq!(overdue.waits_when_overdue().unwrap(), ["broker: partition t-0"]);
        let found = check(&Log::new(&[began, overdue]), &ctx());
        assert!(found[0].contains("flush") && found[0].ends_with("its latest Produce got error 19"));
    }

    #[test]
    fn a_response_may_be_missing_only_on_old_connections() {
        let timed_out = |opened| {
            let route = Default::default();
            Event::TimedOut { client: 1, what: "Fetch".to_owned(), opened, span: span(60, 90), route }
        };
        let healed = Event::Healed { at: secs(50) };
        assert_eq!(verdict(check, &[healed.clone(), timed_out(secs(40))]), 0);
        assert_eq!(verdict(check, &[healed, timed_out(secs(55))]), 1);
        assert_eq!(verdict(check, &[timed_out(secs(55))]), 0);
    }
}
