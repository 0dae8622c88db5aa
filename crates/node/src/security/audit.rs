//! The audit log: logins, denials, and administrative changes, as lines of the broker's log with their own target.
//!
//! Clients cause these lines, so they are rate-limited. Each kind has its own limit, so that a flood of denials cannot hide a
//! change. Client-supplied text appears only in field values, which the log escapes.
//!
//! Some administrative changes use the same requests as applications:
//!
//! - A commit without group membership may be an offset reset. It is logged unless the connection
//!   committed for the same group within the last minute.
//! - A removal of members is logged if it names several members, only an instance id, or the default
//!   reason of Kafka's admin client.
//! - Fencing a transactional producer is not logged, because every producer does that at startup.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
};

use norn_core::{
    acl::{Operation, Principal, Reason, Resource},
    controller::Failure,
};
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use norn_protocol::ErrorCode;
use prometheus_client::metrics::counter::Counter;
use tracing::{info, warn};

pub const TARGET: &str = "norn_broker::audit";

/// The window of the rate limits.
const WINDOW: Duration = Duration::from_secs(10);
/// The maximum number of lines per window. It applies separately to logins, failed logins and denials.
const LINES_MAX: usize = 2000;
/// The limit on logged changes in one window. One request may change 10,000 ACLs.
const CHANGES_MAX: usize = 20_000;
/// The limit on logged changes outside security, by all principals together. Each principal gets at most [`CHANGES_MAX`], so that
/// it cannot hide the changes of others.
const ADMIN_CHANGES_MAX: usize = 3 * CHANGES_MAX;
/// The maximum number of logged denials per principal and window, so that one principal cannot hide the denials of others.
const DENIALS_OF_ONE_MAX: usize = 200;
/// The maximum length of client-supplied text in a line, in bytes.
const TEXT_BYTES_MAX: usize = 1024;

/// The audit log of one node.
#[derive(Default)]
pub struct Audit {
    logins: Mutex<Window>,
    failed_logins: Mutex<Window>,
    denials: Mutex<Window>,
    changes: Mutex<Window>,
    admin_changes: Mutex<Window>,
    pub counts: AuditCounts,
}

/// The counters of all audit events, including those that were not logged.
#[derive(Clone, Debug, Default)]
pub struct AuditCounts {
    pub denials: Counter,
    /// Denials that were only logged.
    pub audited_denials: Counter,
    pub changes: Counter,
    /// The lines dropped by a rate limit. Repeated denials are not counted.
    pub dropped_lines: Counter,
}

/// An operation that the ACLs do not allow.
pub struct Denial<'a> {
    pub principal: &'a Principal,
    pub peer: SocketAddr,
    pub client_id: &'a str,
    pub api: &'a str,
    pub operation: Operation,
    pub resource: Resource<'a>,
    pub reason: Reason,
    /// False in audit mode, where the request proceeds despite the denial.
    pub is_enforced: bool,
}

impl Audit {
    /// Logs a login. `mechanism` is the SASL mechanism, or "SSL" for a certificate.
    pub fn login(&self, peer: SocketAddr, listener: &str, mechanism: &str, principal: &Principal) {
        if self.admits(&self.logins, "logins", |window| window.add(LINES_MAX)) {
            let principal = clipped(principal.as_str());
            let mechanism = clipped(mechanism);
            info!(target: TARGET, principal, %peer, listener, mechanism, "login");
        }
    }

    /// Logs a failed login. `user` is the name that the client has claimed.
    pub fn login_failed(
        &self,
        peer: SocketAddr,
        listener: &str,
        mechanism: &str,
        user: Option<&str>,
        reason: &str,
    ) {
        if self.admits(&self.failed_logins, "failed logins", |window| window.add(LINES_MAX)) {
            let user = user.map(clipped);
            let mechanism = clipped(mechanism);
            let reason = clipped(reason);
            warn!(target: TARGET, user, %peer, listener, mechanism, reason, "login failed");
        }
    }

    /// Logs a security change that has taken effect. `what` describes it.
    pub fn change(&self, principal: &Principal, peer: SocketAddr, what: &str) {
        self.counts.changes.inc();
        if self.admits(&self.changes, "changes", |window| window.add(CHANGES_MAX)) {
            let principal = clipped(principal.as_str());
            let change = clipped(what);
            info!(target: TARGET, principal, %peer, change, "security change");
            norn_env::observe!(crate::observation::AuditedChange { client: peer, text: what.to_owned() });
        }
    }

    /// Logs a change unless it has failed. One whose outcome is unknown is logged too.
    pub fn attempt(&self, principal: &Principal, peer: SocketAddr, failure: Option<&Failure>, what: &str) {
        match failure.map(|failure| failure.code) {
            None => self.change(principal, peer, what),
            Some(ErrorCode::RequestTimedOut | ErrorCode::NotController) => {
                self.change(
                    principal,
                    peer,
                    &format!("without an answer of the controller, may have {what}"),
                );
            }
            Some(_) => {}
        }
    }

    /// Logs a change to topics, settings, groups or nodes. The caller limits the length of `change`.
    pub fn admin_change(&self, principal: &Principal, peer: SocketAddr, change: &str, is_certain: bool) {
        if self.admits(&self.admin_changes, "administrative changes", |window| {
            window.add_change(hash(principal))
        }) {
            let principal = clipped(principal.as_str());
            let outcome = if is_certain { "done" } else { "unknown" };
            info!(target: TARGET, principal, %peer, outcome, change, "administrative change");
            if is_certain {
                norn_env::observe!(crate::observation::AuditedChange {
                    client: peer,
                    text: change.to_owned()
                });
            }
        }
    }

    /// Logs a denial. Equal denials for one address share a line in each window.
    pub fn denial(&self, denial: &Denial<'_>) {
        let Denial { principal, peer, client_id, api, operation, resource, is_enforced, .. } = *denial;
        let (count, message) = if is_enforced {
            (&self.counts.denials, "denied")
        } else {
            (&self.counts.audited_denials, "would be denied")
        };
        count.inc();

        let who = hash(principal);
        let what = hash((principal, peer.ip(), operation, resource, is_enforced));
        if self.admits(&self.denials, "denials", |window| window.add_denial(who, what)) {
            let reason = denial.reason.to_string();
            warn!(
                target: TARGET,
                principal = clipped(principal.as_str()),
                operation = operation.name(),
                resource_type = resource.kind.name(),
                resource = clipped(resource.name),
                api,
                %peer,
                client_id = clipped(client_id),
                reason = clipped(&reason),
                "{message}"
            );
        }
    }

    /// Returns whether the rate limit allows a line. Logs a warning for the first dropped line in each window.
    fn admits(&self, window: &Mutex<Window>, kind: &str, add: impl FnOnce(&mut Window) -> Line) -> bool {
        let mut window = window.lock();
        window.advance(clock::now());
        let line = add(&mut window);
        if line == Line::Dropped {
            self.counts.dropped_lines.inc();
            if !window.has_dropped {
                window.has_dropped = true;
                warn!(target: TARGET, "too many {kind}: some are not logged for up to {WINDOW:?}");
            }
        }
        line == Line::Written
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Line {
    Written,
    Repeated,
    Dropped,
}

/// The lines of one kind since the start of the present window.
#[derive(Default)]
struct Window {
    start: Option<Instant>,
    lines: usize,
    has_dropped: bool,
    /// The hashes of the logged denials, by the hash of their principal.
    denials: BTreeMap<u64, BTreeSet<u64>>,
    /// The number of logged changes, by the hash of their principal.
    changes: BTreeMap<u64, usize>,
}

impl Window {
    fn advance(&mut self, now: Instant) {
        if self.start.is_none_or(|start| now >= start + WINDOW) {
            *self = Window { start: Some(now), ..Window::default() };
        }
    }

    fn add(&mut self, lines_max: usize) -> Line {
        if self.lines >= lines_max {
            return Line::Dropped;
        }
        self.lines += 1;
        Line::Written
    }

    fn add_change(&mut self, who: u64) -> Line {
        let has_share = self.changes.get(&who).is_none_or(|lines| *lines < CHANGES_MAX);
        let line = if has_share { self.add(ADMIN_CHANGES_MAX) } else { Line::Dropped };
        if line == Line::Written {
            *self.changes.entry(who).or_default() += 1;
        }
        line
    }

    fn add_denial(&mut self, who: u64, what: u64) -> Line {
        let line = match self.denials.get(&who) {
            Some(logged) if logged.contains(&what) => Line::Repeated,
            Some(logged) if logged.len() >= DENIALS_OF_ONE_MAX => Line::Dropped,
            _ => self.add(LINES_MAX),
        };
        if line == Line::Written {
            self.denials.entry(who).or_default().insert(what);
        }
        line
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_principal_neither_repeats_a_denial_nor_hides_those_of_others() {
        norn_env::testing::run(|| async {
            let mut window = Window::default();
            let start = clock::now();
            window.advance(start);
            let written = (0..5000).filter(|what| window.add_denial(1, *what) == Line::Written).count();
            assert_eq!(written, DENIALS_OF_ONE_MAX);
            assert_eq!([window.add_denial(1, 0), window.add_denial(2, 0)], [Line::Repeated, Line::Written]);
            let written = (3..5000).filter(|who| window.add_denial(*who, 0) == Line::Written).count();
            assert_eq!(written + DENIALS_OF_ONE_MAX + 1, LINES_MAX);
            window.advance(start + WINDOW);
            assert_eq!(window.add_denial(1, 0), Line::Written);
        });
    }

    #[test]
    fn one_principal_does_not_hide_the_changes_of_another() {
        let mut window = Window::default();
        let mut written = 0;
        for _ in 0..ADMIN_CHANGES_MAX {
            if window.add_change(1) == Line::Written {
                written += 1;
            }
        }
        assert_eq!((written, window.add_change(2)), (CHANGES_MAX, Line::Written));
    }

    #[test]
    fn a_long_text_ends_between_two_characters() {
        assert_eq!(clipped(&"€".repeat(1000)).len(), TEXT_BYTES_MAX / 3 * 3);
    }
}
