//! Decodes Produce requests (versions 0 to 13) without the `kafka-protocol` crate. Record batches and names remain
//! slices of the frame, so that records are not copied between the socket's buffer and the log. The tests compare the
//! result with the crate's decoder.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use crate::ApiKey;
use crate::layout::ELEMENTS_MAX;
use crate::request::{RequestError, RequestHead};
use crate::types::{PartitionIndex, TopicId};
use crate::wire::{Reader, WireError};

const TRANSACTIONS_FROM: i16 = 3;
const FLEXIBLE_FROM: i16 = 9;
const TOPIC_IDS_FROM: i16 = 13;

/// A Produce request of any served version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProduceRequest {
    /// The transactional id, if the producer has one.
    pub transactional_id: Option<StrBytes>,
    /// When the client expects a response: 0 never, 1 after the leader's write, -1 after all in-sync replicas
    /// have written. Other values are errors.
    pub acks: i16,
    /// How long the broker may wait for the replicas, in ms.
    pub timeout_ms: i32,
    /// The topics to append to.
    pub topics: Vec<ProduceTopic>,
}

/// A topic of a Produce request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProduceTopic {
    /// The topic's name or id.
    pub topic: TopicRef,
    /// The partitions to append to.
    pub partitions: Vec<ProducePartition>,
}

/// A reference to a topic: its name, or its id from version 13 on (KIP-516).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TopicRef {
    /// The topic's name.
    Name(StrBytes),
    /// The topic's id.
    Id(TopicId),
}

/// A partition of a Produce request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProducePartition {
    /// The partition's index.
    pub index: PartitionIndex,
    /// The undecoded record batch, for [`crate::batch::produced_batch`]. Before version 3 it may be a message set.
    pub records: Option<Bytes>,
}

impl TopicRef {
    /// Returns the name, if the reference has one, and the id or [`TopicId::NONE`].
    pub fn name_or_id(&self) -> (Option<&str>, TopicId) {
        match self {
            TopicRef::Name(name) => (Some(name.as_str()), TopicId::NONE),
            TopicRef::Id(id) => (None, *id),
        }
    }

    /// Returns a copy that does not keep the request's frame in memory.
    pub fn into_owned(self) -> TopicRef {
        match self {
            TopicRef::Name(name) => TopicRef::Name(StrBytes::from_string(name.as_str().to_owned())),
            TopicRef::Id(id) => TopicRef::Id(id),
        }
    }
}

impl ProduceRequest {
    /// Decodes the body of a Produce request of a supported version.
    pub fn decode(version: i16, body: &Bytes) -> Result<ProduceRequest, WireError> {
        let flexible = version >= FLEXIBLE_FROM;
        let mut decoder = Decoder { reader: Reader::new(body), version, flexible, elements: 0 };
        decoder.request()
    }
}

impl RequestHead {
    /// Decodes the body of a Produce request.
    pub fn decode_produce(&self) -> Result<ProduceRequest, RequestError> {
        assert_eq!(self.key, ApiKey::Produce as i16, "the request's API key is Produce");
        let api = self.api()?;
        ProduceRequest::decode(self.version, &self.body).map_err(|error| RequestError::Body {
            key: api.key,
            version: self.version,
            reason: error.to_string(),
        })
    }
}

/// Returns the first partition in a Produce request, from the first bytes of its frame. Returns `None` if they are malformed or
/// end before it.
pub fn first_partition(prefix: &[u8]) -> Option<(TopicRef, PartitionIndex)> {
    peek(prefix, |decoder| {
        let flexible = decoder.flexible;
        let reader = &mut decoder.reader;
        reader.i16().ok()?;
        reader.i32().ok()?;
        reader.long_len(flexible).ok().flatten().filter(|topics| *topics > 0)?;
        let topic = decoder.topic_ref().ok()?;
        let reader = &mut decoder.reader;
        reader.long_len(flexible).ok().flatten().filter(|partitions| *partitions > 0)?;
        Some((topic, PartitionIndex(reader.i32().ok()?)))
    })
}

/// Returns the `acks` of a Produce request from the first bytes of its frame, like [`first_partition`].
pub fn acks(prefix: &[u8]) -> Option<i16> {
    peek(prefix, |decoder| decoder.reader.i16().ok())
}

/// Lets `read` decode what follows the transactional id in the first bytes of a frame.
fn peek<T>(prefix: &[u8], read: impl FnOnce(&mut Decoder<'_>) -> Option<T>) -> Option<T> {
    let head = RequestHead::parse(Bytes::copy_from_slice(prefix)).ok()?;
    if head.key != ApiKey::Produce as i16 || head.api().is_err() {
        return None;
    }
    let flexible = head.version >= FLEXIBLE_FROM;
    let reader = Reader::new(&head.body);
    let mut decoder = Decoder { reader, version: head.version, flexible, elements: 0 };
    decoder.transactional_id().ok()?;
    read(&mut decoder)
}

struct Decoder<'a> {
    reader: Reader<'a>,
    version: i16,
    flexible: bool,
    elements: usize,
}

impl Decoder<'_> {
    fn request(&mut self) -> Result<ProduceRequest, WireError> {
        let request = ProduceRequest {
            transactional_id: self.transactional_id()?,
            acks: self.reader.i16()?,
            timeout_ms: self.reader.i32()?,
            topics: self.array(Self::topic)?,
        };
        self.tags()?;
        Ok(request)
    }

    fn transactional_id(&mut self) -> Result<Option<StrBytes>, WireError> {
        match self.version {
            TRANSACTIONS_FROM.. => self.reader.string(self.flexible),
            _ => Ok(None),
        }
    }

    fn topic(&mut self) -> Result<ProduceTopic, WireError> {
        let topic = self.topic_ref()?;
        let topic = ProduceTopic { topic, partitions: self.array(Self::partition)? };
        self.tags()?;
        Ok(topic)
    }

    fn topic_ref(&mut self) -> Result<TopicRef, WireError> {
        if self.version >= TOPIC_IDS_FROM {
            return Ok(TopicRef::Id(TopicId(self.reader.uuid()?)));
        }
        let name = self.reader.string(self.flexible)?;
        name.map(TopicRef::Name).ok_or(WireError::NegativeLength)
    }

    fn partition(&mut self) -> Result<ProducePartition, WireError> {
        let index = PartitionIndex(self.reader.i32()?);
        let records = match self.reader.long_len(self.flexible)? {
            None => None,
            Some(len) => Some(self.reader.take_bytes(len)?),
        };
        self.tags()?;
        Ok(ProducePartition { index, records })
    }

    /// Decodes an array whose elements take at least three bytes each. The remaining bytes bound the reserved memory.
    fn array<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        let len = self.reader.long_len(self.flexible)?.ok_or(WireError::NegativeLength)?;
        if len > self.reader.remaining() / 3 {
            return Err(WireError::Truncated);
        }
        self.elements += len;
        if self.elements > ELEMENTS_MAX {
            return Err(WireError::TooManyElements);
        }
        let mut all = Vec::with_capacity(len);
        for _ in 0..len {
            all.push(element(self)?);
        }
        Ok(all)
    }

    fn tags(&mut self) -> Result<(), WireError> {
        if self.flexible { self.reader.skip_tags() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
