//! Reads gauges and counters from Prometheus' text format, and decides which values no broker may ever have.
//! This module performs no I/O.

use std::collections::BTreeMap;

/// No real count in a run comes near this value, but an unsigned counter that underflowed exceeds it.
const WRAPPED_FROM: i64 = 1 << 53;
/// The gauge that is -1 while the quorum has no leader.
const MAY_BE_NONE: &str = "kafka_server_raftmetrics_current_leader";
/// The labels of counters that begin at zero again when their topic or mirror returns to a node.
const RESTARTING: [&str; 2] = ["{topic=", "{mirror="];

pub struct Series<'a> {
    /// The name with its labels.
    pub name: &'a str,
    pub value: f64,
    pub is_counter: bool,
}

/// The latest values of the counters of one process.
#[derive(Default)]
pub struct Counters(BTreeMap<String, f64>);

/// All series but those of histograms.
pub fn parse(text: &str) -> impl Iterator<Item = Series<'_>> {
    let mut kind = "";
    text.lines().filter_map(move |line| {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            kind = declared.rsplit_once(' ')?.1;
        }
        if line.starts_with('#') || kind == "histogram" {
            return None;
        }
        let (name, value) = line.rsplit_once(' ')?;
        Some(Series { name, value: value.parse().unwrap_or(f64::NAN), is_counter: kind == "counter" })
    })
}

pub fn is_plausible(name: &str, value: i64) -> bool {
    (0..WRAPPED_FROM).contains(&value) || (name == MAY_BE_NONE && value == -1)
}

impl Counters {
    /// Takes the next value of a series. Returns what is wrong with it.
    pub fn check(&mut self, series: &Series<'_>) -> Option<String> {
        let Series { name, value, is_counter } = *series;
        if value.is_nan() || !is_plausible(name, value.floor() as i64) {
            return Some(format!("is {value}"));
        }
        if !is_counter || RESTARTING.iter().any(|label| name.contains(label)) {
            return None;
        }
        let before = self.0.insert(name.to_owned(), value)?;
        (value < before).then(|| format!("decreased from {before} to {value}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrong(counters: &mut Counters, gauge: &str, counter: u64) -> Vec<String> {
        let text = format!(
            "# HELP used Bytes in use.\n# TYPE used gauge\nused{{dir=\"a b\"}} {gauge}\n# TYPE time histogram\ntime_sum -1\n\
             # TYPE calls counter\ncalls_total {counter}\ncalls_total{{topic=\"t\"}} {counter}\n# EOF\n"
        );
        parse(&text).filter_map(|series| counters.check(&series)).collect()
    }

    #[test]
    fn a_gauge_may_fall_to_zero_and_a_counter_may_not_fall() {
        let counters = &mut Counters::default();
        assert!(wrong(counters, "7", 5).is_empty());
        assert!(wrong(counters, "0", 5).is_empty());
        assert_eq!(wrong(counters, "-1", 4), ["is -1", "decreased from 5 to 4"]);
        assert_eq!(wrong(counters, &u64::MAX.to_string(), 4).len(), 1);
        assert_eq!(wrong(counters, "NaN", 4), ["is NaN"]);
    }
}
