//! An encoded response, with the shared memory that it holds until it is sent.

use bytes::{Bytes, BytesMut};
use norn_env::disk::File;
use norn_node::budgets::{Holdings, LongResponses, Reservation};
use norn_partition::remote::Shortage;
use norn_protocol::fetch::Part;

/// An encoded response with its size prefix, or the reason why there is none. The records of a Fetch remain file
/// ranges until they are sent.
#[derive(Debug)]
pub(crate) struct Response {
    pub(super) parts: Result<Vec<Part<File>>, Unsent>,
    pub(super) reservation: Option<Box<Reservation>>,
    /// The bytes of its records. They are in files, or have their own budgets.
    record_bytes: u64,
    /// Signals when the cache that holds the response's tiered records is short of memory.
    pub(super) shortage: Option<Shortage>,
}

/// Why the connection is closed in place of a response.
#[derive(Debug)]
pub(super) enum Unsent {
    Broken(String),
    Withheld(&'static str),
}

impl Response {
    fn new(parts: Result<Vec<Part<File>>, Unsent>) -> Self {
        Response { parts, reservation: None, record_bytes: 0, shortage: None }
    }

    pub fn bytes(bytes: Bytes) -> Self {
        Response::parts(vec![Part::Bytes(bytes)])
    }

    pub fn parts(parts: Vec<Part<File>>) -> Self {
        Response::new(Ok(parts))
    }

    /// Keeps the reservation in which the response was built until the response is sent.
    pub fn holding(self, reservation: Reservation) -> Self {
        Response { reservation: reservation.complete().map(Box::new), ..self }
    }

    /// States how many of the response's bytes are records.
    pub fn with_record_bytes(self, record_bytes: u64) -> Self {
        Response { record_bytes, ..self }
    }

    /// Returns whether the response may wait for its client: it is short, or it has its memory. Otherwise it must be
    /// [admitted](Self::admit).
    pub(super) fn try_admit(&mut self, holdings: &Holdings) -> bool {
        let bytes = self.bytes_without_records();
        if let Some(reservation) = &mut self.reservation {
            if reservation.covers(bytes) {
                reservation.hand_over(bytes, holdings);
                return true;
            }
            self.reservation = None;
        }
        !LongResponses::is_long(bytes)
    }

    /// Waits for the memory of a long response. The caller keeps the memory of the request meanwhile, which holds back the
    /// requests that would make more such responses.
    pub(super) async fn admit(self, memory: &LongResponses, holdings: &Holdings) -> Self {
        let bytes = self.bytes_without_records();
        let mut reservation = memory.reservation();
        if !reservation.reserve(bytes).await {
            return Response::without_memory();
        }
        reservation.hand_over(bytes, holdings);
        self.holding(reservation)
    }

    fn bytes_without_records(&self) -> usize {
        self.size().saturating_sub(self.record_bytes) as usize
    }

    /// A long response that got no memory in time. The connection is closed, and the client retries.
    pub fn without_memory() -> Self {
        Response::withheld("no memory for a long response became free in time (queued.max.request.bytes)")
    }

    /// Marks a response with tiered records. During this shortage, the peer must read the response or is disconnected.
    pub fn yielding_to(self, shortage: Option<Shortage>) -> Self {
        Response { shortage, ..self }
    }

    /// The response's size in memory, without file ranges.
    pub fn memory(&self) -> usize {
        let bytes = |part: &Part<File>| match part {
            Part::Bytes(bytes) => bytes.len(),
            Part::File { .. } => 0,
        };
        self.parts.as_ref().map_or(0, |parts| parts.iter().map(bytes).sum())
    }

    /// The response's size on the wire.
    pub fn size(&self) -> u64 {
        self.parts.as_ref().map_or(0, |parts| parts.iter().map(Part::len).sum())
    }

    /// Returns the bytes of a response without records, after its size prefix. An error is the reason why there is no response.
    pub fn into_frame(self) -> Result<Bytes, String> {
        let mut joined = BytesMut::with_capacity(self.memory());
        let parts = self.parts.map_err(|unsent| match unsent {
            Unsent::Broken(reason) => reason,
            Unsent::Withheld(reason) => reason.to_owned(),
        })?;
        for part in parts {
            let Part::Bytes(bytes) = part else { return Err("the response has records".to_owned()) };
            joined.extend_from_slice(&bytes);
        }
        Ok(joined.freeze().slice(size_of::<i32>()..))
    }

    /// Changes the first part of the response, which is the whole response unless it has records.
    pub fn with_first_part(mut self, change: impl FnOnce(Bytes) -> Bytes) -> Self {
        if let Ok([Part::Bytes(first), ..]) = self.parts.as_deref_mut() {
            *first = change(std::mem::take(first));
        }
        self
    }

    /// A response that could not be encoded, because it exceeds its limit or because of a bug in this broker. The connection is closed.
    pub fn broken(reason: String) -> Self {
        Response::new(Err(Unsent::Broken(reason)))
    }

    /// Creates a response that the client is no longer allowed to receive. The connection is closed after the earlier responses.
    pub fn withheld(reason: &'static str) -> Self {
        Response::new(Err(Unsent::Withheld(reason)))
    }
}
