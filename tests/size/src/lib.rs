//! The seeds and the number of cases that property, model and history tests run.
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
//!
//! `NORN_HISTORIES` overrides the number. The cases follow from `NORN_SEED`, which is 1 except in the nightly run.
//! Each test prints the command that replays it, and the test harness shows that output if the test fails.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use proptest::test_runner::{Config, RngSeed};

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

/// The value of a numeric variable, if it is set.
fn number<T: std::str::FromStr>(name: &str) -> Option<T> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number, but is {value:?}")))
}

fn first_seed() -> u64 {
    number("NORN_SEED").unwrap_or(1)
}

/// The number of cases in this run, for a test that has `full` cases at the full size.
pub fn cases(full: u32) -> u32 {
    number("NORN_HISTORIES").unwrap_or_else(|| Size::current().share_of(full))
}

/// The command that runs the current test with these cases. The test harness names each thread after its test.
fn replay(seed: u64, count: u32) -> String {
    let size = std::env::var(VARIABLE).unwrap_or_else(|_| "small".to_owned());
    let target = if cfg!(madsim) { "unit-sim SIM_PROFILE=checks" } else { "unit" };
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    format!(
        "{VARIABLE}={size} NORN_SEED={seed} NORN_HISTORIES={count} make {target} ARGS='{test} -- --exact'"
    )
}

/// The default configuration of proptest, with this run's seed and [`cases`] cases.
pub fn config(full: u32) -> Config {
    println!("replay: {}", replay(first_seed(), cases(full)));
    Config { rng_seed: RngSeed::Fixed(first_seed()), ..Config::with_cases(cases(full)) }
}

/// Runs a history for each of [`cases`] consecutive seeds. Panics at the first history that fails or panics.
pub fn histories(full: u32, mut history: impl FnMut(u64) -> Result<(), String>) {
    for seed in (first_seed()..).take(cases(full) as usize) {
        let outcome = catch_unwind(AssertUnwindSafe(|| history(seed)));
        if let Err(failure) = outcome.unwrap_or_else(|_| Err("it panicked".to_owned())) {
            panic!("history of seed {seed}: {failure}\nreplay: NORN_TRACE=1 {}", replay(seed, 1));
        }
    }
    // The test may still fail, if the histories together have reached too little.
    println!("replay: {}", replay(first_seed(), cases(full)));
}

/// Prints a step of a history, if `NORN_TRACE` is set.
pub fn trace(step: impl FnOnce() -> String) {
    static IS_TRACED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("NORN_TRACE").is_some());
    if *IS_TRACED {
        println!("{}", step());
    }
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

    #[test]
    #[should_panic(expected = "ARGS='tests::a_failed_history_names_its_test -- --exact'")]
    fn a_failed_history_names_its_test() {
        histories(1, |_| Err("a record is lost".to_owned()));
    }
}
