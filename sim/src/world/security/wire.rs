//! `no-secret` on the network: all bytes of a secured connection are in TLS records, and no record of a producer is readable in them.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_env::sim::net::Segment;
use norn_env::sim::{NetCtl, world};
use norn_env::sync::Mutex;

use super::visitor;
use crate::report::Finding;
use crate::tape::mirror::is_of_source;

/// The secured ports of brokers, for clients and for nodes, usual and after an `address-change`.
const PORTS: [u16; 4] = [9092, 9093, 5001, 5002];
/// The type, the version and the length of a TLS record.
const HEADER_LEN: usize = 5;
/// The first bytes of a record's value: its mark, and the high bytes of its writer's number.
const VALUE_BEGINS: &[u8] = b"NORN\0\0\0";
/// How much of each segment is searched for them. Searching all would take longer than the encryption.
const SEARCHED_BYTES: usize = 256;

/// Keeps the first finding. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Wire(Arc<Mutex<Option<String>>>);

/// The position in the records of one direction.
#[derive(Default)]
struct Records {
    header: Vec<u8>,
    body_left: usize,
}

impl Records {
    /// Whether the bytes continue the records.
    fn continue_with(&mut self, mut bytes: &[u8]) -> bool {
        loop {
            let skipped = self.body_left.min(bytes.len());
            self.body_left -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else { return true };
            self.header.push(*byte);
            bytes = rest;
            if self.header.len() == HEADER_LEN {
                let [20..=23, 3, 1..=3, high, low] = self.header[..] else { return false };
                self.body_left = usize::from(u16::from_be_bytes([high, low]));
                self.header.clear();
            }
        }
    }
}

fn begins_value(window: &[u8]) -> bool {
    // The first byte spares nearly all windows a call of `memcmp`.
    window[0] == VALUE_BEGINS[0] && window == VALUE_BEGINS
}

impl Wire {
    /// Reads the connections whose first bytes are sent while `is_secured` returns true.
    pub fn watch(&self, is_secured: impl Fn() -> bool + Send + 'static) {
        let found = self.0.clone();
        let world = world();
        let mut connections: BTreeMap<u64, Option<[Records; 2]>> = BTreeMap::new();
        NetCtl::current().tap(move |Segment { connection, side, bytes }: Segment<'_>| {
            let [from, to] = connection.ends;
            let is_checked = || {
                is_secured()
                    && PORTS.contains(&to.port())
                    && from.ip() != visitor::IP
                    && !is_of_source(to.ip())
            };
            let records =
                connections.entry(connection.id).or_insert_with(|| is_checked().then(Default::default));
            let Some(records) = records else { return };
            let mut searched = bytes[..bytes.len().min(SEARCHED_BYTES)].windows(VALUE_BEGINS.len());
            let is_tls = records[side].continue_with(bytes);
            let what = if !is_tls {
                "bytes outside of TLS"
            } else if searched.any(begins_value) {
                "a plaintext record"
            } else {
                return;
            };
            let at_s = world.elapsed().as_secs_f64();
            let detail = || format!("the connection from {from} to {to} carries {what} at {at_s:.3} s");
            found.lock().get_or_insert_with(detail);
        });
    }

    pub fn finding(&self) -> Option<Finding> {
        self.0.lock().clone().map(|detail| Finding::new("no-secret", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_may_be_split_anywhere_and_other_bytes_are_noticed() {
        let two = [22, 3, 1, 0, 2, 7, 7, 23, 3, 3, 0, 1, 7];
        for at in 0..two.len() {
            let mut records = Records::default();
            assert!(records.continue_with(&two[..at]) && records.continue_with(&two[at..]));
            assert!(!records.continue_with(b"RAFT\0"));
        }
    }
}
