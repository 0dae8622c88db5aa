//! An entry of the corpus: a tape, its purpose and its expected result.

use std::fs;
use std::path::Path;

use anyhow::{Result, anyhow};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cli::in_file;
use crate::report::{Report, Verdict};
use crate::tape::{Tape, layout};

/// A file of the corpus.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The bug or the situation, for people.
    pub about: String,
    /// The expected result: `pass`, or the check that fails.
    pub expect: String,
    /// The probe of the bug's fix. While the tape reaches it, the tape still tests that fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<String>,
    /// A known bug that the tape detects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finds: Option<Finds>,
    /// Whether the tape is a smoke test: it must have its result, but nothing shows that it still reaches any particular code.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub smoke: bool,
    pub tape: Value,
}

/// The expected result with a reintroduced bug.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finds {
    pub mutant: String,
    /// The check that fails.
    pub by: String,
}

impl Entry {
    /// Reads a file and checks that its tape is valid.
    pub fn load(path: &Path) -> Result<Self> {
        let shown = path.display().to_string();
        let text = fs::read(path).and_then(|bytes| Ok(norn_env::text::decode(&bytes)?));
        let parsed = serde_json::from_str::<Self>(&text.map_err(in_file(path))?);
        let entry = parsed.map_err(|error| anyhow!("{shown} is not a kept tape: {error}"))?;
        Tape::from_json(entry.tape.clone(), &shown)?;
        Ok(entry)
    }

    pub fn save(&self, path: &Path) -> Result<()> {
        layout::to_json(self).and_then(|text| fs::write(path, text)).map_err(in_file(path))
    }
}

/// The result of a run: `pass`, or the first failed check.
pub fn outcome(report: &Report) -> String {
    match (report.verdict, report.findings.first()) {
        (Verdict::Pass, _) | (_, None) => report.verdict.to_string(),
        (_, Some(finding)) => finding.checker.clone(),
    }
}

/// Whether a run had the expected result: it passed, or the expected check is among the failed ones.
pub fn is_as_expected(expect: &str, report: &Report) -> bool {
    let fired = report.findings.iter().any(|finding| finding.checker == expect);
    match report.verdict {
        Verdict::Pass => expect == Verdict::Pass.name(),
        verdict => fired || expect == verdict.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Finding;

    #[test]
    fn a_corpus_entry_can_be_saved_loaded_and_replayed() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let about = "x".to_owned();
        let expect = "pass".to_owned();
        let finds = Some(Finds { mutant: "canary".to_owned(), by: "acked-durable".to_owned() });
        let json = serde_json::to_value(Tape::draw(7)).unwrap();
        let entry = Entry { about, expect, probe: None, finds, smoke: false, tape: json.clone() };
        entry.save(&path).unwrap();
        assert_eq!(Entry::load(&path).unwrap().finds, entry.finds);
        assert_eq!(serde_json::to_value(Tape::load(&path).unwrap()).unwrap(), json);

        let mut bad = entry;
        bad.tape["clients"]["topics"] = Value::Array(vec![]);
        bad.save(&path).unwrap();
        assert!(Entry::load(&path).unwrap_err().is::<crate::tape::TapeError>());
        fs::write(&path, r#"{"about":"","expect":"pass","expekt":"","tape":{}}"#).unwrap();
        assert!(Entry::load(&path).unwrap_err().to_string().contains("is not a kept tape"));
    }

    #[test]
    fn each_tape_of_the_corpus_states_its_purpose_and_names_only_probes_that_exist() {
        let sim = crate::mutants::source_root().unwrap().join("sim");
        let paths = crate::cli::files_in(&sim.join("corpus"), "json").unwrap();
        assert!(!paths.is_empty());
        for path in paths {
            let entry = Entry::load(&path).unwrap();
            let has_proof = entry.probe.is_some() || entry.finds.is_some();
            assert_ne!(has_proof, entry.smoke, "{path:?} needs a probe or a mutant, or else `smoke`");
            if let Some(probe) = &entry.probe {
                assert!(crate::probes::exists(probe), "{path:?}: there is no probe {probe:?}");
            }
            if let Some(Finds { mutant, .. }) = &entry.finds {
                let patch = sim.join(format!("mutants/{mutant}.patch"));
                assert!(patch.exists(), "{path:?}: there is no mutant {mutant}");
            }

            let tape = Tape::load(&path).unwrap();
            let unknown = tape.unknown_probes();
            assert!(unknown.is_empty(), "{path:?}: faults are aimed at the unknown probes {unknown:?}");
        }
    }

    #[test]
    fn the_expected_check_must_be_among_the_failed_ones() {
        let mut report = Report::bare(1, Verdict::Correctness, Finding::new("order", "x"));
        assert!(is_as_expected("order", &report) && is_as_expected("correctness", &report));
        assert!(!is_as_expected("pass", &report) && !is_as_expected("acked-durable", &report));
        assert_eq!(outcome(&report), "order");
        report.verdict = Verdict::Pass;
        assert!(is_as_expected("pass", &report) && !is_as_expected("order", &report));
        assert_eq!(outcome(&report), "pass");
    }
}
