//! The history that clients record, and the checkers that verify the broker's guarantees against it.
//!
//! Each checker is a pure function over the events, with a stable name for reports and mutants. No checker needs the simulator,
//! so their tests also run in the production build. A finding about records ends with the anomaly's name from Jepsen's Kafka
//! analysis. `anomalies.rs` has an example of each.

mod access;
mod acked_records;
#[cfg(test)]
mod anomalies;
mod bounded;
mod committed_reads;
mod compaction;
mod context;
mod degradations;
mod event;
pub mod file;
mod group_event;
mod group_handovers;
mod group_owners;
mod group_progress;
mod high_watermark;
mod history;
mod keys;
mod latency;
mod linearizable;
mod liveness;
mod log;
mod log_start;
mod lost_assignments;
mod metadata;
mod offset_commits;
mod offset_lookup;
mod order;
mod permits;
mod real_time;
mod record_facts;
mod retention;
mod rewinds;
mod settings;
mod share;
mod stats;
mod store;
#[cfg(test)]
mod testing;
mod timeouts;
mod tolerance;
mod txn;
mod undisturbed;
mod unique_offsets;
mod well_formed;

pub use access::acl::{Acl, EVERYONE, Operation, Question, Resource, WILDCARD};
pub use access::event::{AccessEvent, LoginCredentials, Quota, Rule, Rules};
pub use access::provider::ProviderPlan;
pub use context::{Causes, CheckContext, DeclaredLoss, FaultSpan, Flip, NOTED_LAG_MIN};
pub(crate) use degradations::ALL_PARTITIONS;
pub use degradations::{Degradations, DelayHistory, OUTAGE, Route, Subject};
pub(crate) use event::printed_id;
pub use event::{
    Content, Event, ListedTopic, MemberStep, Reader, RequestedTime, Seen, Span, TopicFacts, TopicPartition,
    Trim,
};
pub use group_event::GroupEvent;
pub(crate) use group_owners::OFFSETS_TOPIC;
pub use history::{History, OpGuard};
pub(crate) use linearizable::linearizability_violation;
pub use linearizable::{TopicOp, TopicOutcome};
use log::{FINAL_READER, Log};
pub use metadata::DELETED_FILES_LINGER;
pub use permits::{limits as budget_limits, used as used_budgets};
pub use share::event::{AckType, Delivery, ShareCall, ShareEvent, SharePartition};
pub use stats::{AckTimes, Stats};
pub use store::{LocalStart, StoreFacts};
pub use txn::event::{Lookup, TxnEvent, TxnRecord};

/// A violation of a guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The stable name of the checker.
    pub checker: &'static str,
    /// Details, with offsets, clients and times.
    pub detail: String,
}

/// A checker's name and function.
type Checker = (&'static str, fn(&Log<'_>, &CheckContext) -> Vec<String>);

const CHECKERS: &[Checker] = &[
    ("acked-durable", acked_records::check),
    ("offsets-unique", unique_offsets::check),
    ("order", order::check),
    ("committed-prefix", committed_reads::check),
    ("compaction", compaction::check),
    ("record-facts", record_facts::check),
    ("hw-monotonic", high_watermark::check),
    ("log-start", log_start::check),
    ("real-time", real_time::check),
    ("retention", retention::check),
    ("offset-for-time", offset_lookup::check),
    ("settings", settings::check),
    ("metadata", metadata::check),
    (linearizable::NAME, linearizable::check),
    ("group-exclusive", group_owners::check),
    ("group-progress", group_progress::check),
    ("offset-commit-durable", offset_commits::check),
    ("txn-atomic", txn::atomic::check),
    ("read-committed", txn::read_committed::check),
    ("txn-progress", txn::progress::check),
    ("share-exclusive", share::exclusive::check),
    ("share-acked", share::acked::check),
    ("share-progress", share::progress::check),
    ("authenticated", access::authenticated::check),
    ("authorized", access::authorized::check),
    ("quota", access::quota::check),
    ("well-formed", well_formed::check),
    ("liveness", liveness::check),
    ("tier-isolated", store::check),
    ("quiet-timeouts", timeouts::check),
    ("latency", latency::check),
    ("undisturbed", undisturbed::check),
    ("bounded", bounded::check),
    ("permits-whole", permits::check),
];

/// The most violations reported per checker.
const VIOLATIONS_MAX: usize = 5;

/// Runs all checkers over a history, in a fixed order.
pub fn violations(events: &[Event], ctx: &CheckContext) -> Vec<Violation> {
    let log = Log::new(events);
    let mut violations = vec![];
    for (checker, check) in CHECKERS {
        let details = check(&log, ctx);
        let more = details.len().saturating_sub(VIOLATIONS_MAX);
        violations
            .extend(details.into_iter().take(VIOLATIONS_MAX).map(|detail| Violation { checker, detail }));
        if more > 0 {
            violations.push(Violation { checker, detail: format!("and {more} more") });
        }
    }
    violations
}
