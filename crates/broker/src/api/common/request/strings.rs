//! Conversions between the strings of Kafka's messages and those of the core.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

pub(in crate::api) fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Like [`str_bytes`], but for a possibly long string from the broker's state. The string is not copied until it is known to fit
/// into the response.
pub(in crate::api) fn borrowed_str_bytes(text: &Arc<str>) -> StrBytes {
    /// Shorter strings are copied, because sharing a string has about this much memory overhead.
    const COPIED_LEN_MAX: usize = 64;
    if text.len() <= COPIED_LEN_MAX {
        return str_bytes(text);
    }
    StrBytes::from_utf8(Bytes::from_owner(Arc::<[u8]>::from(text.clone()))).expect("a str is UTF-8")
}

pub(in crate::api) fn nullable_str_bytes(text: &Option<Arc<str>>) -> Option<StrBytes> {
    text.as_ref().map(borrowed_str_bytes)
}

pub(in crate::api) fn shared_str(text: &StrBytes) -> Arc<str> {
    Arc::from(text.as_str())
}

pub(in crate::api) fn nullable_shared_str(text: &Option<StrBytes>) -> Option<Arc<str>> {
    text.as_ref().map(shared_str)
}
