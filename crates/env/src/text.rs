//! Text as editors and shells save it: with or without a byte order mark, in UTF-8 or UTF-16, with the line ends of Unix or Windows.
//! Every reader of a file or a stream that people provide uses this module.

use std::io;

const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();

/// Bytes that are not text. The message quotes none of them, since they may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8; save the text as UTF-8")]
pub struct NotText {
    /// The first line is 1.
    pub line: usize,
}

impl NotText {
    fn after(valid: &str) -> NotText {
        NotText { line: valid.matches('\n').count() + 1 }
    }
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text of a whole file, without its byte order mark, and with LF in place of CRLF.
pub fn decode(content: &[u8]) -> Result<String, NotText> {
    let (text, is_whole) = match content {
        [0xff, 0xfe, ..] => from_utf16(content, u16::from_le_bytes),
        [0xfe, 0xff, ..] => from_utf16(content, u16::from_be_bytes),
        _ => {
            let valid = content.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            (valid.to_owned(), valid.len() == content.len())
        }
    };
    // UTF-32, and UTF-16 without a mark, would pass as text with NULs between the characters.
    match text.split_once('\0') {
        Some((valid, _)) => Err(NotText::after(valid)),
        None if !is_whole => Err(NotText::after(&text)),
        None => Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n")),
    }
}

/// Like [`decode`], for a format such as PEM, which allows any bytes around its ASCII.
pub fn decode_lossy(content: &[u8]) -> String {
    decode(content).unwrap_or_else(|_| {
        let text = String::from_utf8_lossy(content);
        // A file in UTF-16 to which another program has appended is still readable without its NULs.
        if is_utf16(content) { text.replace('\0', "") } else { text.into_owned() }
    })
}

/// Returns the valid prefix of `content`, and whether that prefix is the whole content.
fn from_utf16(content: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = content.as_chunks().0.iter().map(|pair| unit(*pair));
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_whole = 2 * text.encode_utf16().count() == content.len();
    (text, is_whole)
}

/// Returns whether `content` begins with a byte order mark of UTF-16.
pub fn is_utf16(content: &[u8]) -> bool {
    matches!(content, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// A line of a stream that was split at LF, without a final CR or a byte order mark. Any line may have a mark, since a stream may be
/// several files in a row.
pub fn trim_line(line: &[u8]) -> &[u8] {
    line.trim_prefix(UTF8_MARK).trim_suffix(b"\r")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn each_way_to_save_a_text_decodes_to_it(text in "[a=é😀\n ]{0,20}") {
            let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf16 = |bytes: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            for content in [text.as_bytes(), saved.as_bytes(), &utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes)] {
                prop_assert_eq!(decode(content), Ok(text.clone()));
            }
        }
    }

    #[test]
    fn an_error_names_the_line() {
        for content in [&b"a\n\xe9"[..], b"a\nb\0", b"\xff\xfe\n\0a", b"\xfe\xff\0\n\xd8\0\0a"] {
            assert_eq!(decode(content), Err(NotText { line: 2 }));
        }
    }
}
