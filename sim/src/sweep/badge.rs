//! Writes the result of a sweep for a badge, in the endpoint format of shields.io.

use std::path::Path;

use super::summary::Summary;
use crate::cli::in_file;
use crate::report::Verdict;

/// Writes the file, if there is a path.
pub fn write(path: Option<&Path>, summary: &Summary) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, json(summary).to_string()).map_err(in_file(path))
}

fn json(summary: &Summary) -> serde_json::Value {
    let Summary { seeds, passed, .. } = summary;
    let (message, color) = match summary.verdict() {
        Verdict::Pass => (format!("{seeds} seeds passed"), "green"),
        verdict => (format!("{verdict}: {passed} of {seeds} seeds passed"), "red"),
    };
    serde_json::json!({ "schemaVersion": 1, "label": "simulation", "message": message, "color": color })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_that_proves_too_little_is_red() {
        let mut summary = Summary { seeds: 9, passed: 9, ..Summary::default() };
        assert_eq!(json(&summary)["message"], "9 seeds passed");
        summary.harness.push("too few faults".to_owned());
        assert_eq!(json(&summary)["color"], "red");
    }
}
