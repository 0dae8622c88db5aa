//! The number of cases that property, model and history tests run.
//!
//! A test states its full number, and the variable `NORN_TEST_SIZE` selects a share of it:
//!
//! | value | share | used by |
//! | --- | --- | --- |
//! | `small` (default) | a tenth | `make test` |
//! | `medium` | a quarter | the checks of each change |
//! | `full` | all | the nightly run |
//!
//! The size changes only how many cases run. Each case is checked in the same way at every size.

use std::ops::Range;

use proptest::test_runner::Config;

const VARIABLE: &str = "NORN_TEST_SIZE";
/// No size reduces a test to fewer cases.
const CASES_MIN: u32 = 4;

/// A value of `NORN_TEST_SIZE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Small,
    Medium,
    Full,
}

impl Size {
    /// The size of this run. Panics if the variable has an unknown value.
    pub fn current() -> Size {
        let value = std::env::var_os(VARIABLE).unwrap_or_default();
        Size::parse(&value.to_string_lossy())
    }

    fn parse(value: &str) -> Size {
        match value {
            "" | "small" => Size::Small,
            "medium" => Size::Medium,
            "full" => Size::Full,
            _ => panic!("{VARIABLE} must be small, medium or full, but is {value:?}"),
        }
    }

    fn share_of(self, full: u32) -> u32 {
        let divisor = match self {
            Size::Small => 10,
            Size::Medium => 4,
            Size::Full => 1,
        };
        full.div_ceil(divisor).max(CASES_MIN).min(full)
    }
}

/// The number of cases in this run, for a test that has `full` cases at the full size.
pub fn cases(full: u32) -> u32 {
    Size::current().share_of(full)
}

/// The default configuration of proptest, with [`cases`] cases.
pub fn config(full: u32) -> Config {
    Config::with_cases(cases(full))
}

/// The seeds of a history test, from 1. `NORN_SEED` and `NORN_HISTORIES` override the first seed and the count.
pub fn seeds(full: u32) -> Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let first = number("NORN_SEED").unwrap_or(1);
    let count = number("NORN_HISTORIES").unwrap_or_else(|| cases(full).into());
    first..first + count
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(full: u32) -> [u32; 4] {
        ["", "small", "medium", "full"].map(|value| Size::parse(value).share_of(full))
    }

    #[test]
    fn each_size_runs_its_share_of_the_cases() {
        assert_eq!(shares(256), [26, 26, 64, 256]);
    }

    #[test]
    fn a_test_with_few_cases_keeps_a_minimum_and_gains_none() {
        assert_eq!(shares(10), [4, 4, 4, 10]);
        assert_eq!(shares(2), [2, 2, 2, 2]);
    }

    #[test]
    #[should_panic(expected = "NORN_TEST_SIZE must be small, medium or full, but is \"large\"")]
    fn an_unknown_size_is_rejected() {
        Size::parse("large");
    }
}
