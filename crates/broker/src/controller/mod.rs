//! The cluster's metadata: reading the latest image, and requesting changes from the controller.
//!
//! The metadata quorum applies committed records to the [`MetadataMachine`], which publishes the image. The controller's task
//! (`actor`) runs on every node, and decides on requests while its node leads the quorum. The rest of the broker uses a
//! [`Controller`] for both.

mod actor;
mod batches;
mod catch_up;
mod forwarded;
mod handle;
mod isr_batches;
mod members;
mod metadata_machine;
mod request;
mod stored;
mod unanswered;

pub(crate) use actor::{start, ControllerSetup};
pub(crate) use handle::{Controller, LEADERS_TIMEOUT};
pub(crate) use metadata_machine::{MetadataMachine, PublishedMetadata};
pub(crate) use request::{Remote, RequestError, RequestSender};
pub use stored::{StoredBatch, StoredMetadata, StoredMetadataError};
