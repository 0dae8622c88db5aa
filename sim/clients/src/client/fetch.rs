//! Fetch requests with or without a session (KIP-227), and the decoding of their responses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::AbortedTransaction;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use uuid::Uuid;

use super::{Aborted, topic_name};

/// The first versions with fetch sessions and with topic ids.
const SESSIONS: i16 = 7;
const BY_ID: i16 = 13;

/// Errors after which a new session must start.
const SESSION_ID_NOT_FOUND: i16 = 70;
const INVALID_SESSION_EPOCH: i16 = 71;

/// The size limits and the waiting time of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchLimits {
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    pub max_bytes: i32,
    pub partition_max_bytes: i32,
}

/// Where a partition is read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchFrom {
    pub topic_id: Uuid,
    pub offset: i64,
    /// The leader epoch that the reader knows; -1 for none.
    pub leader_epoch: i32,
}

/// Creates the Fetch requests of one connection, all of one version.
#[derive(Default)]
pub struct Fetcher {
    version: i16,
    sessions: bool,
    session: i32,
    epoch: i32,
    /// The positions that the broker's session contains.
    sent_positions: BTreeMap<(String, i32), FetchFrom>,
    ids: BTreeMap<Uuid, String>,
}

/// The response for one partition.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub topic: String,
    pub partition: i32,
    pub error: i16,
    pub high_watermark: i64,
    /// The log start offset; -1 in versions without this field.
    pub log_start: i64,
    pub last_stable: i64,
    pub aborted: Vec<Aborted>,
    pub records: Bytes,
    /// The preferred read replica; -1 for none.
    pub preferred: i32,
}

impl Fetcher {
    /// Creates requests of this version; with sessions if requested and supported.
    pub fn new(version: i16, sessions: bool) -> Self {
        Self { version, sessions: sessions && version >= SESSIONS, ..Self::default() }
    }

    /// Creates requests of this version that open no fetch session.
    pub(crate) fn without_sessions(version: i16) -> Self {
        Self { version, sessions: false, ..Self::default() }
    }

    /// Creates requests of this version that use a fetch session, if the version supports that.
    pub(crate) fn with_sessions(version: i16) -> Self {
        Self::new(version, true)
    }

    /// The version of all its requests.
    pub fn version(&self) -> i16 {
        self.version
    }

    /// Creates a request for these positions, by topic and partition. Within a session it contains only
    /// changes.
    pub fn request(
        &mut self,
        want: &BTreeMap<(String, i32), FetchFrom>,
        limits: FetchLimits,
    ) -> FetchRequest {
        for ((topic, _), from) in want {
            self.ids.insert(from.topic_id, topic.clone());
        }

        let incremental = self.sessions && self.epoch > 0;
        let news =
            want.iter().filter(|(key, from)| !incremental || self.sent_positions.get(*key) != Some(from));
        let mut topics: BTreeMap<&str, FetchTopic> = BTreeMap::new();
        for ((topic, partition), from) in news {
            let part = FetchPartition::default()
                .with_partition(*partition)
                .with_fetch_offset(from.offset)
                .with_current_leader_epoch(from.leader_epoch)
                .with_partition_max_bytes(limits.partition_max_bytes);
            let of_topic = topics.entry(topic).or_insert_with(|| match self.version {
                BY_ID.. => FetchTopic::default().with_topic_id(from.topic_id),
                _ => FetchTopic::default().with_topic(topic_name(topic)),
            });
            of_topic.partitions.push(part);
        }

        let forgotten = if incremental { self.forgotten(want) } else { vec![] };
        self.sent_positions = want.clone();
        let (session, epoch) = if self.sessions { (self.session, self.epoch) } else { (0, -1) };
        FetchRequest::default()
            .with_max_wait_ms(limits.max_wait_ms)
            .with_min_bytes(limits.min_bytes)
            .with_max_bytes(limits.max_bytes)
            .with_session_id(session)
            .with_session_epoch(epoch)
            .with_topics(topics.into_values().collect())
            .with_forgotten_topics_data(forgotten)
    }

    /// Returns the request that closes the session, if there is one. Like the Java consumer's request, it allows the broker to
    /// wait for records.
    pub fn close(&self, max_wait_ms: i32) -> Option<FetchRequest> {
        let request = FetchRequest::default().with_session_id(self.session).with_session_epoch(-1);
        (self.session != 0).then(|| request.with_max_wait_ms(max_wait_ms).with_min_bytes(1))
    }

    fn forgotten(&self, want: &BTreeMap<(String, i32), FetchFrom>) -> Vec<ForgottenTopic> {
        let gone: BTreeSet<_> = self.sent_positions.keys().filter(|key| !want.contains_key(*key)).collect();
        let forget = |(topic, partition): &(String, i32)| {
            let of_topic = ForgottenTopic::default().with_partitions(vec![*partition]);
            match self.version {
                BY_ID.. => {
                    let id =
                        self.ids.iter().find(|(_, name)| *name == topic).map_or(Uuid::nil(), |(id, _)| *id);
                    of_topic.with_topic_id(id)
                }
                _ => of_topic.with_topic(topic_name(topic)),
            }
        };
        gone.into_iter().map(forget).collect()
    }

    /// Decodes a response, or returns its top-level error. After a session error the next request starts a new
    /// session.
    pub fn take(&mut self, response: FetchResponse) -> Result<Vec<Fetched>, i16> {
        match response.error_code {
            0 => {}
            SESSION_ID_NOT_FOUND | INVALID_SESSION_EPOCH => {
                self.session = 0;
                self.epoch = 0;
                self.sent_positions.clear();
                return Ok(vec![]);
            }
            other => return Err(other),
        }
        if self.sessions {
            self.session = response.session_id;
            // Session id 0 means that the broker's session cache is full.
            self.epoch = match (response.session_id, self.epoch) {
                (0, _) => 0,
                (_, i32::MAX) => 1,
                (_, epoch) => epoch + 1,
            };
        }

        let aborted = |txn: &AbortedTransaction| Aborted {
            first_offset: txn.first_offset,
            producer_id: txn.producer_id.0,
        };
        let mut fetched = vec![];
        for topic in response.responses {
            let name = match self.version {
                BY_ID.. => self.ids.get(&topic.topic_id).cloned().unwrap_or_default(),
                _ => topic.topic.to_string(),
            };
            fetched.extend(topic.partitions.into_iter().map(|part| Fetched {
                topic: name.clone(),
                partition: part.partition_index,
                error: part.error_code,
                high_watermark: part.high_watermark,
                log_start: part.log_start_offset,
                last_stable: part.last_stable_offset,
                aborted: part.aborted_transactions.iter().flatten().map(aborted).collect(),
                records: part.records.unwrap_or_default(),
                preferred: part.preferred_read_replica.0,
            }));
        }
        for part in fetched.iter().filter(|part| part.error != 0) {
            // The broker's session still contains the partition, so the next request must either resend it or list it as
            // forgotten.
            if let Some(sent) = self.sent_positions.get_mut(&(part.topic.clone(), part.partition)) {
                sent.offset = -1;
            }
        }
        Ok(fetched)
    }
}
