//! The format strings of `norn topic consume`, with the tokens and escapes of kcat.

use std::io::Write;
use std::str::FromStr;

use norn_protocol::batch::Record;

pub const HELP: &str = "\
A FORMAT is text with these tokens, as in kcat:
  %s  value       %S  value length      %R  value length in 4 bytes, big-endian
  %k  key         %K  key length        %h  headers, as NAME=VALUE,...
  %t  topic       %p  partition         %o  offset
  %T  timestamp   %%  a percent sign    \\n \\r \\t \\\\ \\xNN  escapes
The length of a null key or value is -1.";

/// A parsed format string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordFormat(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(Vec<u8>),
    Value,
    ValueLength,
    BinaryValueLength,
    Key,
    KeyLength,
    Headers,
    Topic,
    Partition,
    Offset,
    Timestamp,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordFormatError {
    #[error("a % must be followed by one of s, S, R, k, K, h, t, p, o, T and %")]
    Token,
    #[error("a backslash must be followed by n, r, t, a backslash, or x and two hexadecimal digits")]
    Escape,
}

impl FromStr for RecordFormat {
    type Err = RecordFormatError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut pieces = Vec::new();
        let mut bytes = text.bytes();
        while let Some(byte) = bytes.next() {
            let piece = match byte {
                b'%' => token(bytes.next()).ok_or(RecordFormatError::Token)?,
                b'\\' => Piece::Text(vec![escape(&mut bytes).ok_or(RecordFormatError::Escape)?]),
                _ => Piece::Text(vec![byte]),
            };
            match (pieces.last_mut(), piece) {
                (Some(Piece::Text(before)), Piece::Text(more)) => before.extend(more),
                (_, piece) => pieces.push(piece),
            }
        }
        Ok(RecordFormat(pieces))
    }
}

fn token(letter: Option<u8>) -> Option<Piece> {
    Some(match letter? {
        b's' => Piece::Value,
        b'S' => Piece::ValueLength,
        b'R' => Piece::BinaryValueLength,
        b'k' => Piece::Key,
        b'K' => Piece::KeyLength,
        b'h' => Piece::Headers,
        b't' => Piece::Topic,
        b'p' => Piece::Partition,
        b'o' => Piece::Offset,
        b'T' => Piece::Timestamp,
        b'%' => Piece::Text(vec![b'%']),
        _ => return None,
    })
}

fn escape(bytes: &mut impl Iterator<Item = u8>) -> Option<u8> {
    match bytes.next()? {
        b'n' => Some(b'\n'),
        b'r' => Some(b'\r'),
        b't' => Some(b'\t'),
        b'\\' => Some(b'\\'),
        b'x' => {
            let high = char::from(bytes.next()?).to_digit(16)?;
            let low = char::from(bytes.next()?).to_digit(16)?;
            u8::try_from(high * 16 + low).ok()
        }
        _ => None,
    }
}

impl RecordFormat {
    /// Returns the format of a line with the value. With a separator, the key comes first.
    pub fn line(key_separator: Option<&str>) -> RecordFormat {
        let mut pieces = Vec::new();
        if let Some(separator) = key_separator {
            pieces.extend([Piece::Key, Piece::Text(separator.into())]);
        }
        pieces.extend([Piece::Value, Piece::Text(vec![b'\n'])]);
        RecordFormat(pieces)
    }

    /// Appends the record to `out`. `null` is the text for a null key, value or header value.
    pub fn write(&self, out: &mut Vec<u8>, topic: &str, partition: i32, record: &Record, null: &[u8]) {
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => out.extend_from_slice(text),
                Piece::Value => out.extend_from_slice(value.unwrap_or(null)),
                Piece::ValueLength => write_number(out, length(value).into()),
                Piece::BinaryValueLength => out.extend_from_slice(&length(value).to_be_bytes()),
                Piece::Key => out.extend_from_slice(key.unwrap_or(null)),
                Piece::KeyLength => write_number(out, length(key).into()),
                Piece::Headers => write_headers(out, record, null),
                Piece::Topic => out.extend_from_slice(topic.as_bytes()),
                Piece::Partition => write_number(out, partition.into()),
                Piece::Offset => write_number(out, record.offset.0),
                Piece::Timestamp => write_number(out, record.timestamp),
            }
        }
    }
}

fn length(bytes: Option<&[u8]>) -> i32 {
    bytes.map_or(-1, |bytes| i32::try_from(bytes.len()).unwrap_or(i32::MAX))
}

fn write_number(out: &mut Vec<u8>, number: i64) {
    write!(out, "{number}").expect("writing into memory cannot fail");
}

fn write_headers(out: &mut Vec<u8>, record: &Record, null: &[u8]) {
    for (at, header) in record.headers.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        out.extend_from_slice(header.key.as_bytes());
        out.push(b'=');
        out.extend_from_slice(header.value.as_deref().unwrap_or(null));
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::StrBytes;
    use norn_protocol::batch::Header;
    use norn_protocol::types::Offset;

    use super::*;

    fn written(format: &str, record: &Record) -> Vec<u8> {
        let mut out = Vec::new();
        format.parse::<RecordFormat>().unwrap().write(&mut out, "orders", 3, record, b"NULL");
        out
    }

    #[test]
    fn each_token_prints_its_field() {
        let headers = vec![
            Header { key: StrBytes::from_static_str("a"), value: Some("1".into()) },
            Header { key: StrBytes::from_static_str("b"), value: None },
        ];
        let record = Record {
            offset: Offset(7),
            timestamp: 99,
            key: Some("k".into()),
            value: Some("%s".into()),
            headers,
        };
        assert_eq!(
            written(r"%t-%p@%o %T %k(%K) %s(%S) %h\n", &record),
            b"orders-3@7 99 k(1) %s(2) a=1,b=NULL\n"
        );
        assert_eq!(written(r"%R100%%\t\\\xffé", &record), b"\0\0\0\x02100%\t\\\xff\xc3\xa9");
    }

    #[test]
    fn a_tombstone_differs_from_an_empty_value() {
        assert_eq!(written("%s %S", &Record::default()), b"NULL -1");
        assert_eq!(written("%s %S", &Record { value: Some("".into()), ..Record::default() }), b" 0");
    }

    #[test]
    fn an_unknown_or_incomplete_token_is_rejected() {
        for text in ["%", "%z", "%é"] {
            assert_eq!(text.parse::<RecordFormat>(), Err(RecordFormatError::Token), "{text}");
        }
        for text in [r"\", r"\q", r"\x1", r"\xzz"] {
            assert_eq!(text.parse::<RecordFormat>(), Err(RecordFormatError::Escape), "{text}");
        }
    }
}
