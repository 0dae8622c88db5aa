//! Matches a client's pattern against transactional ids. The time of a match is proportional to the size of the compiled pattern
//! and of the id, so it runs on a blocking thread. Requests share those threads in time slices, and an expensive pattern is
//! rejected after a time limit.

use kafka_protocol::messages::list_transactions_response::TransactionState;
use norn_core::assignor::re2::{self, Subject};
use norn_env::{
    budget::Budget,
    clock::{self, Duration, Instant},
    task,
};
use norn_protocol::ErrorCode;
use regex_lite::{Regex, RegexBuilder};
use tracing::info;

/// The longest pattern, and its largest compiled form.
const LEN_MAX: usize = 4096;
const COMPILED_BYTES_MAX: usize = 64 << 10;

/// The limit on capturing groups. A match takes memory for each group in each state of the compiled pattern.
const GROUPS_MAX: usize = 200;

/// A pattern of this compiled size has about a hundred states. It is exempt from the time limit, however busy the machine is.
const CHEAP_BYTES_MAX: usize = 4 << 10;

/// The time budget of a larger pattern: a base per request, plus an allowance per id. A typical match takes a microsecond.
const TIME_MAX: Duration = Duration::from_millis(500);
const TIME_PER_ID: Duration = Duration::from_micros(50);

/// The time after which a request releases its thread, once the current id is matched.
const SLICE: Duration = Duration::from_millis(20);

pub(super) struct Pattern {
    whole_id: Regex,
    is_cheap: bool,
}

impl Pattern {
    /// Compiles a pattern that must match a whole id.
    pub fn compile(text: &str) -> Result<Pattern, ErrorCode> {
        let build = |source: &str, bytes_max| RegexBuilder::new(source).size_limit(bytes_max).build().ok();
        let compile = || {
            let text = &re2::translate(text, Subject::AnyText);
            // Compile the pattern unwrapped first, because only that shows whether its own parentheses are balanced.
            let groups = build(text, COMPILED_BYTES_MAX)?.captures_len().saturating_sub(1);
            let whole_id = build(&format!(r"\A(?:{text})\z"), COMPILED_BYTES_MAX)?;
            (groups <= GROUPS_MAX)
                .then(|| Pattern { whole_id, is_cheap: build(text, CHEAP_BYTES_MAX).is_some() })
        };
        (text.len() <= LEN_MAX).then(compile).flatten().ok_or(ErrorCode::InvalidRegularExpression)
    }

    /// The transactions whose ids match, in their order.
    pub async fn select(
        self,
        all: Vec<TransactionState>,
        threads: &Budget,
        deadline: Instant,
    ) -> Result<Vec<TransactionState>, ErrorCode> {
        let mut rest = all.into_iter();
        let mut matching = vec![];
        let mut spent = Duration::ZERO;
        let mut allowed = TIME_MAX;
        while !rest.as_slice().is_empty() {
            if !self.is_cheap && spent > allowed {
                info!(
                    "refused the pattern of a ListTransactions request after {spent:?} of matching: use a simpler one"
                );
                return Err(ErrorCode::InvalidRegularExpression);
            }

            let Ok(permit) = clock::timeout_at(deadline, threads.acquire(1)).await else {
                return Err(ErrorCode::CoordinatorNotAvailable);
            };
            if clock::now() >= deadline {
                return Err(ErrorCode::CoordinatorNotAvailable);
            }

            // A clone has its own memory for matches, which may be megabytes. So only the running slice holds any.
            let regex = self.whole_id.clone();
            let before = rest.len();
            let slice = task::blocking("a pattern of transactional ids", move || {
                let _permit = permit;
                let began = clock::now();
                let mut found = vec![];
                for state in rest.by_ref() {
                    if regex.is_match(&state.transactional_id) {
                        found.push(state);
                    }
                    if clock::now() >= began + SLICE {
                        break;
                    }
                }
                (rest, found, clock::now() - began)
            });
            let (unexamined, found, took) = slice.await;
            rest = unexamined;
            matching.extend(found);
            spent += took;
            allowed += TIME_PER_ID * (before - rest.len()) as u32;
        }
        Ok(matching)
    }
}
