//! The command that repeats a failed run.
//!
//! For a local sweep, the command uses the sweep's binary, which is already built and includes any uncommitted changes. CI's
//! binary disappears with its machine, so there the command checks out the commit and builds the simulator.

use std::path::{Path, PathBuf};

use super::child::{Job, MUTANT_VAR};
use crate::report::{COMMIT, Verdict};

/// The full hash of this binary's commit. `None` if the tree had changes or no repository.
const FULL_COMMIT: Option<&str> = option_env!("NORN_FULL_COMMIT");

/// The source of a build, and where its results are printed.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The commit as reports name it.
    pub commit: String,
    /// The full hash, which `git fetch` needs. `None` if no commit has the build's source.
    pub full_commit: Option<String>,
    pub is_ci: bool,
}

impl Origin {
    /// The origin of the running binary.
    pub fn own() -> Self {
        Self {
            commit: COMMIT.to_owned(),
            full_commit: FULL_COMMIT.map(str::to_owned),
            is_ci: std::env::var_os("CI").is_some_and(|value| !value.is_empty()),
        }
    }

    /// The command that repeats a run with this verdict. Nondeterminism needs two runs.
    pub fn command(&self, job: &Job, verdict: Verdict) -> String {
        if !self.is_ci {
            return self.with_binary(job, verdict);
        }

        let make = make_seed(job, verdict);
        match &self.full_commit {
            // A pull request runs on a merge commit, which a clone lacks until it is fetched.
            Some(commit) => format!("git fetch origin {commit} && git checkout {commit} && {make}"),
            None => format!("{make}  # commit {}", self.commit),
        }
    }

    /// The command that repeats a run with the job's own binary. It suits a tape or a bug that no commit has.
    pub fn with_binary(&self, job: &Job, verdict: Verdict) -> String {
        let mutant = job.mutant.as_ref().map_or(String::new(), |mutant| format!("{MUTANT_VAR}={mutant} "));
        let exe = if self.is_ci { relative(&job.exe) } else { job.exe.clone() };
        let seed = job.seed;
        let how = match verdict {
            Verdict::Nondeterminism => format!("sweep --seeds {seed}..{} --twice-one-in 1", seed + 1),
            _ => format!("replay --seed {seed}"),
        };
        let args: String = job.args.iter().map(|arg| format!(" {arg}")).collect();
        format!("{mutant}{} {how}{args}  # commit {}", exe.display(), self.commit)
    }
}

fn make_seed(job: &Job, verdict: Verdict) -> String {
    let mut command = format!("make seed SEED={}", job.seed);
    if let Some(mutant) = job.mutant.as_ref().filter(|mutant| !mutant.is_empty()) {
        command += &format!(" MUTANT={mutant}");
    }

    let mut args = job.args.clone();
    if verdict == Verdict::Nondeterminism {
        args.push("--twice".to_owned());
    }
    if !args.is_empty() {
        command += &format!(" ARGS='{}'", args.join(" "));
    }
    command
}

/// The path from the working directory, if the file is below it.
fn relative(path: &Path) -> PathBuf {
    let below = std::env::current_dir().ok().and_then(|here| path.strip_prefix(here).ok());
    below.map_or_else(|| path.to_owned(), |below| Path::new(".").join(below))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tape::Reseed;

    fn job() -> Job {
        Job { mutant: None, ..Job::new("norn-sim".into(), 7, 1, 1) }
    }

    fn origin(is_ci: bool) -> Origin {
        Origin { commit: "abc".to_owned(), full_commit: Some("abcdef".to_owned()), is_ci }
    }

    #[test]
    fn the_reproducing_command_has_the_original_options() {
        let again = |job: Job, verdict| origin(false).command(&job, verdict);
        assert_eq!(again(job(), Verdict::Hang), "norn-sim replay --seed 7  # commit abc");
        let quiet = job().arg("--no-faults");
        assert_eq!(again(quiet, Verdict::Crash), "norn-sim replay --seed 7 --no-faults  # commit abc");
        let forked = job().for_seed(8).reseeded(Reseed { at_ms: 9_000, salt: 3 });
        assert_eq!(again(forked, Verdict::Hang), "norn-sim replay --seed 8 --fork 9000/3  # commit abc");
        let mutant = Job { mutant: Some("canary".to_owned()), ..job() };
        assert_eq!(
            again(mutant.arg("--no-faults"), Verdict::Nondeterminism),
            "NORN_MUTANT=canary norn-sim sweep --seeds 7..8 --twice-one-in 1 --no-faults  # commit abc"
        );
    }

    #[test]
    fn in_ci_the_command_fetches_the_commit_and_has_the_original_options() {
        let forked = job().arg("--no-faults").for_seed(8).reseeded(Reseed { at_ms: 0, salt: 3 });
        let with = |mutant: &str| Job { mutant: Some(mutant.to_owned()), ..job() };
        let of_corpus = job().for_tape(9, Path::new("sim/corpus/a.json"));
        for (job, verdict, variables) in [
            (job(), Verdict::Hang, "SEED=7"),
            (with(""), Verdict::Hang, "SEED=7"),
            (forked, Verdict::Crash, "SEED=8 ARGS='--no-faults --fork 0/3'"),
            (with("canary"), Verdict::Nondeterminism, "SEED=7 MUTANT=canary ARGS='--twice'"),
            (of_corpus, Verdict::Liveness, "SEED=9 ARGS='--tape sim/corpus/a.json'"),
        ] {
            let expected = format!("git fetch origin abcdef && git checkout abcdef && make seed {variables}");
            assert_eq!(origin(true).command(&job, verdict), expected);
        }
    }

    #[test]
    fn no_commit_is_checked_out_for_a_tree_with_changes() {
        let changed = Origin { commit: "abc with changes".to_owned(), full_commit: None, is_ci: true };
        assert_eq!(changed.command(&job(), Verdict::Hang), "make seed SEED=7  # commit abc with changes");
    }

    #[test]
    fn in_ci_a_binary_is_named_from_the_working_directory() {
        let job = Job { exe: std::env::current_dir().unwrap().join("target/norn-sim"), ..job() };
        let command = origin(true).with_binary(&job, Verdict::Hang);
        assert_eq!(command, "./target/norn-sim replay --seed 7  # commit abc");
    }
}
