//! Collects the records of one decision into batches, and applies each to the speculative image at once.

use bytes::Bytes;

use super::error::ControllerError;
use super::invariants::{self, Elections, Images, assert_sound};
use super::tiers;
use crate::metadata::{Batch, Image, Record, State, put_record};

/// The maximum size of a batch in bytes, excluding the stored result of its request. It is below the size limit of a metadata log
/// entry.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Once a batch exceeds this size, records that need not be atomic start a new batch.
const SPLIT_BYTES: usize = 256 << 10;

/// The batches of one decision. A record that is written is in the speculative state at once and cannot be withdrawn.
pub(super) struct Draft<'a> {
    state: &'a mut State,
    /// Complete batches.
    batches: Vec<Vec<u8>>,
    /// The batch that is being filled; empty if nothing was written.
    last: Vec<u8>,
    elections: Elections,
    /// The image before the decision, if the build checks invariants.
    before: Option<Image>,
}

impl<'a> Draft<'a> {
    pub fn new(state: &'a mut State) -> Self {
        let before = cfg!(debug_assertions).then(|| state.image().clone());
        Draft { state, batches: vec![], last: vec![], elections: Elections::default(), before }
    }

    /// The speculative image, including the records written so far.
    pub fn image(&self) -> &Image {
        self.state.image()
    }

    /// The images before the decision and now, if the build checks invariants.
    pub fn images(&self) -> Option<Images<'_>> {
        Some(Images { before: self.before.as_ref()?, after: self.image() })
    }

    /// Writes records atomically, in the same batch as other atomic records of this decision. An error leaves nothing written.
    pub fn write(&mut self, records: &[Record]) -> Result<(), ControllerError> {
        let before = self.last.len();
        if before == 0 && !records.is_empty() {
            self.last = Batch::begin();
        }
        for record in records {
            put_record(record, &mut self.last);
        }
        if self.last.len() > BATCH_BYTES_MAX {
            self.last.truncate(before);
            return Err(ControllerError::BatchTooLarge);
        }
        for record in records {
            self.apply(record);
        }
        Ok(())
    }

    /// Writes a record that may begin a new batch. Batches are committed in order, and each leaves a valid image.
    pub fn write_splitting(&mut self, record: &Record) {
        if self.last.len() > SPLIT_BYTES {
            self.batches.push(std::mem::take(&mut self.last));
        }
        if self.last.is_empty() {
            self.last = Batch::begin();
        }
        put_record(record, &mut self.last);
        self.apply(record);
    }

    /// Writes a few records atomically. They may begin a new batch, as in [`Draft::write_splitting`].
    pub fn write_splitting_before(&mut self, records: &[Record]) {
        let Some((first, rest)) = records.split_first() else { return };
        self.write_splitting(first);
        for record in rest {
            self.write_last(record);
        }
    }

    /// Writes a small record, such as the outcome of the request, at the end of the last batch. The batch still fits an entry.
    pub fn write_last(&mut self, record: &Record) {
        if self.last.is_empty() {
            self.last = Batch::begin();
        }
        put_record(record, &mut self.last);
        self.apply(record);
    }

    fn apply(&mut self, record: &Record) {
        if cfg!(debug_assertions) {
            assert_sound(self.image(), record);
            self.elections.note(self.state.image(), record);
        }

        // Any partition change may complete a reassignment, so the record that protects the partition's tiered state is added to
        // the batch here.
        let mark = tiers::first_replication(self.image(), record);
        if let Err(error) = self.state.apply_record(record) {
            panic!("the controller produced a record that does not apply to its metadata image: {error}");
        }
        if cfg!(debug_assertions) {
            invariants::check_effect(self.state, record);
        }
        if let Some(mark) = mark {
            self.write_last(&mark);
        }
    }

    /// Whether anything was written.
    pub fn is_empty(&self) -> bool {
        self.last.is_empty()
    }

    /// The batches to propose, in order.
    pub fn finish(self) -> Vec<Bytes> {
        self.elections.assert_sound(self.image());
        if cfg!(debug_assertions) && !self.is_empty() {
            self.images().inspect(|images| images.check_invariants());
        }
        let last = if self.last.is_empty() { None } else { Some(self.last) };
        self.batches.into_iter().chain(last).map(Bytes::from).collect()
    }
}
