//! `settings`: an acknowledged change of a topic's configuration stays in effect, also after restarts, and no setting
//! appears that no client has set. A change without a response may take effect at any time, or never.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, Log, Span};

/// A change of one setting, to a value or back to the default.
struct Change<'a> {
    sent: Duration,
    /// When the response arrived, if it did.
    done: Option<Duration>,
    rejected: bool,
    value: Option<&'a str>,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut changes: BTreeMap<(&str, &str), Vec<Change<'_>>> = BTreeMap::new();
    let mut indices = BTreeMap::new();
    for event in log.events {
        match event {
            Event::SettingSent { change, topic, name, value, at } => {
                let topic = &**topic;
                let name = name.as_str();
                let value = value.as_deref();
                let of = changes.entry((topic, name)).or_default();
                indices.insert(*change, ((topic, name), of.len()));
                of.push(Change { sent: *at, done: None, rejected: false, value });
            }
            Event::SettingDone { change, acked, at } => {
                let Some((key, index)) = indices.get(change) else { continue };
                let Some(change) = changes.get_mut(key).and_then(|of| of.get_mut(*index)) else { continue };
                change.done = Some(*at);
                change.rejected = !acked;
            }
            _ => {}
        }
    }

    let mut found = vec![];
    for event in log.events {
        let Event::SettingsDescribed { topic, settings, span } = event else { continue };
        let Some(known_by) = ctx.known_by(span.sent) else { continue };
        let span = &Span { sent: known_by, ..*span };
        let unset = settings.keys().find(|name| !changes.contains_key(&(&**topic, name.as_str())));
        found.extend(unset.map(|name| format!("{topic}: {name} is described, but no client set it")));
        for ((of, name), changes) in &changes {
            let described = settings.get(*name).map(String::as_str);
            if **of == **topic && !may_be(changes, described, *span) {
                let sent = span.sent.as_secs_f64();
                let last = in_force(changes, *span).map(|change| change.value);
                found.push(format!(
                    "{topic}: DescribeConfigs at {sent:.3} s returned {name} as {described:?}, but it was set to {last:?}"
                ));
            }
        }
    }
    found
}

/// Whether a request in this span may return this value.
fn may_be(changes: &[Change<'_>], value: Option<&str>, span: Span) -> bool {
    let Some(last) = in_force(changes, span) else { return true };
    changes.iter().any(|change| {
        let overlaps = change.sent <= span.done && change.done.is_none_or(|done| done >= last.sent);
        change.value == value && !change.rejected && overlaps
    })
}

/// The last change acknowledged before the request.
fn in_force<'a, 'b>(changes: &'b [Change<'a>], span: Span) -> Option<&'b Change<'a>> {
    let acked = changes.iter().filter(|change| !change.rejected);
    acked.filter(|change| change.done.is_some_and(|done| done <= span.sent)).max_by_key(|change| change.sent)
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn sent(change: u64, value: Option<&str>, at: u64) -> Event {
        setting_sent(change, "segment.ms", value, at)
    }

    fn done(change: u64, acked: bool, at: u64) -> Event {
        Event::SettingDone { change, acked, at: secs(at) }
    }

    fn described(value: Option<&str>, at: u64) -> Event {
        let settings: BTreeMap<_, _> =
            value.map(|value| ("segment.ms".to_owned(), value.to_owned())).into_iter().collect();
        Event::SettingsDescribed { topic: "t".into(), settings, span: span(at, at + 1) }
    }

    #[test]
    fn an_acknowledged_change_is_described() {
        let set = [sent(1, None, 0), done(1, true, 0), sent(2, Some("5"), 1), done(2, true, 2)];
        let then = |event: Event| verdict(check, &[&set[..], &[event]].concat());
        assert_eq!(then(described(Some("5"), 3)), 0);
        assert_eq!(then(described(Some("6"), 3)), 1);
        assert_eq!(then(described(None, 3)), 1);
        // The change was not yet acknowledged at the time of the request.
        assert_eq!(then(described(None, 1)), 0);
    }

    #[test]
    fn a_change_without_a_response_may_take_effect() {
        let open = [sent(1, Some("5"), 1), done(1, true, 2), sent(2, Some("6"), 3)];
        let rejected = [&open[..], &[done(2, false, 4)]].concat();
        let then = |set: &[Event], value| verdict(check, &[set, &[described(Some(value), 5)]].concat());
        assert_eq!((then(&open, "6"), then(&open, "5")), (0, 0));
        assert_eq!((then(&rejected, "6"), then(&rejected, "5")), (1, 0));
    }

    #[test]
    fn an_unexpected_setting_is_reported() {
        assert_eq!(verdict(check, &[described(Some("5"), 3)]), 1);
        assert_eq!(verdict(check, &[described(None, 3)]), 0);
    }

    #[test]
    fn an_old_change_does_not_take_effect_again() {
        let events = [sent(1, Some("5"), 1), done(1, true, 2), sent(2, None, 3), done(2, true, 4)];
        assert_eq!(verdict(check, &[&events[..], &[described(Some("5"), 5)]].concat()), 1);
        assert_eq!(verdict(check, &[&events[..], &[described(None, 5)]].concat()), 0);
    }
}
