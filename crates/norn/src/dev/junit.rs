//! The file of `--junit`, with one test case per run.
//!
//! The file is complete XML after each run, so a CI job that is cancelled keeps its results. A new case overwrites the closing tags,
//! and the header has a fixed length, so that its totals can be overwritten too.

#![allow(clippy::disallowed_methods, reason = "the simulation does not run this module")]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use norn_env::clock::Duration;

use super::error::DevError;

const FOOTER: &str = "</testsuite>\n</testsuites>\n";
/// The totals are padded to this width, which holds their largest values.
const TOTALS_WIDTH: usize = 128;

pub(super) enum CaseResult {
    Passed,
    /// The test or the report has failed the run, for this reason.
    Failed(String),
    /// The run could not be completed, for this reason.
    Error(String),
}

pub(super) struct Case {
    pub seed: Option<u64>,
    pub duration: Duration,
    pub result: CaseResult,
    /// The faults, the report, and the command line that repeats the run.
    pub details: String,
}

impl Case {
    fn to_xml(&self) -> String {
        let name = self.seed.map_or("no seed".to_owned(), |seed| format!("seed {seed}"));
        let seconds = self.duration.as_secs_f64();
        let details = escaped(&self.details);
        let body = match &self.result {
            CaseResult::Passed => format!("<system-out>{details}</system-out>"),
            CaseResult::Failed(reason) => {
                format!("<failure message=\"{}\">{details}</failure>", escaped(reason))
            }
            CaseResult::Error(reason) => format!("<error message=\"{}\">{details}</error>", escaped(reason)),
        };
        format!("<testcase classname=\"norn.dev\" name=\"{name}\" time=\"{seconds:.3}\">{body}</testcase>\n")
    }
}

#[derive(Default)]
struct Totals {
    tests: u64,
    failures: u64,
    errors: u64,
    duration: Duration,
}

impl Totals {
    fn add(&mut self, case: &Case) {
        self.tests += 1;
        self.duration += case.duration;
        match case.result {
            CaseResult::Passed => {}
            CaseResult::Failed(_) => self.failures += 1,
            CaseResult::Error(_) => self.errors += 1,
        }
    }

    fn header(&self) -> String {
        let Totals { tests, failures, errors, duration } = self;
        let seconds = duration.as_secs_f64();
        let totals =
            format!(r#"tests="{tests}" failures="{failures}" errors="{errors}" time="{seconds:.3}""#);
        let declaration = r#"<?xml version="1.0" encoding="UTF-8"?>"#;
        format!("{declaration}\n<testsuites>\n<testsuite name=\"norn dev\" {totals:TOTALS_WIDTH$}>\n")
    }
}

pub(super) struct JunitFile {
    path: PathBuf,
    file: File,
    totals: Totals,
    /// The position of the closing tags.
    footer_at: u64,
}

impl JunitFile {
    /// Creates or replaces the file, with no test case yet.
    pub fn create(path: &Path) -> Result<JunitFile, DevError> {
        let file = File::create(path).map_err(|source| DevError::Junit { path: path.to_owned(), source })?;
        let totals = Totals::default();
        let footer_at = totals.header().len() as u64;
        let mut junit = JunitFile { path: path.to_owned(), file, totals, footer_at };
        junit.append("")?;
        Ok(junit)
    }

    pub fn add(&mut self, case: &Case) -> Result<(), DevError> {
        self.totals.add(case);
        self.append(&case.to_xml())
    }

    fn append(&mut self, xml: &str) -> Result<(), DevError> {
        self.write(xml).map_err(|source| DevError::Junit { path: self.path.clone(), source })?;
        self.footer_at += xml.len() as u64;
        Ok(())
    }

    fn write(&self, xml: &str) -> io::Result<()> {
        self.file.write_all_at(format!("{xml}{FOOTER}").as_bytes(), self.footer_at)?;
        self.file.write_all_at(self.totals.header().as_bytes(), 0)
    }
}

/// Escapes text for an element or an attribute. Characters that XML 1.0 forbids become Rust escapes.
fn escaped(text: &str) -> String {
    let mut xml = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            '&' => xml.push_str("&amp;"),
            '"' => xml.push_str("&quot;"),
            '\n' | '\t' => xml.push(character),
            '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}' => xml.extend(character.escape_default()),
            _ => xml.push(character),
        }
    }
    xml
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_forbidden_characters_stay_text() {
        assert_eq!(
            escaped("<a b=\"&\">]]>\x1b\u{ffff}é\n"),
            "&lt;a b=&quot;&amp;&quot;&gt;]]&gt;\\u{1b}\\u{ffff}é\n"
        );
    }

    #[test]
    fn the_header_keeps_its_length_at_the_largest_totals() {
        let largest =
            Totals { tests: u64::MAX, failures: u64::MAX, errors: u64::MAX, duration: Duration::MAX };
        assert_eq!(largest.header().len(), Totals::default().header().len());
    }

    #[test]
    fn the_file_is_complete_after_each_case() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("junit.xml");
        let mut junit = JunitFile::create(&path).unwrap();
        let mut cases = String::new();
        for result in [CaseResult::Failed("lost".to_owned()), CaseResult::Passed] {
            let case =
                Case { seed: Some(7), duration: Duration::from_secs(1), result, details: "é".to_owned() };
            junit.add(&case).unwrap();
            cases += &case.to_xml();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), junit.totals.header() + &cases + FOOTER);
        }
        assert!(junit.totals.header().contains(r#"tests="2" failures="1" errors="0" time="2.000""#));
    }
}
