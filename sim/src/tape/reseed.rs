//! A reseeded run equals its tape's run up to some time, and then makes different random choices. The simulator cannot copy a
//! world, but a replay reaches the same moment. `when`, `shrink` and the regression tapes try other task schedules in this way.

use std::fmt;
use std::str::FromStr;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

/// A time from which the run makes other random choices. It takes effect within half a second. `--fork` takes it as `MS/SALT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reseed {
    /// Virtual time since the start of the run.
    pub at_ms: u64,
    /// The number that selects the new random choices.
    pub salt: u64,
}

impl fmt::Display for Reseed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.at_ms, self.salt)
    }
}

impl FromStr for Reseed {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let Some((at_ms, salt)) = text.split_once('/') else { bail!("expected MS/SALT") };
        if salt.contains('/') {
            bail!(
                "expected MS/SALT. A fork no longer adds faults: save the run with `replay --save-tape FILE` of \
                 norn-sim 0.6, and pass that file to --tape"
            );
        }
        Ok(Self { at_ms: at_ms.parse()?, salt: salt.parse()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reseed_reads_back_from_its_text() {
        let reseed = Reseed { at_ms: 12_500, salt: 7 };
        assert_eq!(reseed.to_string().parse::<Reseed>().unwrap(), reseed);
        for wrong in ["", "12", "12/x"] {
            assert!(wrong.parse::<Reseed>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_fork_with_faults_is_refused_with_the_upgrade_step() {
        let error = "0/0/kill+light".parse::<Reseed>().unwrap_err();
        assert!(error.to_string().contains("--save-tape"), "{error}");
    }
}
