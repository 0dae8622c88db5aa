//! Parses Java's properties format by the rules of `java.util.Properties.load`: comments, three separators, continued lines
//! and escapes. The text is UTF-8, while Java reads Latin-1. They are equal for ASCII.

use norn_core::metadata::mentions_secret;

use super::{Entry, SyntaxError};
use crate::is_secret;

/// Returns all settings in their order, including duplicates.
pub fn parse(text: &str) -> Result<Vec<Entry>, SyntaxError> {
    let mut entries = Vec::new();
    let mut lines = numbered(text);
    while let Some((line, first)) = lines.next() {
        let start = first.trim_start_matches(is_blank);
        if start.is_empty() || start.starts_with(['#', '!']) {
            continue;
        }
        let mut logical = start.to_owned();
        while continues(&logical) {
            logical.pop();
            match lines.next() {
                Some((_, more)) => logical.push_str(more.trim_start_matches(is_blank)),
                None => break,
            }
        }
        entries.push(entry(line, &logical)?);
    }
    Ok(entries)
}

/// Joins each line of a value that ends with a backslash to the next one. Other line breaks remain.
pub fn join_lines(value: &str) -> String {
    let mut joined = String::with_capacity(value.len());
    let mut is_continued = false;
    for (number, line) in numbered(value) {
        if is_continued {
            joined.pop();
        } else if number > 1 {
            joined.push('\n');
        }
        joined.push_str(if is_continued { line.trim_start_matches(is_blank) } else { line });
        is_continued = continues(line);
    }
    joined
}

/// Returns the lines with their numbers. They end with LF, CR or CRLF.
fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut rest = Some(text);
    let lines = std::iter::from_fn(move || {
        let text = rest?;
        let Some(end) = text.find(['\n', '\r']) else {
            rest = None;
            return Some(text);
        };
        let (line, after) = text.split_at(end);
        rest = Some(after.strip_prefix("\r\n").unwrap_or(&after[1..]));
        Some(line)
    });
    lines.enumerate().map(|(index, line)| (index + 1, line))
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Returns whether the next line continues this one: it ends with an odd number of backslashes, of which the last one is not
/// escaped.
fn continues(line: &str) -> bool {
    line.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1
}

fn entry(line: usize, logical: &str) -> Result<Entry, SyntaxError> {
    let (key, rest) = logical.split_at(key_end(logical));
    let value = rest.trim_start_matches(is_blank);
    let value = value.trim_prefix(['=', ':']).trim_start_matches(is_blank);
    let key = unescape(key).map_err(|reason| SyntaxError { line, reason })?;
    let value = unescape(value).map_err(|reason| {
        if is_secret(&key) || mentions_secret(logical) {
            SyntaxError {
                line,
                reason: format!("{key} has a malformed \\u escape; write a backslash as \\\\"),
            }
        } else {
            SyntaxError { line, reason }
        }
    })?;
    Ok(Entry { line, key, value })
}

/// Returns the end of the key, which is the first separator that is not escaped.
fn key_end(logical: &str) -> usize {
    let mut escaped = false;
    for (at, c) in logical.char_indices() {
        if !escaped && (is_blank(c) || c == '=' || c == ':') {
            return at;
        }
        escaped = c == '\\' && !escaped;
    }
    logical.len()
}

/// Replaces each escape with its character. The error describes a malformed one.
pub fn unescape(text: &str) -> Result<String, String> {
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('t') => out.push('\t'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('f') => out.push('\x0c'),
            Some('u') => out.push(unicode(&mut chars)?),
            Some(other) => out.push(other),
            None => {}
        }
    }
    Ok(out)
}

/// Returns the character of `\uXXXX`, or of two such escapes that form a surrogate pair.
fn unicode(chars: &mut std::str::Chars<'_>) -> Result<char, String> {
    let first = code_unit(chars)?;
    let mut units = vec![first];
    if (0xD800..0xDC00).contains(&first) && chars.as_str().starts_with("\\u") {
        chars.nth(1);
        units.push(code_unit(chars)?);
    }
    let text = String::from_utf16(&units).ok();
    let single = text.and_then(|text| text.chars().next().filter(|c| c.len_utf8() == text.len()));
    single.ok_or_else(|| format!("\\u{first:04x} is half of a surrogate pair"))
}

fn code_unit(chars: &mut std::str::Chars<'_>) -> Result<u16, String> {
    let digits: String = chars.by_ref().take(4).collect();
    let well_formed = digits.len() == 4 && digits.chars().all(|c| c.is_ascii_hexdigit());
    match u16::from_str_radix(&digits, 16) {
        Ok(unit) if well_formed => Ok(unit),
        _ => Err(format!("\\u must be followed by four hexadecimal digits, not by {digits:?}")),
    }
}
