//! `authenticated`: a broker accepts every valid login and rejects all others. It serves no request before the login or after the
//! session has expired. It also serves none once it has learned that the session's credential was deleted, even if the user has a
//! new credential.

use std::collections::BTreeMap;
use std::time::Duration;

use super::held::{Held, events, is_confirmed, is_quiet};
use crate::broker_name;
use crate::check::{AccessEvent, CheckContext, Log, LoginCredentials, ProviderPlan, Rule, Span};

/// How long after a provider outage a broker may still lack the signing keys. A key fetch hangs for 10 s, and the retry follows
/// within 2 s.
const KEYS_FETCHED_WITHIN: Duration = Duration::from_secs(13);
/// How long a broker may take to close the connections of a deleted user.
const CLOSED_WITHIN: Duration = Duration::from_millis(100);

/// The state that is needed to decide whether a login is valid.
struct Credentials<'a> {
    ctx: &'a CheckContext,
    held: Held<'a>,
    provider: ProviderPlan,
    /// For each broker and key, the start of the last login at which the broker knew the key.
    known_keys: BTreeMap<(usize, usize), Duration>,
    /// For each client, the end of its last login.
    logins: BTreeMap<u32, Duration>,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let held = Held::new(log);
    let provider = ProviderPlan::default();
    let mut credentials =
        Credentials { ctx, held, provider, known_keys: BTreeMap::new(), logins: BTreeMap::new() };
    let mut found = vec![];
    for event in events(log) {
        let (client, broker, span, wrong) = match event {
            AccessEvent::World { provider, .. } => {
                credentials.provider = provider.clone();
                continue;
            }
            AccessEvent::Login { client, broker, credentials: presented, is_accepted, span } => {
                credentials.logins.insert(*client, span.done);
                let outcome = if *is_accepted { "accepted" } else { "rejected" };
                let is_right = credentials.permit(*broker, presented, *is_accepted, *span);
                let wrong =
                    if is_right { None } else { Some(format!("{outcome} a login with {presented:?}")) };
                (client, broker, span, wrong)
            }
            AccessEvent::Served { client, broker, session_end, span } => {
                let wrong = match session_end {
                    None => Some("served a request without a login".to_owned()),
                    Some(end) => (span.sent > *end).then(|| {
                        format!(
                            "served a request in a session that had expired by {:.3} s",
                            end.as_secs_f64()
                        )
                    }),
                };
                (client, broker, span, wrong)
            }
            AccessEvent::UserServed { client, broker, user, span } => {
                let exists = credentials.may_serve(*client, *broker, user, *span);
                let wrong = if exists { None } else { Some(format!("served the deleted user {user}")) };
                (client, broker, span, wrong)
            }
            _ => continue,
        };
        let broker = broker_name(*broker);
        let sent = span.sent.as_secs_f64();
        if let Some(wrong) = wrong {
            found.push(format!("client {client}: {broker} has {wrong}, sent at {sent:.3} s"));
        }
    }
    found
}

impl Credentials<'_> {
    /// Whether a login may have this outcome.
    fn permit(
        &mut self,
        broker: usize,
        credentials: &LoginCredentials,
        is_accepted: bool,
        span: Span,
    ) -> bool {
        match credentials {
            LoginCredentials::Valid(_) => is_accepted,
            LoginCredentials::Invalid(_) => !is_accepted,
            LoginCredentials::Stored { user, password } => {
                let rule = Rule::Password(user.clone());
                let is_current = !is_accepted && is_confirmed(self.ctx, span);
                let permitted = self.held.permitted(self.ctx, broker, span, is_current);
                permitted.iter().any(|rules| (rules.get(&rule) == Some(*password)) == is_accepted)
            }
            LoginCredentials::Token { key } if is_accepted => {
                self.known_keys.insert((broker, *key), span.sent);
                let since = self.informed_since(span, Duration::from_millis(self.provider.refresh_ms));
                since.is_none_or(|since| {
                    *key >= self.provider.newest_key(since) || self.provider.publishes(*key, since)
                })
            }
            LoginCredentials::Token { key } => {
                // A running broker keeps its cached keys during a provider outage.
                let known = self.known_keys.get(&(broker, *key));
                let has_key = known
                    .is_some_and(|since| !self.ctx.restarted_between(broker, *since, span.done))
                    || self
                        .informed_since(span, Duration::ZERO)
                        .is_some_and(|since| self.provider.publishes(*key, since));
                !has_key || !self.provider.publishes(*key, span.done)
            }
        }
    }

    /// Whether the broker may still consider the credential of the client's last login to exist.
    fn may_serve(&self, client: u32, broker: usize, user: &str, span: Span) -> bool {
        let rule = Rule::Password(user.to_owned());
        let closed_by = span.sent.saturating_sub(CLOSED_WITHIN);
        let versions = self.held.during(broker, Span { sent: closed_by, ..span });
        let exists = versions.iter().any(|version| version.rules.get(&rule).is_some());
        let was_deleted = self.logins.get(&client).is_some_and(|login| {
            *login <= closed_by && self.held.has_lacked(broker, &rule, Span { sent: *login, done: closed_by })
        });
        exists && !was_deleted
    }

    /// Returns a time such that every broker has fetched the keys published by then, given this refresh interval. Returns `None`
    /// if a provider outage or a fault may have prevented the fetch.
    fn informed_since(&self, span: Span, interval: Duration) -> Option<Duration> {
        let span = Span { sent: span.sent.checked_sub(interval + KEYS_FETCHED_WITHIN)?, ..span };
        (self.provider.is_up(span) && is_quiet(self.ctx, span)).then_some(span.sent)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, secs, span};

    fn login(credentials: LoginCredentials, is_accepted: bool, at: u64) -> AccessEvent {
        AccessEvent::Login { client: 1, broker: 0, credentials, is_accepted, span: span(at, at) }
    }

    /// The findings if the last login is accepted, and if it is refused.
    fn outcomes(
        ctx: &CheckContext,
        before: &[AccessEvent],
        credentials: &LoginCredentials,
        at: u64,
    ) -> [usize; 2] {
        [true, false].map(|is_accepted| {
            verdict(check, ctx, [before, &[login(credentials.clone(), is_accepted, at)]].concat())
        })
    }

    fn alice() -> Vec<AccessEvent> {
        vec![holds(0, 1, Some((Rule::Password("alice".into()), 7)), 0), holds(0, 2, None, 10)]
    }

    #[test]
    fn only_valid_logins_are_accepted() {
        assert_eq!(outcomes(&ctx(), &[], &LoginCredentials::Valid("admin".into()), 1), [0, 1]);
        assert_eq!(outcomes(&ctx(), &[], &LoginCredentials::Invalid("another nonce".into()), 1), [1, 0]);
        let stored = |password, at| {
            outcomes(&ctx(), &alice(), &LoginCredentials::Stored { user: "alice".into(), password }, at)
        };
        assert_eq!([stored(7, 5), stored(8, 5), stored(7, 11)], [[0, 1], [1, 0], [1, 0]]);
    }

    #[test]
    fn a_request_needs_a_session_and_its_user() {
        let served =
            |session_end| vec![AccessEvent::Served { client: 1, broker: 0, session_end, span: span(5, 9) }];
        assert_eq!(
            [None, Some(secs(4)), Some(secs(6))].map(|end| verdict(check, &ctx(), served(end))),
            [1, 1, 0]
        );
        let to_alice = |at| {
            vec![AccessEvent::UserServed { client: 1, broker: 0, user: "alice".into(), span: span(at, 20) }]
        };
        assert_eq!([9, 11].map(|at| verdict(check, &ctx(), [alice(), to_alice(at)].concat())), [0, 1]);
    }

    #[test]
    fn a_session_outlasts_a_new_password_but_not_a_new_user_of_its_name() {
        let password = |number| Some((Rule::Password("alice".into()), number));
        let served_after = |second_change: AccessEvent, logs_in_at| {
            let events = vec![
                holds(0, 1, password(7), 0),
                second_change,
                holds(0, 3, password(7), 11),
                login(LoginCredentials::Stored { user: "alice".into(), password: 7 }, true, logs_in_at),
                AccessEvent::UserServed { client: 1, broker: 0, user: "alice".into(), span: span(15, 15) },
            ];
            verdict(check, &ctx(), events)
        };
        assert_eq!(served_after(holds(0, 2, password(8), 10), 5), 0);
        assert_eq!(served_after(holds(0, 2, None, 10), 5), 1);
        assert_eq!(served_after(holds(0, 2, None, 10), 12), 0);
        // Only another broker has had an image without the user.
        assert_eq!(served_after(holds(1, 2, None, 10), 5), 1);
    }

    #[test]
    fn a_key_counts_from_its_publication_to_its_retirement_and_through_outages() {
        // Key 1 is published from second 10 to 100.
        let rotations_ms = vec![10_000, 20_000, 100_000];
        let outages_ms = vec![50_000..60_000, 200_000..210_000];
        let provider = ProviderPlan { rotations_ms, outages_ms, refresh_ms: 1_000 };
        let world = AccessEvent::World { allows_without_acl: false, provider };
        let token = LoginCredentials::Token { key: 1 };
        let at = |at| outcomes(&quiet(), std::slice::from_ref(&world), &token, at);
        assert_eq!([11, 45, 55, 101, 150, 205].map(at), [[0, 0], [0, 1], [0, 0], [0, 0], [1, 0], [0, 0]]);
        let before = [world.clone(), login(token.clone(), true, 45)];
        assert_eq!(outcomes(&quiet(), &before, &token, 55), [0, 1]);
        let restarted = CheckContext { restarts: vec![(0, secs(52))], ..quiet() };
        assert_eq!(outcomes(&restarted, &before, &token, 55), [0, 0]);
    }
}
