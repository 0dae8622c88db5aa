//! The errors of copying, each with a message for the operator and a remedy.

use std::sync::Arc;

use norn_client::ClientError;
use norn_core::mirror::remedy::{Diagnosis, Remedy};
use norn_protocol::ErrorCode;

use crate::source::explain;

/// Why a partition could not be read at the source.
#[derive(Clone)]
pub(super) struct Failure {
    pub text: Arc<str>,
    pub remedy: Remedy,
}

impl Failure {
    pub fn new(cause: &str, diagnosis: Diagnosis) -> Failure {
        let text = match diagnosis.advice {
            Some(advice) => format!("{cause}; {advice}").into(),
            None => cause.into(),
        };
        Failure { text, remedy: diagnosis.remedy }
    }

    /// An error that a leader has named for one partition.
    pub fn for_partition(mirror: &str, error: &ClientError) -> Failure {
        Failure::with_diagnosis(mirror, error, Diagnosis::of_partition)
    }

    /// An error of a connection, of a whole request, or in the metadata.
    pub fn for_request(mirror: &str, error: &ClientError) -> Failure {
        Failure::with_diagnosis(mirror, error, Diagnosis::of_request)
    }

    fn with_diagnosis(mirror: &str, error: &ClientError, diagnose: fn(ErrorCode) -> Diagnosis) -> Failure {
        let cause = explain(mirror, error);
        match error {
            ClientError::Rejected { code, .. } => Failure::new(&cause, diagnose(*code)),
            ClientError::Unsupported { .. } => Failure::new(&cause, diagnose(ErrorCode::UnsupportedVersion)),
            // The client's other errors have their own advice.
            _ if error.is_transient() => Failure { text: cause.into(), remedy: Remedy::Retry },
            _ => Failure { text: cause.into(), remedy: Remedy::Operator },
        }
    }
}
