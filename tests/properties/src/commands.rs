//! Properties of what the commands parse: their arguments and input, and the bytes of brokers and of other consumers. Also
//! the patterns and settings of groups.

use norn::client::assignment::{
    assigned_partitions, encode_assignment, encode_subscription, subscribed_topics,
};
use norn::client::scram::Scram;
use norn::position::Position;
use norn::record_format::RecordFormat;
use norn::{record_json, units};
use norn_core::assignor::Pattern;
use norn_core::metadata::{OffsetReset, ScramMechanism};
use norn_protocol::batch::Record;

/// The first byte selects the parser. No input makes one panic, and what it accepts reads back the same once it is written again.
pub fn commands(input: &[u8]) {
    let Some((parser, input)) = input.split_first() else { return };
    match parser % 9 {
        0 => match Position::parse(&String::from_utf8_lossy(input), 1_000_000) {
            Some(Position::BeforeEnd(number) | Position::Offset(number) | Position::Time(number)) => {
                assert!(number >= 0)
            }
            Some(Position::Start) | None => {}
        },
        1 => {
            let Ok((_, record)) = record_json::parse(input, 0) else { return };
            let mut line = Vec::new();
            record_json::write(&mut line, "t", 3, &record);
            assert_eq!(record_json::parse(&line, 1).ok(), Some((Some(3), record)));
        }
        2 => {
            let topics = subscribed_topics(input);
            assert_eq!(subscribed_topics(&encode_subscription(&topics)), topics);
        }
        3 => {
            let mut partitions = assigned_partitions(input);
            partitions.sort();
            assert_eq!(assigned_partitions(&encode_assignment(&partitions)), partitions);
        }
        5 => {
            let Ok(pattern) = Pattern::compile(&String::from_utf8_lossy(input)) else { return };
            let is_plain = pattern.as_str().bytes().all(|byte| byte.is_ascii_alphanumeric());
            assert!(pattern.matches(pattern.as_str()) || !is_plain);
        }
        6 => {
            if let Some(OffsetReset::ByDuration(age)) = OffsetReset::parse(&String::from_utf8_lossy(input)) {
                assert!(i64::try_from(age.as_millis()).is_ok());
            }
        }
        7 => {
            let text = String::from_utf8_lossy(input);
            let Ok(format) = text.parse::<RecordFormat>() else { return };
            let mut printed = Vec::new();
            format.write(&mut printed, "t", 3, &Record::default(), b"");
            assert!(printed == text.as_bytes() || text.contains(['%', '\\']));
        }
        8 => {
            let text = String::from_utf8_lossy(input);
            for name in ["retention.ms", "retention.bytes"] {
                let Ok(plain) = units::plain_value(name, &text) else { continue };
                assert!(plain == text || plain.parse::<u64>().is_ok());
            }
        }
        _ => {
            let (scram, _) = Scram::begin(ScramMechanism::Sha256, "user", "nonce".to_owned());
            if let Ok((proven, _)) = scram.prove(input, b"password") {
                assert!(input.starts_with(b"r=nonce") && proven.verify(input).is_err());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::commands;
    use crate::nearly::nearly;

    const VALID: &[&[u8]] = &[
        b"\x002026-03-01T08:00:00.5+01:00",
        b"\x0015m",
        b"\x01{\"key\":\"k\",\"valueBase64\":\"/w==\",\"timestamp\":7,\"headers\":[{\"key\":\"h\"}]}",
        b"\x02\0\0\0\0\0\x02\0\x01t\0\x02uv\xff\xff\xff\xff",
        b"\x03\0\0\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x05\xff\xff\xff\xff",
        b"\x04r=nonce+more,s=c2FsdA==,i=4096",
        b"\x05(^orders-\\d+)|\\Qa.b\\E[a-z]{2,9}",
        b"\x06by_duration:P1DT2H3M4.5S",
        b"\x07%t-%p@%o %k=%s %h 100%%\\x41\\n",
        b"\x081.5GiB",
        b"\x083d",
    ];

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_parsed_or_rejected(
            random in prop::collection::vec(any::<u8>(), 0..60),
            nearly_right in nearly(prop::sample::select(VALID).prop_map(<[u8]>::to_vec)),
        ) {
            commands(&random);
            commands(&nearly_right);
        }
    }
}
