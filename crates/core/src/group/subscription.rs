//! Decodes the topics that a consumer subscribes to from its metadata.
//!
//! Only version 0 of `ConsumerProtocolSubscription` is decoded, since every later version begins with it.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The protocol type of consumers. The coordinator decodes no other metadata.
pub(super) const CONSUMER_PROTOCOL: &str = "consumer";

/// The topics of a subscription; `None` if the bytes are invalid.
pub(super) fn topics(metadata: &[u8]) -> Option<BTreeSet<Arc<str>>> {
    let (_version, mut rest) = metadata.split_first_chunk::<2>()?;
    let count = usize::try_from(i32::from_be_bytes(take(&mut rest)?)).ok()?;
    let mut topics = BTreeSet::new();
    for _ in 0..count {
        let len = usize::try_from(i16::from_be_bytes(take(&mut rest)?)).ok()?;
        let (topic, after) = rest.split_at_checked(len)?;
        // Kafka replaces invalid UTF-8 too.
        topics.insert(Arc::from(String::from_utf8_lossy(topic).as_ref()));
        rest = after;
    }
    Some(topics)
}

/// The number of topics that a subscription announces, without decoding them. 0 if it is too short for that many.
pub(super) fn topic_count(metadata: &[u8]) -> usize {
    let Some((_version, mut rest)) = metadata.split_first_chunk::<2>() else { return 0 };
    let count = take(&mut rest).and_then(|count| usize::try_from(i32::from_be_bytes(count)).ok());
    count.filter(|count| *count <= rest.len() / 2).unwrap_or(0)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, after) = rest.split_first_chunk::<N>()?;
    *rest = after;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_read_from_the_prefix_common_to_all_versions() {
        // Version 3: topics [a, bc], user data null, owned partitions, generation, rack follow.
        let metadata = [0, 3, 0, 0, 0, 2, 0, 1, b'a', 0, 2, b'b', b'c', 0xff, 0xff, 0xff, 0xff, 1, 2, 3];
        assert_eq!(topics(&metadata), Some(BTreeSet::from(["a".into(), "bc".into()])));
        assert_eq!(topics(&[0, 0, 0, 0, 0, 0]), Some(BTreeSet::new()));
        assert_eq!(topics(&[0, 0, 0, 0, 0, 1, 0, 2, b'a', 0xff]), Some(BTreeSet::from(["a\u{fffd}".into()])));
    }

    #[test]
    fn invalid_subscriptions_are_rejected() {
        for bad in
            [&[][..], &[0], &[0, 0, 0, 0, 0, 1], &[0, 0, 0xff, 0, 0, 0], &[0, 0, 0, 0, 0, 1, 0, 9, b'a']]
        {
            assert_eq!(topics(bad), None, "{bad:?}");
        }
    }
}
