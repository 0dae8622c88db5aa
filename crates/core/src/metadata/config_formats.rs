//! Rules for the text of new values, beyond the type and the bounds of their setting.

use super::config_def::list;

/// A rule for new values. Stored values are exempt, because an earlier release may have accepted them.
#[derive(Debug)]
pub struct Format {
    /// The end of a sentence that starts with "expected" or "must be".
    pub expected: &'static str,
    pub is_valid: fn(&str) -> bool,
}

/// The empty policy never deletes a record, so a template with empty variables must not result in it.
pub const CLEANUP_POLICY: Format = Format {
    expected: "a list of delete and compact without an empty entry",
    is_valid: |value| value.trim().is_empty() || value.split(',').all(|entry| !entry.trim().is_empty()),
};

pub(super) const THROTTLED_REPLICAS: Format = Format {
    expected: "* or a list of PARTITION:BROKER pairs, such as 0:1,1:2",
    is_valid: |value| value.trim() == "*" || list(value).into_iter().all(is_replica),
};

/// Kafka's default is accepted too, since tools write back the values that they have read.
pub(super) const ASSIGNMENT_INTERVAL: Format = Format {
    expected: "0, because Norn computes a new assignment as soon as a group changes",
    is_valid: |value| matches!(value.trim().parse::<i32>(), Ok(0 | 1000)),
};

fn is_replica(entry: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    entry.split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}

#[cfg(test)]
mod tests {
    use crate::metadata::{ConfigMap, GROUP_CONFIGS, TOPIC_CONFIGS, TopicConfig};

    #[test]
    fn new_lists_are_checked_as_in_kafka_and_stored_ones_still_resolve() {
        let throttles = [vec!["", ",", "*", "0:1,", "0:1, 1:2"], vec!["0-1", "*,0:1", "-1:1", "0: 1", "0:"]];
        for (name, [valid, invalid]) in [
            ("cleanup.policy", [vec!["", " delete , compact", "delete,delete"], vec![",", "delete,"]]),
            ("leader.replication.throttled.replicas", throttles.clone()),
            ("follower.replication.throttled.replicas", throttles),
        ] {
            let def = TOPIC_CONFIGS.get(name).unwrap();
            for value in valid {
                assert_eq!(def.check_new(value), Ok(()));
            }
            for value in invalid {
                assert!(def.check_new(value).is_err(), "{name}={value}");
                let stored = ConfigMap::from([(name.to_owned(), value.to_owned())]);
                assert!(TopicConfig::with_overrides(&stored).is_ok(), "{name}={value}");
            }
        }
    }

    #[test]
    fn a_group_cannot_delay_its_assignments() {
        for name in ["consumer.assignment.interval.ms", "share.assignment.interval.ms"] {
            let def = GROUP_CONFIGS.get(name).unwrap();
            assert_eq!(["0", "1000", "5000"].map(|value| def.check_new(value).is_ok()), [true, true, false]);
        }
    }
}
