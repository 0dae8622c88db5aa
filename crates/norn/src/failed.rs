//! The common error type of all commands.

use crate::client::ClientError;

/// The output and error message of a failed command.
pub(crate) struct Failed {
    /// The command's output before the failure; may be empty.
    pub output: String,
    /// The error message. Empty if the output already explains the failure.
    pub error: String,
}

impl Failed {
    /// Returns a failure without output.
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
