//! Counts what clients write to and read from one partition. The metrics collect the counts when they are requested.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The counts since they were last taken.
#[derive(Debug, Default)]
pub struct TrafficCounter {
    records_in: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    failed_produces: AtomicU64,
    failed_fetches: AtomicU64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    pub records_in: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub failed_produces: u64,
    pub failed_fetches: u64,
}

impl TrafficCounter {
    pub fn produced(&self, records: u64, bytes: u64) {
        self.records_in.fetch_add(records, Relaxed);
        self.bytes_in.fetch_add(bytes, Relaxed);
    }

    pub fn fetched(&self, bytes: u64) {
        self.bytes_out.fetch_add(bytes, Relaxed);
    }

    pub fn produce_failed(&self) {
        self.failed_produces.fetch_add(1, Relaxed);
    }

    pub fn fetch_failed(&self) {
        self.failed_fetches.fetch_add(1, Relaxed);
    }

    /// Returns the counts, and starts again at 0.
    pub fn take(&self) -> Traffic {
        Traffic {
            records_in: self.records_in.swap(0, Relaxed),
            bytes_in: self.bytes_in.swap(0, Relaxed),
            bytes_out: self.bytes_out.swap(0, Relaxed),
            failed_produces: self.failed_produces.swap(0, Relaxed),
            failed_fetches: self.failed_fetches.swap(0, Relaxed),
        }
    }
}

impl Traffic {
    pub fn add(&mut self, more: Traffic) {
        self.records_in += more.records_in;
        self.bytes_in += more.bytes_in;
        self.bytes_out += more.bytes_out;
        self.failed_produces += more.failed_produces;
        self.failed_fetches += more.failed_fetches;
    }
}
