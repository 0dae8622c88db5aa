//! The cluster's metadata: reading the latest image, and requesting changes from the controller.
//!
//! The metadata quorum applies committed records to the [`MetadataMachine`], which publishes the image. The controller's task
//! (`actor`) runs on every node, and decides on requests while its node leads the quorum. The rest of the broker uses a
//! [`Controller`] for both.
//!
//! # Executing a request once
//!
//! A request may be committed although its response is lost, or its controller deposed. The sender cannot
//! tell, and a blind retry could execute the request twice. So each request has an id: node, broker epoch and
//! counter. The controller writes the response as the last record of the request's last batch. Invariant:
//! once a request has taken full effect, its response is committed too, and any later controller answers a
//! retry from that record.
//!
//! A retry can also overtake the first copy of its request. If the retry were rejected and the late copy then
//! succeeded, the sender would report a failure for a change that took effect. So the controller also stores
//! the rejection of a retry.
//!
//! Each request names the sender's oldest unanswered request, and the controller drops the responses before
//! that one. `unanswered` keeps the distance within the controller's limit, so there is always space for a
//! response.
//!
//! # Changing the controller
//!
//! The controller decides on the committed image plus its own batches in flight, so it must know exactly
//! which earlier proposals took effect. A term therefore begins with an empty batch. Once that is applied,
//! each earlier proposal either has been applied or never will be. A batch that fails to commit ends the
//! term, because later decisions depend on it. The senders of all pending requests then retry with the same
//! ids.

mod actor;
mod batches;
mod catch_up;
mod deleted_topics;
mod dial;
mod forwarded;
#[cfg(test)]
mod golden_tests;
mod handle;
mod isr_batches;
mod members;
mod metadata_machine;
mod request;
mod stored;
#[cfg(test)]
mod tests;
mod unanswered;

pub use actor::{ControllerSetup, start};
pub use deleted_topics::DeletedTopics;
pub use handle::{Controller, LEADERS_TIMEOUT};
pub use metadata_machine::{MetadataMachine, PublishedMetadata};
pub use request::{Remote, RequestError, RequestSender};
pub use stored::{StoredBatch, StoredMetadata, StoredMetadataError};
