//! Results that the tools cache in `target/` for their next invocation: the hashes of tapes, and the seeds that detected mutants.
//! Nearly every change to the broker invalidates them, so they stay out of the repository.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};

use crate::mutants::source_root;

/// A file with one word.
pub struct Note(PathBuf);

impl Note {
    /// The seed that has detected this mutant.
    pub fn seed_of(mutant: &str) -> Self {
        Self(root().join("target/mutants/seeds").join(mutant))
    }

    /// The hash of the trace of this tape. The note is named after the whole path, since two directories may use one name.
    pub fn hash_of(tape: &Path) -> Self {
        let root = root();
        let tape = fs::canonicalize(tape).unwrap_or_else(|_| tape.to_owned());
        let name = tape.strip_prefix(&root).or_else(|_| tape.strip_prefix("/")).unwrap_or(&tape);
        Self(root.join("target/hashes").join(name).with_extension("hash"))
    }

    /// The word, if one was written.
    pub fn read(&self) -> Option<String> {
        fs::read_to_string(&self.0).ok().map(|text| text.trim().to_owned())
    }

    pub fn write(&self, word: &str) -> Result<()> {
        let made = self.0.parent().map_or(Ok(()), fs::create_dir_all);
        let written = made.and_then(|()| fs::write(&self.0, format!("{word}\n")));
        written.map_err(|error| anyhow!("cannot write {}: {error}", self.0.display()))
    }
}

/// The source tree, or else the working directory.
fn root() -> PathBuf {
    source_root().unwrap_or_else(|_| ".".into())
}
