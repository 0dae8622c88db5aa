//! The JSON line format of a record, which `consume` and `log dump` write and `produce` reads. Bytes that are not UTF-8 go into a
//! separate Base64 field, so that every record round-trips unchanged.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use norn_protocol::StrBytes;
use norn_protocol::batch::{Header, Record};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Line {
    topic: Option<String>,
    partition: Option<i32>,
    offset: Option<i64>,
    timestamp: Option<i64>,
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(default)]
    headers: Vec<HeaderField>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct HeaderField {
    key: String,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

/// The reason why a line is not a valid record.
#[derive(Debug, thiserror::Error)]
pub enum RecordJsonError {
    #[error(
        "{0}; a record looks like {{\"key\":\"k\",\"value\":\"v\",\"headers\":[{{\"key\":\"h\",\"value\":\"x\"}}]}}"
    )]
    Syntax(#[from] serde_json::Error),
    #[error("{0}Base64 is not Base64: {1}")]
    Base64(&'static str, base64::DecodeError),
    #[error("it has both {0} and {0}Base64")]
    Both(&'static str),
}

/// Appends the record's line to `out`.
pub fn write(out: &mut Vec<u8>, topic: &str, partition: i32, record: &Record) {
    let (key, key_base64) = encode(&record.key);
    let (value, value_base64) = encode(&record.value);
    let header = |header: &Header| {
        let (value, value_base64) = encode(&header.value);
        HeaderField { key: header.key.to_string(), value, value_base64 }
    };
    let line = Line {
        topic: Some(topic.to_owned()),
        partition: Some(partition),
        offset: Some(record.offset.0),
        timestamp: Some(record.timestamp),
        key,
        key_base64,
        value,
        value_base64,
        headers: record.headers.iter().map(header).collect(),
    };
    serde_json::to_writer(&mut *out, &line).expect("serializing a record into memory cannot fail");
    out.push(b'\n');
}

/// Parses a line into a record, and its partition if the line has one. A record without a timestamp gets `now_ms`. The topic and
/// offset are ignored.
pub fn parse(line: &[u8], now_ms: i64) -> Result<(Option<i32>, Record), RecordJsonError> {
    let line: Line = serde_json::from_slice(line)?;
    let mut headers = Vec::with_capacity(line.headers.len());
    for HeaderField { key, value, value_base64 } in line.headers {
        headers
            .push(Header { key: StrBytes::from_string(key), value: decode("value", value, value_base64)? });
    }
    let record = Record {
        timestamp: line.timestamp.filter(|time| *time >= 0).unwrap_or(now_ms),
        key: decode("key", line.key, line.key_base64)?,
        value: decode("value", line.value, line.value_base64)?,
        headers,
        ..Record::default()
    };
    Ok((line.partition, record))
}

/// Returns the bytes as text if they are UTF-8, and otherwise as Base64.
fn encode(bytes: &Option<Bytes>) -> (Option<String>, Option<String>) {
    match bytes.as_deref().map(|bytes| std::str::from_utf8(bytes).map_err(|_| bytes)) {
        None => (None, None),
        Some(Ok(text)) => (Some(text.to_owned()), None),
        Some(Err(bytes)) => (None, Some(STANDARD.encode(bytes))),
    }
}

fn decode(
    name: &'static str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, RecordJsonError> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(RecordJsonError::Both(name)),
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => STANDARD
            .decode(base64)
            .map(|bytes| Some(bytes.into()))
            .map_err(|error| RecordJsonError::Base64(name, error)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn field() -> impl Strategy<Value = Option<Bytes>> {
        let bytes = prop_oneof![any::<Vec<u8>>(), any::<String>().prop_map(String::into_bytes)];
        prop::option::of(bytes.prop_map(Bytes::from))
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn each_record_reads_back_from_one_line(key in field(), value in field(), name in any::<String>(), header in field()) {
            let headers = vec![Header { key: StrBytes::from_string(name), value: header }; 2];
            let record = Record { timestamp: 5, key, value, headers, ..Record::default() };
            let mut line = Vec::new();
            write(&mut line, "t", 3, &record);
            prop_assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
            prop_assert_eq!(parse(&line, 9).unwrap(), (Some(3), record));
        }
    }

    #[test]
    fn a_document_with_other_fields_is_no_tombstone() {
        assert!(parse(br#"{"order":7}"#, 0).unwrap_err().to_string().contains("unknown field `order`"));
        assert!(matches!(parse(br#"{"key":"a","keyBase64":"YQ=="}"#, 0), Err(RecordJsonError::Both("key"))));
    }
}
