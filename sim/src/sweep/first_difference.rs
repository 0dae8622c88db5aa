//! Finds the first event at which two runs differ.

use norn_env::sim::trace::CHAIN_EVERY;

use super::child::Job;
use crate::report::Report;

/// The events of two runs around the first one that differs.
pub struct FirstDifference {
    /// The number of the first event here.
    pub from: u64,
    /// How many events from there on are the same.
    pub common: usize,
    /// The events of each run from that point on.
    pub events: [Vec<String>; 2],
}

impl FirstDifference {
    /// Runs both jobs again. `reports` are of the same jobs, with the hashes of their traces (`--chain`).
    pub fn find(jobs: [&Job; 2], reports: [&Report; 2]) -> FirstDifference {
        let same_hashes = reports[0].chain.iter().zip(&reports[1].chain).take_while(|(a, b)| a == b).count();
        let from = same_hashes as u64 * CHAIN_EVERY;
        let range = format!("{from}..{}", from + CHAIN_EVERY);
        let events = jobs.map(|job| job.clone().arg("--capture").arg(&range).run().captured);
        let common = events[0].iter().zip(&events[1]).take_while(|(a, b)| a == b).count();
        FirstDifference { from, common, events }
    }

    /// The first event of each run that the other one does not have there.
    pub fn differing(&self) -> [Option<&String>; 2] {
        self.events.each_ref().map(|events| events.get(self.common))
    }
}
