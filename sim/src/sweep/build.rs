//! Identifies the build that produced a result: one commit has many, with changes and with mutants.

use std::path::Path;
use std::{fs, io};

use norn_env::crypto::Hash;

use super::child::MUTANT_VAR;

/// The hash of the binary, and the mutant that is enabled.
pub fn id(exe: &Path) -> io::Result<String> {
    let digest = Hash::Sha256.digest(&fs::read(exe)?);
    let hash = u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"));
    Ok(match std::env::var(MUTANT_VAR) {
        Ok(mutant) if !mutant.is_empty() => format!("{hash:016x} {mutant}"),
        _ => format!("{hash:016x}"),
    })
}
