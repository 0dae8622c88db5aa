//! The identity of a log, and the names of its directory: while it is in use, and once it is deleted or stray.

use std::fmt;
use std::sync::Arc;

use norn_protocol::types::{PartitionId, PartitionIndex, TopicId};

/// The partition that a log holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub topic: Arc<str>,
    pub partition: i32,
    pub topic_id: TopicId,
}

/// Why a log's directory was renamed and is not in use any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameReason {
    /// The log's topic was deleted. Its files are removed in the background, and by the next startup.
    Deleted,
    /// The metadata has no such topic. Its files are kept until the operator decides.
    Stray,
}

impl RenameReason {
    /// The end of the directory's name, as Kafka has it (`LocalLog.DELETE_DIR_SUFFIX`, `STRAY_DIR_SUFFIX`).
    fn suffix(self) -> &'static str {
        match self {
            RenameReason::Deleted => "-delete",
            RenameReason::Stray => "-stray",
        }
    }
}

/// The longest name of a file or directory on common file systems, in bytes.
const FILE_NAME_MAX: usize = 255;

/// Number of hexadecimal digits in a UUID.
const UUID_DIGITS: usize = 32;

impl LogId {
    /// The partition whose records the log holds.
    pub fn partition_id(&self) -> PartitionId {
        PartitionId::new(self.topic_id, PartitionIndex(self.partition))
    }

    /// The log's directory below the data directory: `<topic>-<partition>`, as Kafka names it.
    pub fn dir_name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    /// The topic and partition in a log directory's name; `None` if no log has such a name.
    pub fn parse_dir_name(name: &str) -> Option<(&str, i32)> {
        let (topic, partition) = name.rsplit_once('-')?;
        let plain = !partition.is_empty() && partition.bytes().all(|b| b.is_ascii_digit());
        // A log that was found as `orders-00` would be renamed or removed as `orders-0`.
        let is_padded = partition.len() > 1 && partition.starts_with('0');
        if topic.is_empty() || !plain || is_padded {
            return None;
        }
        Some((topic, partition.parse().ok()?))
    }

    /// The name of a log directory that is not in use any more: `<topic>-<partition>.<uuid>-delete` or `-stray`. As
    /// in Kafka, the topic is shortened if the name would be too long. No log in use can have such a name.
    pub fn unused_dir_name(&self, why: RenameReason, uuid: [u8; 16]) -> String {
        let uuid = u128::from_be_bytes(uuid);
        let tail = format!("-{}.{uuid:032x}{}", self.partition, why.suffix());
        let topic_len = self.topic.floor_char_boundary(FILE_NAME_MAX - tail.len());
        format!("{}{tail}", &self.topic[..topic_len])
    }

    /// Returns whether a directory with this name was renamed for this reason.
    pub fn is_unused_dir_name(name: &str, why: RenameReason) -> bool {
        let Some((log, uuid)) = name.strip_suffix(why.suffix()).and_then(|name| name.rsplit_once('.')) else {
            return false;
        };
        let is_digit = |digit: u8| digit.is_ascii_digit() || (b'a'..=b'f').contains(&digit);
        uuid.len() == UUID_DIGITS && uuid.bytes().all(is_digit) && LogId::parse_dir_name(log).is_some()
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_partition_follows_the_last_dash() {
        assert_eq!(LogId::parse_dir_name("orders-eu-12"), Some(("orders-eu", 12)));
        assert_eq!(LogId::parse_dir_name("__cluster_metadata"), None);
        assert_eq!(LogId::parse_dir_name("-1"), None);
        assert_eq!(LogId::parse_dir_name("a--1"), Some(("a-", 1)));
        assert_eq!(LogId::parse_dir_name("a-+1"), None);
        assert_eq!(["a-0", "a-00", "a-01"].map(LogId::parse_dir_name), [Some(("a", 0)), None, None]);
        assert_eq!(LogId::parse_dir_name("a-99999999999"), None);
    }

    fn log(topic: &str) -> LogId {
        LogId { topic: topic.into(), partition: i32::MAX, topic_id: TopicId::NONE }
    }

    #[test]
    fn the_name_of_an_unused_directory_tells_why_it_is_unused() {
        for (why, other) in
            [(RenameReason::Deleted, RenameReason::Stray), (RenameReason::Stray, RenameReason::Deleted)]
        {
            // Topics that end with such a suffix themselves, or are as long as allowed, or longer.
            for topic in ["orders", "orders-delete", "a-1.0123-stray", &"x".repeat(249), &"é".repeat(200)] {
                let name = log(topic).unused_dir_name(why, [0xab; 16]);
                assert!(LogId::is_unused_dir_name(&name, why), "{name}");
                assert!(!LogId::is_unused_dir_name(&name, other), "{name}");
                assert_eq!(LogId::parse_dir_name(&name), None);
                assert!(name.len() <= 255, "{}", name.len());
                assert!(!LogId::is_unused_dir_name(&log(topic).dir_name(), why));
            }
        }
    }

    #[test]
    fn only_a_complete_name_marks_a_directory_for_removal() {
        let deleted = |name: &str| LogId::is_unused_dir_name(name, RenameReason::Deleted);
        assert!(deleted("orders-0.0123456789abcdef0123456789abcdef-delete"));
        for name in [
            "orders-delete",
            "orders-0-delete",
            "orders-0.0123-delete",
            "orders.0123456789abcdef0123456789abcdef-delete",
            "-0.0123456789abcdef0123456789abcdef-delete",
            "orders-0.0123456789abcdef0123456789abcdeX-delete",
            "orders-0.0123456789abcdef0123456789abcdef-delete-0",
        ] {
            assert!(!deleted(name), "{name}");
        }
    }
}
