//! A node's health: the kinds of health issues (`subject`), the tracking of those with a grace period (`issues`), the state
//! of a data directory (`disk`), and whether the node can be stopped safely (`stopping`).

mod disk;
mod issues;
mod stopping;
mod subject;
#[cfg(test)]
mod tests;

pub use disk::{DirState, DirStatus, LogCondition, LogIssue};
pub use issues::{Change, Facts, HealthIssues, Link};
pub use stopping::{Obstacle, Peers, obstacles};
pub use subject::{HealthIssue, Subject, Visibility};

/// The maximum number of partitions that a message names.
const NAMED_MAX: usize = 5;

/// A number of partitions, with the names of the first few.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Partitions {
    pub count: usize,
    names: Vec<String>,
}

impl Partitions {
    /// Counts a partition. `name` is formatted only for the first few.
    pub fn add(&mut self, name: impl std::fmt::Display) {
        self.count += 1;
        if self.names.len() < NAMED_MAX {
            self.names.push(name.to_string());
        }
        debug_assert_eq!(self.names.len(), self.count.min(NAMED_MAX), "the first few partitions are named");
    }
}

impl std::fmt::Display for Partitions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.names.join(", "))?;
        match self.count - self.names.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}
