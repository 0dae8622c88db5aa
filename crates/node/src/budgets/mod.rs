//! The memory budgets for requests and responses. Each class of requests and each log directory has its own, so a hanging
//! disk or a class with large requests does not delay others. The [`MemoryPlan`] gives their sizes.

mod decoded;
mod holdings;
mod long_responses;
mod plan;

use std::sync::Arc;

use bytes::Bytes;
pub(crate) use decoded::DecodedRequests;
pub use decoded::{Charge, ConnectionMemory};
pub(crate) use holdings::Held;
pub use holdings::Holdings;
pub use long_responses::{LongResponses, Reservation};
use norn_env::budget::Budget;
use norn_log::Decoding;
pub use plan::MemoryPlan;
pub(crate) use plan::{COORDINATOR_STATE_SETTING, PRODUCER_STATE_SETTING};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// The number of request patterns that are matched concurrently. Each keeps a core busy.
const MATCHING_THREADS: u64 = 1;

/// The memory and thread budgets of a broker's requests. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Budgets(Arc<Classes>);

#[derive(Debug)]
struct Classes {
    requests: Budget,
    large: Budget,
    decoded: DecodedRequests,
    request_bytes_max: u64,
    share_partitions_max: Option<u64>,
    /// Path and budget of each open log directory.
    data: Vec<(String, Budget)>,
    /// The budgets for conversions, in the same order.
    conversions: Vec<Conversions>,
    responses: Budget,
    long_responses: LongResponses,
    copies: Budget,
    fetch_sessions: Budget,
    share_sessions: Budget,
    decoding: Decoding,
    matching: Budget,
}

/// The memory of one log directory for recompression and for clients before Kafka 0.11, in addition to `queued.max.request.bytes`.
#[derive(Debug)]
struct Conversions {
    produce: Budget,
    fetch: Budget,
}

impl Budgets {
    /// `dirs` are the paths of the open log directories.
    pub fn new(plan: MemoryPlan, dirs: impl IntoIterator<Item = String>) -> Self {
        let is_small = norn_env::buggify!("budgets are small", 1.0);
        let plan = if is_small { plan.with_requests(plan.requests() >> 9) } else { plan };
        let total = plan.requests();
        let share = plan.data();
        let dirs: Vec<String> = dirs.into_iter().collect();
        let data =
            |dir: String| (dir.clone(), Budget::new(format!("the memory for records of {dir}"), share));
        let conversions = |dir: &String| Conversions {
            produce: Budget::new(format!("the memory for converted batches of {dir}"), share / 2),
            fetch: Budget::new(format!("the memory to convert batches of {dir} in"), share / 2),
        };
        Budgets(Arc::new(Classes {
            conversions: dirs.iter().map(conversions).collect(),
            requests: Budget::new("the memory for small requests", total / 8),
            large: Budget::new("the memory for large requests", total / 8 * 3),
            decoded: DecodedRequests::new(plan.decoded()),
            request_bytes_max: plan.request_max(),
            share_partitions_max: plan.share_partitions_max(),
            data: dirs.into_iter().map(data).collect(),
            responses: Budget::new("the memory for responses", plan.responses()),
            long_responses: LongResponses::new(plan.long_responses()),
            copies: Budget::new("the memory for copies of compacted records", total / 4),
            fetch_sessions: Budget::new("the memory for fetch sessions", plan.sessions()),
            share_sessions: Budget::new("the memory for share sessions", plan.sessions()),
            decoding: Decoding::new(plan.decoders()),
            matching: Budget::new("the threads that match patterns", MATCHING_THREADS),
        }))
    }

    /// Returns the budget for small requests, held until their handlers return. They are only counted and never wait, since a
    /// connection has one at a time, which bounds their number.
    pub fn requests(&self) -> &Budget {
        &self.0.requests
    }

    /// Returns the budget for large requests other than Produce, held from when their size is known until their handlers return.
    /// It also covers a Produce whose log directory is unknown.
    pub fn large(&self) -> &Budget {
        &self.0.large
    }

    /// Returns the budgets for decoded requests, held until their responses are encoded.
    pub fn decoded(&self) -> &DecodedRequests {
        &self.0.decoded
    }

    /// The most memory that one request may need, as a frame or decoded.
    pub fn request_bytes_max(&self) -> u64 {
        self.0.request_bytes_max
    }

    /// The most share-partitions for which the node has memory, if its memory is known.
    pub fn share_partitions_max(&self) -> Option<u64> {
        self.0.share_partitions_max
    }

    /// Returns the budget for fetch sessions, held until they end.
    pub fn fetch_sessions(&self) -> &Budget {
        &self.0.fetch_sessions
    }

    /// Returns the budget for share sessions, held until they end.
    pub fn share_sessions(&self) -> &Budget {
        &self.0.share_sessions
    }

    /// Returns the budget for Produce data of the log directory `dir`: large requests from when their size is known, and the
    /// records of small ones.
    pub fn data(&self, dir: usize) -> Option<&Budget> {
        self.0.data.get(dir).map(|(_, budget)| budget)
    }

    /// Returns the budget for batches converted to another codec or format, held until they are written to the log directory `dir`. Their
    /// requests may hold all of [`data`](Self::data), so waiting for that budget could deadlock.
    pub fn produce_conversion(&self, dir: usize) -> Option<&Budget> {
        self.0.conversions.get(dir).map(|conversions| &conversions.produce)
    }

    /// Returns the budget for batches read from the log directory `dir`, held until they are converted into messages, or scanned
    /// for a share group.
    pub fn fetch_conversion(&self, dir: usize) -> Option<&Budget> {
        self.0.conversions.get(dir).map(|conversions| &conversions.fetch)
    }

    /// Returns the budget for responses, held until they are written to the socket.
    pub fn responses(&self) -> &Budget {
        &self.0.responses
    }

    /// Returns the budget for batches copied from compacted segments, held until they are written to the socket. They count as
    /// [responses](Self::responses) too, and may take half of that memory. Each response may copy less than 128 KiB beyond
    /// this budget, so that slow consumers do not starve the others.
    pub fn copies(&self) -> &Budget {
        &self.0.copies
    }

    /// The longest response other than records: `queued.max.request.bytes`, but never less than its default.
    pub fn response_bytes_max(&self) -> usize {
        self.0.long_responses.memory().limit() as usize
    }

    /// Returns the budget for long responses while they are built and sent. It equals the size limit of one
    /// such response.
    pub fn long_responses(&self) -> &LongResponses {
        &self.0.long_responses
    }

    /// The threads that match the patterns of ListTransactions.
    pub fn matching(&self) -> &Budget {
        &self.0.matching
    }

    /// The decompression of records.
    pub fn decoding(&self) -> &Decoding {
        &self.0.decoding
    }

    /// Charges records to the log directory `dir` until their last slice is dropped, which is when the log and the journal no longer
    /// need that buffer. Waits while the budget is exhausted, so the caller sets a deadline.
    pub async fn charge(&self, dir: usize, records: Bytes) -> Bytes {
        match self.data(dir) {
            Some(budget) => {
                let permit = budget.acquire(records.len()).await;
                permit.attach(records)
            }
            None => records,
        }
    }

    fn all(&self) -> impl Iterator<Item = (&'static str, &str, &Budget)> {
        let Classes { requests, large, decoded, data, conversions, responses, copies, decoding, .. } =
            &*self.0;
        let single = [
            ("requests", requests),
            ("large_requests", large),
            ("decoded_requests", &decoded.ordinary),
            ("decoded_large_requests", &decoded.large),
            ("decoded_produce_requests", &decoded.produce),
            ("responses", responses),
            ("copies", copies),
            ("decoding", decoding.memory()),
            ("long_responses", self.long_responses().memory()),
            ("fetch_sessions", self.fetch_sessions()),
            ("share_sessions", self.share_sessions()),
        ];
        let data = data.iter().zip(conversions).flat_map(|((dir, data), Conversions { produce, fetch })| {
            let classes = [("data", data), ("produce_conversion", produce), ("fetch_conversion", fetch)];
            classes.map(|(class, budget)| (class, dir.as_str(), budget))
        });
        single.into_iter().map(|(class, budget)| (class, "", budget)).chain(data)
    }
}

impl Collector for Budgets {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), std::fmt::Error> {
        let help = "Memory limit for requests and responses, in bytes";
        let gauge = encoder.encode_descriptor("norn_budget_bytes", help, None, MetricType::Gauge)?;
        self.encode_each(gauge, |budget| ConstGauge::new(budget.limit() as i64))?;
        let help = "Memory in use for requests and responses, in bytes";
        let gauge = encoder.encode_descriptor("norn_budget_used_bytes", help, None, MetricType::Gauge)?;
        self.encode_each(gauge, |budget| ConstGauge::new(budget.in_flight() as i64))?;
        let help = "How often a request or response had to wait for memory";
        let counter = encoder.encode_descriptor("norn_budget_waits", help, None, MetricType::Counter)?;
        self.encode_each(counter, |budget| ConstCounter::new(budget.waits()))
    }
}

impl Budgets {
    fn encode_each<M: EncodeMetric>(
        &self,
        mut encoder: MetricEncoder,
        metric: impl Fn(&Budget) -> M,
    ) -> Result<(), std::fmt::Error> {
        for (class, dir, budget) in self.all() {
            metric(budget).encode(encoder.encode_family(&[("class", class), ("log_directory", dir)])?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use norn_config::Threads;
    use norn_env::testing::run;

    use super::*;

    fn budgets(dirs: &[&str]) -> Budgets {
        let threads = Threads { workers: 1, replication_connections: 1, disk: Default::default() };
        let plan = MemoryPlan::new(None, Some(1 << 30), threads, dirs.len());
        Budgets::new(plan, dirs.iter().map(|dir| (*dir).to_owned()))
    }

    #[test]
    fn a_hanging_directory_uses_only_its_own_budget() {
        run(|| async {
            let budgets = budgets(&["a", "b"]);
            let used = || budgets.data(0).unwrap().in_flight();
            let share = budgets.data(0).unwrap().limit() as usize;
            let held = budgets.charge(0, Bytes::from(vec![0; share])).await;
            budgets.charge(1, Bytes::from(vec![0; share])).await;
            let mut next = Box::pin(budgets.charge(0, Bytes::from_static(b"x")));
            assert!(futures::poll!(&mut next).is_pending());

            // One remaining slice keeps the permit.
            let slice = held.slice(7..8);
            drop(held);
            assert!(futures::poll!(&mut next).is_pending());
            drop(slice);
            drop(next.await);
            assert_eq!(used(), 0);
        });
    }

    #[test]
    fn metrics_have_a_class_and_a_directory() {
        run(|| async {
            let budgets = budgets(&["/a"]);
            let _held = budgets.charge(0, Bytes::from_static(b"seven b")).await;
            let mut registry = prometheus_client::registry::Registry::default();
            registry.register_collector(Box::new(budgets));
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
            assert!(
                text.contains("norn_budget_used_bytes{class=\"data\",log_directory=\"/a\"} 7\n"),
                "{text}"
            );
            assert!(
                text.contains("norn_budget_used_bytes{class=\"responses\",log_directory=\"\"} 0\n"),
                "{text}"
            );
            assert!(
                text.contains("norn_budget_waits_total{class=\"decoding\",log_directory=\"\"} 0\n"),
                "{text}"
            );
        });
    }
}
