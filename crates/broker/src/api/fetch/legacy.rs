//! Fetch 0 to 3, whose clients read only message formats v0 and v1. The long poll finds ranges of files as for any client. Only
//! then are they read and converted, one partition after another.
//!
//! A converted response stays in memory until its client reads it. So it may use only a fraction of the response memory budget,
//! and is kept short while that budget is exhausted (KAFKA-6927).
//!
//! Before Fetch 3, a message that exceeds the client's limit for a partition arrives truncated. Old
//! consumers advance only by records, so they stop before a gap at the end of a compacted log.

use std::{io, pin::pin};

use bytes::Bytes;
use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Duration},
    disk::File,
    rand,
};
use norn_log::ReadError;
use norn_node::budgets::Budgets;
use norn_partition::partition::Partition;
use norn_protocol::{
    ErrorCode,
    batch::{
        BatchHeader, DECOMPRESSED_MAX, HEADER_LEN,
        message_set::{DownConverted, Format, Stop, down_convert, down_convert_memory},
    },
    fetch::{FetchedPartition, Part},
    types::Offset,
};

use super::{
    ActiveSession, Limits, READS_TIMEOUT,
    collect::{Collector, Partitions},
    hanging::{HangingDirs, unread},
    long_poll,
    subscription::{PartitionRequest, Subscription},
};
use crate::api::{Replicas, Yielder};

/// From this version on, a request limits the whole response, and gets a first message of any length (KIP-74).
const TOTAL_LIMIT_SINCE: i16 = 3;
/// The number of maximum-size responses that fit into the response memory budget.
const RESPONSES_PER_BUDGET: u64 = 4;
/// The length of a response while the memory for responses is exhausted, in bytes. Such a response does not wait for other clients.
const SHORT_RESPONSE: usize = 64 << 10;
/// A first message up to this length in bytes does not wait for memory. This is twice the default of `max.message.bytes`.
const MESSAGE_WITHOUT_WAIT: usize = 2 << 20;
/// How long a longer first message waits for memory. The response is then sent without the message, and the client asks again.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);
/// While responses use this multiple of their memory budget, no message larger than a short response is sent. Otherwise each slow
/// client could hold one.
const OVERDRAFT_MAX: u64 = 3;
/// The delay of a response that omits its message because of [`OVERDRAFT_MAX`], since the client asks again at once.
const OVERDRAFT_PAUSE: Duration = Duration::from_secs(1);

/// Makes the response to one request.
pub(super) struct Converter {
    format: Format,
    has_total_limit: bool,
    budgets: Budgets,
    response: Collector,
    /// The memory of the response, until the connection takes it over.
    permits: Vec<Permit>,
    /// The number of message bytes that the permits still have space for.
    space: usize,
    /// The number of complete messages in the response.
    count: u64,
}

/// Stored batches, of which the first contains the fetch offset.
struct Stored<'a> {
    partition: &'a Partition,
    request: PartitionRequest,
    /// The batches: a file range, or bytes in memory if they are tiered.
    part: Part<File>,
    len: usize,
}

/// The result of converting stored batches for a client.
enum Outcome {
    /// Empty if the response is full.
    Messages(Bytes),
    /// The batches contain no record for the client. The next record is at this offset or later.
    Skipped(Offset),
}

impl Converter {
    /// The converter for this version of Fetch, or `None` if its clients read batches.
    pub fn for_version(version: i16, budgets: &Budgets) -> Option<Box<Converter>> {
        let format = Format::of_fetch(version)?;
        Some(Box::new(Converter {
            format,
            has_total_limit: version >= TOTAL_LIMIT_SINCE,
            budgets: budgets.clone(),
            response: Collector::default(),
            permits: vec![],
            space: 0,
            count: 0,
        }))
    }

    /// Waits for records like any Fetch, and converts them. Old clients advance only by the messages that they get, so the read
    /// continues past batches without messages.
    pub async fn fetch(
        mut self: Box<Self>,
        replicas: &Replicas,
        active: &ActiveSession,
        limits: Limits,
    ) -> Collector {
        let share = self.budgets.responses().limit() / RESPONSES_PER_BUDGET;
        let response_max = share.max(SHORT_RESPONSE as u64);
        let max_bytes = limits.max_bytes.min(response_max);
        let min_bytes = limits.min_bytes.min(max_bytes);
        let reads_until = limits.deadline + READS_TIMEOUT;
        let mut limits = Limits { max_bytes, min_bytes, batch_of_each: true, ..limits };
        // Start at a random partition. Clients without a total size limit do not rotate their partitions, so the first ones would
        // fill every response.
        let count = active.session.lock().subscriptions.len() as u64;
        let first = if self.has_total_limit || count < 2 { 0 } else { 1 + rand::below(count) as u32 };
        if let Some(last) = first.checked_sub(1) {
            active.session.lock().subscriptions.start_after(last);
        }
        loop {
            let Collector { partitions, mut hanging, .. } = long_poll(replicas, active, limits).await;
            let has_skipped =
                self.convert_all(replicas, active, partitions, first, limits, &mut hanging).await;
            if !has_skipped || clock::now() >= reads_until {
                break;
            }
            if self.response.bytes > 0
                || self.response.partitions.values().any(|(_, read)| read.error.is_some())
            {
                limits.deadline = limits.deadline.min(clock::now());
            } else {
                self.permits.clear();
                self.space = 0;
            }
        }
        replicas.metrics.conversions.fetched.inc_by(self.count);
        self.response
    }

    /// Adds the partitions to the response, starting at the slot `first`. Returns whether any partition must be read again at a
    /// later offset.
    async fn convert_all(
        &mut self,
        replicas: &Replicas,
        active: &ActiveSession,
        mut found: Partitions,
        first: u32,
        limits: Limits,
        hanging: &mut HangingDirs,
    ) -> bool {
        let mut yielder = Yielder::default();
        let mut has_skipped = false;
        let later = found.split_off(&first);
        for (slot, (key, mut read)) in later.into_iter().chain(found) {
            yielder.tick().await;
            if self.response.partitions.get(&slot).is_some_and(|(_, done)| !done.records.is_empty()) {
                continue;
            }

            let current = active.session.lock().subscriptions.current(slot);
            if let (Some(part), Some(subscription)) = (read.records.pop(), current) {
                // Yield between partitions, because short conversions run on the executor.
                tokio::task::yield_now().await;
                if let Some(next) =
                    self.convert_partition(replicas, &subscription, part, &mut read, limits, hanging).await
                {
                    let request = PartitionRequest { offset: next, ..subscription.request };
                    active.session.lock().subscriptions.set(key.clone(), request);
                    has_skipped = true;
                }
            }
            self.response.partitions.insert(slot, (key, read));
        }
        has_skipped
    }

    /// Puts the messages of the range `part` into `read`, or an error. Returns the next offset if the range has no message.
    async fn convert_partition(
        &mut self,
        replicas: &Replicas,
        subscription: &Subscription,
        part: Part<File>,
        read: &mut FetchedPartition<File>,
        limits: Limits,
        hanging: &mut HangingDirs,
    ) -> Option<Offset> {
        let Ok(partition) = &subscription.partition else { return None };
        if self.permits.is_empty() {
            self.reserve(limits.max_bytes as usize);
        }

        let stored = Stored { partition, request: subscription.request, len: part.len() as usize, part };
        let outcome = {
            let messages = pin!(self.messages(replicas, &stored));
            hanging.limit(replicas, limits, subscription, messages).await
        };
        let Some(outcome) = outcome else {
            *read = unread(replicas, subscription);
            return None;
        };
        match outcome {
            Ok(Outcome::Messages(messages)) => {
                self.response.bytes += messages.len() as u64;
                read.records.push(Part::Bytes(messages));
            }
            Ok(Outcome::Skipped(next)) => return Some(next),
            Err(error) => read.error = Some(error),
        }
        None
    }

    /// Reserves memory for `len` bytes of messages, or only for a short response if that much is not free.
    fn reserve(&mut self, len: usize) {
        let responses = self.budgets.responses();
        let free = if responses.is_exhausted() { None } else { responses.try_acquire(len) };
        let permit = free.unwrap_or_else(|| responses.acquire_beyond(len.min(SHORT_RESPONSE)));
        // A very small budget must not reduce a consumer to a few messages for each round trip.
        let space_min = len.min(SHORT_RESPONSE);
        self.space = (permit.amount() as usize).max(space_min);
        self.permits.push(permit);
    }

    /// Converts as many records as the partition's limit and the response's space allow.
    async fn messages(&mut self, replicas: &Replicas, stored: &Stored<'_>) -> Result<Outcome, ErrorCode> {
        if self.space == 0 && self.count > 0 {
            return Ok(Outcome::Messages(Bytes::new()));
        }

        let partition_max = stored.request.max_bytes as usize;
        let mut converted = self.convert(stored, self.space.min(partition_max)).await?;
        if let (0, &Stop::Full { offset, len }) = (converted.count, &converted.stop) {
            if len > partition_max && !self.has_total_limit {
                norn_env::sometimes!("a message is too large for an old consumer");
                return Ok(Outcome::Messages(self.format.truncated(offset, len, partition_max)));
            }
            if len as u64 > DECOMPRESSED_MAX {
                return Err(ErrorCode::MessageTooLarge);
            }
            if self.count == 0 {
                // The first message of a response may exceed all limits, or the client would never get it.
                if len > MESSAGE_WITHOUT_WAIT {
                    // Release this response's permits first, because the message may need the whole budget.
                    self.permits = vec![];
                    self.space = 0;
                }
                if let Some(permit) = permit_for_message(self.budgets.responses(), len).await {
                    self.permits.push(permit);
                    converted = self.convert(stored, len).await?;
                }
            }
        }

        // Once the response is full, skip the reads of later partitions.
        let is_full = matches!(converted.stop, Stop::Full { .. }) && self.space < partition_max;
        self.space = if is_full { 0 } else { self.space.saturating_sub(converted.messages.len()) };
        self.count += converted.count;

        // If any messages were converted, they are sent, and the next request gets the error.
        match (converted.count, converted.stop) {
            (0, Stop::End) => Ok(Outcome::Skipped(converted.next)),
            (0, Stop::Corrupt) if matches!(stored.part, Part::Bytes(_)) => Err(ErrorCode::CorruptMessage),
            (0, Stop::Corrupt) => Err(corrupt(replicas, stored.partition, converted.next).await),
            (0, Stop::Malformed(error)) => {
                let reason = format!("the record at offset {} cannot be converted: {error}", converted.next);
                stored.log_error(io::Error::new(io::ErrorKind::InvalidData, reason));
                Err(ErrorCode::CorruptMessage)
            }
            _ => Ok(Outcome::Messages(converted.messages.into())),
        }
    }

    /// Reads about `bytes_max` bytes, but at least one batch, and converts them into at most `bytes_max` bytes of messages.
    async fn convert(&self, stored: &Stored<'_>, bytes_max: usize) -> Result<DownConverted, ErrorCode> {
        let budget =
            self.budgets.fetch_conversion(stored.partition.dir()).ok_or(ErrorCode::KafkaStorageError)?;
        let mut batches = stored.read(bytes_max.max(HEADER_LEN), budget).await?;
        let first_len = BatchHeader::parse(&batches).map_or(0, |header| header.total_len());
        if first_len > batches.len() && first_len <= stored.len {
            // Release the permit first, so that two readers cannot deadlock on each other's permits.
            drop(batches);
            batches = stored.read(first_len, budget).await?;
        }

        let format = self.format;
        let from = stored.request.offset;
        let len = batches.len();
        let decoder_memory = down_convert_memory(&batches);
        let work = move || down_convert(&batches, format, from, bytes_max);
        Ok(self.budgets.decoding().convert(len, decoder_memory, work).await)
    }
}

impl Stored<'_> {
    /// Reads the first `len` bytes. Bytes that are read from a file hold a permit of `budget`.
    async fn read(&self, len: usize, budget: &Budget) -> Result<Bytes, ErrorCode> {
        let len = len.min(self.len);
        let (file, pos) = match &self.part {
            Part::File { file, pos, .. } => (file, *pos),
            Part::Bytes(batches) => return Ok(batches.slice(..len)),
        };
        let permit = budget.acquire(len).await;
        match file.read_at(pos, len).await {
            Ok(bytes) => Ok(permit.attach(bytes)),
            Err(error) => {
                self.log_error(error);
                Err(ErrorCode::KafkaStorageError)
            }
        }
    }

    fn log_error(&self, source: io::Error) {
        let path = match &self.part {
            Part::File { file, .. } => file.path(),
            Part::Bytes(_) => "the object store",
        };
        match ReadError::io(path)(source) {
            // The client asks again, and that read finds the cause.
            ReadError::Truncated => {}
            cause => self.partition.log_read_error(&cause),
        }
    }
}

/// Reserves memory for a message of `len` bytes. Returns `None` on timeout, or while responses are far over their budget.
async fn permit_for_message(responses: &Budget, len: usize) -> Option<Permit> {
    // Check the total usage, not just for a free permit: a connection charges its response over the limit if others are waiting
    // for memory.
    let may_exceed = || len <= SHORT_RESPONSE || responses.in_flight() < responses.limit() * OVERDRAFT_MAX;
    if !may_exceed() {
        clock::idle_for(OVERDRAFT_PAUSE).await;
        return None;
    }
    if len <= MESSAGE_WITHOUT_WAIT {
        return Some(responses.acquire_beyond(len));
    }
    let deadline = clock::now() + MEMORY_TIMEOUT;
    let permit = clock::timeout_at(deadline, responses.acquire(len)).await.ok()?;
    if !may_exceed() {
        return None;
    }
    Some(permit)
}

/// Reports the corrupt batch at `offset` so that it is repaired. Returns the error for the client.
async fn corrupt(replicas: &Replicas, partition: &Partition, offset: Offset) -> ErrorCode {
    let view = partition.view();
    match view.log.corrupt_range(offset).await {
        Ok(Some(range)) if !view.log.is_truncated() => {
            let code = view.corrupt_code(range.first);
            replicas.metrics.corrupt_batch();
            partition.log_read_error(&range.into());
            code
        }
        // The batch has been repaired or truncated since, or the disk fails. The client asks again.
        _ => ErrorCode::KafkaStorageError,
    }
}
