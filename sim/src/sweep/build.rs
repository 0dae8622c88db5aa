//! Identifies the build that produced a result: one commit has many, with changes and with mutants.

use std::path::Path;
use std::{fs, io};

use norn_env::crypto::Hash;

use super::child::MUTANT_VAR;

/// The end of a build's name if it ran without faults.
pub const NO_FAULTS: &str = " no-faults";
/// The end of a build's name if it ran with faults, but without the liveness phase.
pub const NO_LIVENESS: &str = " no-liveness";

/// The hash of the binary, and the mutant that is enabled.
pub fn id(exe: &Path) -> io::Result<String> {
    let digest = Hash::Sha256.digest(&fs::read(exe)?);
    let hash = u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"));
    Ok(match std::env::var(MUTANT_VAR) {
        Ok(mutant) if !mutant.is_empty() => format!("{hash:016x} {mutant}"),
        _ => format!("{hash:016x}"),
    })
}

/// The mutant in a build's name.
pub fn mutant(build: &str) -> Option<&str> {
    let (_hash, mutant) = build.trim_end_matches(NO_FAULTS).trim_end_matches(NO_LIVENESS).split_once(' ')?;
    Some(mutant)
}
