//! The outcome of a command that failed, whatever its kind of error.

use crate::client::ClientError;

/// What is printed of a command that failed.
pub(crate) struct Failed {
    /// The command's output before the failure; may be empty.
    pub output: String,
    /// The error message. Empty if the output already explains the failure.
    pub error: String,
}

impl Failed {
    /// A failure without output.
    pub fn because(error: impl ToString) -> Failed {
        Failed { output: String::new(), error: error.to_string() }
    }
}

impl From<ClientError> for Failed {
    fn from(error: ClientError) -> Self {
        let text = error.to_string();
        match error {
            ClientError::Partial { output, .. } => Failed { output, error: text },
            _ => Failed::because(text),
        }
    }
}
