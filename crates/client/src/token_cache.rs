//! Decides when a client asks its provider for a token. Providers bill for each one, and limit their rate. Pure.

use norn_config::Secret;
use norn_env::backoff::Backoff;
use norn_env::clock::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pauses after failed fetches.
const AFTER_FAILURE: Backoff = Backoff::new(PAUSE_MIN, Duration::from_secs(30));
/// The age at which a rejected token is replaced, counted from its fetch. The token is used until then, since the rejection may
/// be the broker's mistake.
const AFTER_REJECTION: Backoff = Backoff::new(PAUSE_MIN, Duration::from_secs(300));

/// The last token of a provider, and the time of the next fetch.
pub(super) struct TokenCache {
    token: Option<Cached>,
    fetch_at: Option<Instant>,
    after_failure: Backoff,
    after_rejection: Backoff,
}

struct Cached {
    secret: Secret,
    fetched_at: Instant,
    expires_at: Instant,
    is_rejected: bool,
}

impl TokenCache {
    pub fn new() -> TokenCache {
        TokenCache {
            token: None,
            fetch_at: None,
            after_failure: AFTER_FAILURE,
            after_rejection: AFTER_REJECTION,
        }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.fetch_at.is_none_or(|at| at <= now)
    }

    /// The token, unless it has expired.
    pub fn token(&self, now: Instant) -> Option<Secret> {
        self.token.as_ref().filter(|token| now < token.expires_at).map(|token| token.secret.clone())
    }

    /// Stores a token, which is replaced after nine tenths of its lifetime.
    pub fn fetched(&mut self, secret: Secret, lifetime: Duration, now: Instant) {
        // A successful login resets nothing, since one broker may reject what the others accept.
        if self.token.as_ref().is_some_and(|former| !former.is_rejected) {
            self.after_rejection = AFTER_REJECTION;
        }
        let lifetime = lifetime.max(PAUSE_MIN);
        self.token = Some(Cached { secret, fetched_at: now, expires_at: now + lifetime, is_rejected: false });
        self.fetch_at = Some(now + lifetime * 9 / 10);
        self.after_failure = AFTER_FAILURE;
    }

    pub fn fetch_failed(&mut self, now: Instant) {
        self.fetch_at = Some(now + self.after_failure.next_pause());
    }

    /// Notes that a broker has rejected a token. Only the first rejection of the present one counts.
    pub fn rejected(&mut self, secret: &Secret) {
        let Some(token) = &mut self.token else { return };
        if token.secret != *secret || token.is_rejected {
            return;
        }
        token.is_rejected = true;
        let replace_at = token.fetched_at + self.after_rejection.next_pause();
        self.fetch_at = self.fetch_at.min(Some(replace_at));
    }
}

#[cfg(test)]
mod tests {
    use norn_env::{clock, testing::run};

    use super::*;

    /// Logs in each second for 1,000 seconds, with tokens that last 500. Returns the seconds of the fetches, and the number of
    /// logins that had a token.
    fn log_in(is_provider_up: fn(u64) -> bool, is_rejected: fn(u64) -> bool) -> (Vec<u64>, usize) {
        let start = clock::now();
        let mut cache = TokenCache::new();
        let mut fetches = vec![];
        let mut logins = 0;
        for second in 0..1000 {
            let now = start + Duration::from_secs(second);
            if cache.is_due(now) {
                fetches.push(second);
                if is_provider_up(second) {
                    cache.fetched(Secret::new(second.to_string()), Duration::from_secs(500), now);
                } else {
                    cache.fetch_failed(now);
                }
            }
            cache.rejected(&Secret::new("a former token"));
            let Some(token) = cache.token(now) else { continue };
            logins += 1;
            if is_rejected(second) {
                cache.rejected(&token);
            }
        }
        (fetches, logins)
    }

    #[test]
    fn a_token_is_replaced_when_it_nearly_expires_or_is_rejected() {
        run(|| async {
            assert_eq!(log_in(|_| true, |_| false), (vec![0, 450, 900], 1000));
            assert_eq!(log_in(|_| true, |second| second == 200), (vec![0, 201, 651], 1000));
        });
    }

    #[test]
    fn rejected_tokens_are_replaced_ever_more_slowly() {
        run(|| async {
            assert_eq!(log_in(|_| true, |_| true).0, [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811]);
        });
    }

    #[test]
    fn while_the_provider_fails_its_last_token_serves_until_it_expires() {
        run(|| async {
            let (fetches, logins) = log_in(|second| second == 0, |_| false);
            assert_eq!(fetches[..9], [0, 450, 451, 453, 457, 465, 481, 511, 541]);
            assert_eq!(logins, 500);
        });
    }
}
