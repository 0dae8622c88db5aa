//! Prints a distinguished name as Java's `X500Principal.getName()` does, since Kafka's ACLs and `super.users` name principals that way.
//!
//! The format is RFC 2253's with Java's choices: nine keywords, all other attributes as numbers and hexadecimal, and `=` and `#`
//! escaped everywhere.

use std::fmt::Write;

use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::asn1::Any;
use x509_cert::der::{Encode, Result, Tag, Tagged};
use x509_cert::name::Name;

const KEYWORDS: &[(&str, &str)] = &[
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub(super) fn java_name(name: &Name) -> Result<String> {
    let mut parts = Vec::with_capacity(name.len());
    for part in name.iter_rdn() {
        parts.push(part.iter().map(attribute).collect::<Result<Vec<_>>>()?.join("+"));
    }
    parts.reverse();
    Ok(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue) -> Result<String> {
    let oid = attribute.oid.to_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    if let Some((keyword, text)) = keyword.zip(text(&attribute.value)) {
        return Ok(format!("{keyword}={}", escaped(&text)));
    }
    let mut printed = format!("{}=#", keyword.unwrap_or(&oid));
    for byte in attribute.value.to_der()? {
        let _infallible = write!(printed, "{byte:02x}");
    }
    Ok(printed)
}

/// Returns the value if it is a valid string. Java instead replaces invalid characters, which can give different subjects the
/// same name.
fn text(value: &Any) -> Option<String> {
    let bytes = value.value();
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::PrintableString | Tag::Ia5String | Tag::TeletexString | Tag::GeneralString => {
            Some(bytes.iter().copied().map(char::from).collect())
        }
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks::<2>() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(|c| c.ok()).collect()
        }
        _ => None,
    }
}

fn escaped(text: &str) -> String {
    let is_blank = |c: char| c == ' ' || c == '\r';
    let inner = text.len() - text.trim_start_matches(is_blank).len()..text.trim_end_matches(is_blank).len();
    let mut out = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        match c {
            '\0' => out.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => out.extend(['\\', c]),
            _ => out.push(c),
        }
    }
    out
}
