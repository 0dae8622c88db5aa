//! What checkers need to know beyond the clients' observations.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::degradations::Degradations;
use super::event::printed_id;
use super::event::{Span, TopicPartition};
use super::store::StoreFacts;

/// The longest time that a broker may take after a fault to learn of a metadata change.
const METADATA_LAG: Duration = Duration::from_secs(5);
/// The longest time for which a deposed leader may still answer requests.
const ISOLATION_MAX: Duration = Duration::from_secs(40);
/// The shortest lag that [`CheckContext::metadata_lags`] records.
pub const NOTED_LAG_MIN: Duration = Duration::from_millis(20);

/// The faults and restarts of a run. Times are virtual, from the start of the history ([`super::History::now`]).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CheckContext {
    /// When unsynced bytes may have been lost: power losses, and periods with failing writes or fsyncs. Lost records are then
    /// tolerated, but only in topics with `flush.mode=async`. In a cluster, each period lasts until the broker is back, since
    /// other replicas serve the records until then.
    pub losses: Vec<RangeInclusive<Duration>>,
    /// The losses that an operator has accepted.
    #[serde(default)]
    pub declared_losses: Vec<DeclaredLoss>,
    /// The batches with injected bit flips. Errors are tolerated only at the offsets of these batches.
    pub flips: Vec<Flip>,
    /// When broker processes ended, for any reason, and when their successors started, with the broker's index. A new process
    /// verifies stored bytes before it serves them.
    pub restarts: Vec<(usize, Duration)>,
    /// When faults were active that may delay responses.
    pub fault_spans: Vec<FaultSpan>,
    /// How long each fault had effects. This is known only in simulated runs. With `None`, checks allow the maximum recovery time
    /// after each fault.
    #[serde(default)]
    pub causes: Option<Causes>,
    /// The brokers, links and partitions that the faults affected. With `None`, each fault is assumed to affect all requests.
    #[serde(rename = "troubles", default)]
    pub degradations: Option<Degradations>,
    /// The facts about the object store. `None` without tiered storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreFacts>,
    /// How long a response may take without faults, beyond what its request allows: before and after the end of all faults.
    pub latencies_max: [Duration; 2],
    /// The additional transfer time allowed per MiB of a response.
    #[serde(default)]
    pub transfer_of_mib_max: Duration,
    /// An upper bound for the brokers' wall clocks at the start of the history, in Unix ms. No clock ever exceeds this value plus
    /// the history's elapsed time. `None` if no bound is known.
    pub clock_max_ms: Option<i64>,
    /// When all faults ended.
    pub healed: Duration,
    /// When each broker was suspended, or lacked a working link to another broker.
    pub isolations: Vec<(usize, RangeInclusive<Duration>)>,
    /// When each broker lacked metadata that another broker had applied. This is known only in simulated runs.
    #[serde(default)]
    pub metadata_lags: Vec<(usize, RangeInclusive<Duration>)>,
    /// Whether there is a single broker. Then high watermarks are compared across clients too, not only within each.
    pub single_broker: bool,
    /// Whether a Fetch response may report a high watermark from before its records were read, as Apache Kafka does. Norn reports
    /// the high watermark that limited the read.
    #[serde(default)]
    pub has_early_high_watermark: bool,
    /// Whether partitions have several replicas, so that a corrupt replica can be repaired from another.
    pub is_replicated: bool,
}

/// An expected loss: records that were deliberately dropped by an unclean election, a disaster recovery or a topic deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredLoss {
    pub topic: String,
    pub partition: i32,
    /// All records below this offset remain. With `i64::MAX`, only an open transaction may be aborted.
    pub first: i64,
    /// The period from the election until the former leader can no longer answer.
    pub span: RangeInclusive<Duration>,
}

/// A period in which a fault may delay responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultSpan {
    /// The affected client; `None` stands for all.
    pub client: Option<u32>,
    pub span: RangeInclusive<Duration>,
}

/// The faults and other events that may explain a client's errors and delays.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Causes {
    /// For each fault, election or topic creation, the period from its start until the cluster was seen to have recovered.
    pub spans: Vec<FaultSpan>,
    /// The start of the first fault or election.
    pub first_fault: Option<Duration>,
    /// The start of the first fault whose effects may show at any later time.
    pub lasting_since: Option<Duration>,
    /// The smallest `connections.max.idle.ms`.
    pub idle_max: Duration,
}

impl Causes {
    /// Whether a fault or another cause affected this client during the span. With `None`, any client counts.
    pub fn explain(&self, client: Option<u32>, span: Span) -> bool {
        let is_disruptive =
            |cause: &&FaultSpan| client.is_none() || cause.client.is_none() || cause.client == client;
        self.lasting_since.is_some_and(|since| since <= span.done)
            || self.spans.iter().filter(is_disruptive).any(|cause| cause.meets(span))
    }

    /// Whether there was a fault or an election up to this time.
    pub fn had_fault(&self, by: Duration) -> bool {
        self.first_fault.is_some_and(|first| first <= by)
    }
}

impl FaultSpan {
    fn meets(&self, span: Span) -> bool {
        *self.span.start() <= span.done && *self.span.end() >= span.sent
    }
}

/// A batch with a flipped bit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flip {
    /// The index of the broker whose disk has the corrupt batch.
    pub broker: usize,
    pub topic: String,
    /// The topic's id as Kafka prints it: the flip does not affect another topic of the same name.
    pub topic_id: String,
    pub partition: i32,
    /// The offsets of the whole batch, since none of its records can be trusted.
    pub offsets: RangeInclusive<i64>,
    pub at: Duration,
}

impl Flip {
    /// Whether the batch belongs to this partition.
    pub fn covers(&self, tp: &TopicPartition) -> bool {
        let same_topic = tp.id.is_nil() || printed_id(tp.id) == self.topic_id;
        *self.topic == *tp.topic && self.partition == tp.partition && same_topic
    }
}

impl CheckContext {
    /// Returns how long a request sent at `sent` may take without faults, in addition to its own wait time.
    pub fn latency_max(&self, sent: Duration) -> Duration {
        self.latencies_max[usize::from(sent >= self.healed)]
    }

    /// Whether unsynced bytes may have been lost between the two times.
    pub fn lost_between(&self, from: Duration, to: Duration) -> bool {
        self.losses.iter().any(|loss| *loss.start() <= to && *loss.end() >= from)
    }

    /// Whether the topic has an expected loss at this time or later.
    pub(super) fn has_given_up(&self, topic: &str, since: Duration) -> bool {
        self.declared_losses.iter().any(|loss| loss.topic == topic && since <= *loss.span.end())
    }

    /// The flips that affect this offset, up to `by`.
    fn flips<'a>(
        &'a self,
        tp: &'a TopicPartition,
        offset: i64,
        by: Duration,
    ) -> impl Iterator<Item = &'a Flip> + 'a {
        let here = self.flips.iter().filter(move |flip| flip.at <= by && flip.offsets.contains(&offset));
        here.filter(|flip| flip.covers(tp))
    }

    /// Whether a flip affected this offset by then.
    pub fn flipped(&self, tp: &TopicPartition, offset: i64, by: Duration) -> bool {
        self.flips(tp, offset, by).next().is_some()
    }

    /// Whether a flip affected any offset of this partition by then.
    pub fn has_flip(&self, tp: &TopicPartition, by: Duration) -> bool {
        self.flips.iter().any(|flip| flip.at <= by && flip.covers(tp))
    }

    /// The number of these offsets that flips affect.
    pub fn count_flipped(&self, tp: &TopicPartition, offsets: Range<i64>) -> u64 {
        if self.flips.iter().any(|flip| flip.covers(tp)) {
            offsets.filter(|offset| self.flipped(tp, *offset, Duration::MAX)).count() as u64
        } else {
            0
        }
    }

    /// Returns the time up to which acknowledged metadata changes must be visible to a request sent at `sent`.
    ///
    /// With a single broker, changes are visible at once. In a cluster, brokers learn of changes with a short delay. Returns
    /// `None` while faults may prevent them from learning of changes at all.
    pub fn known_by(&self, sent: Duration) -> Option<Duration> {
        if self.single_broker {
            return Some(sent);
        }
        if let Some(known) = self.known_when_recovered(sent) {
            return Some(known);
        }
        let healed = self.fault_spans.iter().map(|span| *span.span.end()).max().unwrap_or_default();
        (sent >= healed + METADATA_LAG).then(|| sent - METADATA_LAG)
    }

    /// The time up to which all brokers had applied the metadata at `at`, if the cluster had recovered from all faults by then.
    fn known_when_recovered(&self, at: Duration) -> Option<Duration> {
        if !self.is_quiet(None, Span { sent: at, done: at }) {
            return None;
        }
        let lags = self.metadata_lags.iter().filter(|(_, lag)| lag.contains(&at));
        Some(lags.map(|(_, lag)| *lag.start()).fold(at.saturating_sub(NOTED_LAG_MIN), Duration::min))
    }

    /// Whether a fault that ended at `end` may still have effects at `at`. It may until the cluster is seen to have recovered, or
    /// until `limit` has passed.
    pub fn is_disruptive(&self, end: Duration, at: Duration, limit: Duration) -> bool {
        let at_that_time = Span { sent: at, done: at };
        at <= end || (at <= end + limit && !self.is_quiet(None, at_that_time))
    }

    /// Returns the time up to which the responding broker certainly knew the current leaders. This is the time of the request, or
    /// the earlier time at which the broker became isolated or began to lag.
    pub fn informed_until(&self, broker: usize, span: Span) -> Duration {
        if self.single_broker {
            return span.sent;
        }
        let lags = self.metadata_lags.iter().filter(|(of, lag)| *of == broker && lag.contains(&span.sent));
        let current_until = lags.map(|(_, lag)| *lag.start()).min().unwrap_or(span.sent);
        // Goes backwards in time, since an isolation may begin before the broker has caught up after the previous one.
        let isolations = self.isolations.iter().rev().filter(|(of, _)| *of == broker);
        isolations.fold(current_until, |until, (_, isolation)| {
            let is_disruptive =
                *isolation.start() <= span.done && self.is_disruptive(*isolation.end(), until, METADATA_LAG);
            if is_disruptive { until.min(*isolation.start()) } else { until }
        })
    }

    /// Returns the time up to which any broker that answers this request knows all acknowledged record deletions. A deposed
    /// leader that a fault has isolated does not know the later deletions.
    pub fn deletions_known_by(&self, span: Span) -> Duration {
        if self.single_broker {
            return span.sent;
        }

        let limit = span.sent.saturating_sub(ISOLATION_MAX);
        let Some(causes) = &self.causes else { return limit };
        let mut at = span.sent;
        // Goes backwards in time, since a fault may begin before the cluster has recovered from the previous one.
        while let Some(cause) =
            causes.spans.iter().find(|span| *span.span.start() < at && at <= *span.span.end())
        {
            at = *cause.span.start();
        }
        self.known_when_recovered(at.saturating_sub(Duration::from_nanos(1)))
            .map_or(limit, |known| known.max(limit))
    }

    /// Whether a process of this broker ended or began between the two times.
    pub fn restarted_between(&self, broker: usize, from: Duration, to: Duration) -> bool {
        self.restarts.iter().any(|(ended, at)| *ended == broker && (from..=to).contains(at))
    }
}
