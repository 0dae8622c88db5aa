//! Decides how a mirror handles an error from its source. Halting a topic is final, so an error counts as permanent only if
//! neither time nor a change of settings can fix it.

use norn_protocol::ErrorCode;
use norn_protocol::types::Offset;

use super::convert::ConvertError;

/// The number of consecutive attempts that must fail with a permanent error, so that a single wrong response halts no topic.
const LASTING_ATTEMPTS: u32 = 3;

const GRANT: &str = "grant the mirror's user READ on the topic at the source";
const LOGIN: &str = "correct the login in the mirror's file in mirror.config.dir";
const ADDRESS: &str = "correct the mirror's addresses, or the source's advertised.listeners";
const UPGRADE: &str = "upgrade the source, and raise its inter.broker.protocol.version";
const REPAIR: &str = "let another replica lead the partition at the source, or delete the records there up to the next intact batch";
const ASK_SOURCE: &str = "look for the cause in the log of that broker, or ask the source's provider";
const OLD_RECORDS: &str = "raise message.format.version there, and delete this copy once the old records are gone, so that the \
                           topic is copied again. To keep those records, move the topic with MirrorMaker";
const OTHER_TOOL: &str =
    "name the topic in --exclude-topics, delete this copy, and move the topic with MirrorMaker";

/// The way in which an error is resolved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// The error is transient, and a retry resolves it.
    Retry,
    /// The error stays until the operator acts. It is retried slowly.
    Operator,
    /// The error is permanent, and its topic halts.
    Halt,
}

/// The remedy for an error, and what the operator should do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Diagnosis {
    pub remedy: Remedy,
    pub advice: Option<&'static str>,
}

impl Diagnosis {
    const PASSING: Diagnosis = Diagnosis { remedy: Remedy::Retry, advice: None };

    fn operator(advice: &'static str) -> Diagnosis {
        Diagnosis { remedy: Remedy::Operator, advice: Some(advice) }
    }

    fn lasting(advice: &'static str) -> Diagnosis {
        Diagnosis { remedy: Remedy::Halt, advice: Some(advice) }
    }

    /// Classifies the code that a partition's leader has sent.
    pub fn of_partition(code: ErrorCode) -> Diagnosis {
        match code {
            ErrorCode::UnsupportedForMessageFormat => Diagnosis::lasting(OLD_RECORDS),
            ErrorCode::InvalidTopicException => Diagnosis::lasting(OTHER_TOOL),
            _ => Diagnosis::of_request(code),
        }
    }

    /// Classifies a code in the metadata, or of a whole request. It says nothing final about the records of a topic.
    pub fn of_request(code: ErrorCode) -> Diagnosis {
        use ErrorCode as E;
        match code {
            // The comparison of the logs follows, which skips deleted offsets or finds a divergence.
            E::OffsetOutOfRange => Diagnosis::PASSING,
            E::BrokerNotAvailable
            | E::StaleControllerEpoch
            | E::StaleBrokerEpoch
            | E::OperationNotAttempted
            | E::ReassignmentInProgress
            | E::NewLeaderElected
            | E::RebootstrapRequired => Diagnosis::PASSING,
            E::TopicAuthorizationFailed | E::ClusterAuthorizationFailed => Diagnosis::operator(GRANT),
            E::SaslAuthenticationFailed
            | E::UnsupportedSaslMechanism
            | E::IllegalSaslState
            | E::DelegationTokenExpired => Diagnosis::operator(LOGIN),
            E::InconsistentClusterId | E::ListenerNotFound => Diagnosis::operator(ADDRESS),
            E::UnsupportedVersion | E::UnsupportedCompressionType => Diagnosis::operator(UPGRADE),
            E::CorruptMessage | E::InvalidRecord => Diagnosis::operator(REPAIR),
            // These include a missing topic, which the supervisor halts once all brokers agree.
            _ if code.is_retriable() => Diagnosis::PASSING,
            _ => Diagnosis::operator(ASK_SOURCE),
        }
    }

    /// Classifies an error in the records of a source whose log ends at `source_end`.
    pub fn of_conversion(error: &ConvertError, source_end: Offset) -> Diagnosis {
        match error {
            ConvertError::OldFormat => Diagnosis::lasting(OLD_RECORDS),
            // No CRC covers a batch's offset, so one beyond the log is corrupt.
            ConvertError::OffsetTooHigh(offset) if *offset > source_end => Diagnosis::operator(REPAIR),
            ConvertError::OffsetTooHigh(_) | ConvertError::TooLong(_) => Diagnosis::lasting(OTHER_TOOL),
            ConvertError::Corrupt(_) | ConvertError::Unreadable(_) | ConvertError::Misplaced(_) => {
                Diagnosis::operator(REPAIR)
            }
        }
    }
}

/// The failed attempts to copy a partition since its last success.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempts {
    lasting_in_a_row: u32,
}

impl Attempts {
    /// Returns whether the last failure was a permanent one.
    pub fn has_lasting(&self) -> bool {
        self.lasting_in_a_row > 0
    }

    /// Counts a failure, and returns the remedy to apply now.
    pub fn failed(&mut self, remedy: Remedy) -> Remedy {
        if remedy != Remedy::Halt {
            self.lasting_in_a_row = 0;
            return remedy;
        }
        self.lasting_in_a_row = self.lasting_in_a_row.saturating_add(1);
        if self.lasting_in_a_row < LASTING_ATTEMPTS { Remedy::Retry } else { Remedy::Halt }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchError, RecordError};

    use super::Remedy::{Halt, Operator, Retry};
    use super::*;

    #[test]
    fn each_code_passes_or_has_advice_and_only_two_halt() {
        let mut halting = vec![];
        for code in (i16::MIN..=i16::MAX).filter_map(ErrorCode::try_from_code) {
            let Diagnosis { remedy, advice } = Diagnosis::of_partition(code);
            assert_eq!(advice.is_none(), remedy == Retry, "{code:?}");
            assert_ne!(Diagnosis::of_request(code).remedy, Halt, "{code:?}");
            if remedy == Halt {
                halting.push(code);
            }
        }
        assert_eq!(halting, [ErrorCode::InvalidTopicException, ErrorCode::UnsupportedForMessageFormat]);
    }

    #[test]
    fn an_error_that_corruption_may_cause_halts_nothing() {
        let end = Offset(1 << 50);
        for (error, remedy) in [
            (ConvertError::OldFormat, Halt),
            (ConvertError::TooLong(200 << 20), Halt),
            (ConvertError::OffsetTooHigh(end), Halt),
            (ConvertError::OffsetTooHigh(end.plus(1)), Operator),
            (ConvertError::Misplaced(end), Operator),
            (ConvertError::Corrupt(BatchError::BadMagic(1)), Operator),
            (ConvertError::Unreadable(RecordError::TrailingBytes), Operator),
        ] {
            assert_eq!(Diagnosis::of_conversion(&error, end).remedy, remedy, "{error}");
        }
    }

    #[test]
    fn a_halt_takes_three_lasting_errors_in_a_row() {
        let mut attempts = Attempts::default();
        let applied = [Halt, Halt, Operator, Halt, Halt, Halt].map(|remedy| attempts.failed(remedy));
        assert_eq!(applied, [Retry, Retry, Operator, Retry, Retry, Halt]);
    }
}
