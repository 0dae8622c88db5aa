//! A mutant's patch file: a header, then a unified diff.
//!
//! ```text
//! mutant: directory-not-synced
//! symptom: an acknowledged record is gone after a loss of power
//! fires: acked-durable, offset-commit-durable
//! also: order             (optional: checks that may fail too, but do not suffice)
//! found: at boot          (optional: the mutant may fail without faults; or `in every seed` of its budget;
//!                          or `by a tape` of the corpus, if a search takes too long)
//! budget: 300             (optional: number of broad seeds)
//! needs: cluster          (optional: seeds with one broker cannot detect it, and are left out)
//! needs: tiers            (optional: the same for seeds without tiered storage)
//! needs: mirror           (optional: the same for seeds without a mirror)
//! quick: yes              (optional: `--quick` tests this mutant for every commit)
//! build: own              (optional: the bug cannot be enabled by `mutant!`)
//!
//! --- a/crates/…
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};

use crate::cli::{files_in, in_file};
use crate::notes::Note;
use crate::tape::{broker_count, has_mirror, is_tiered};

/// The most lines that a patch may add and remove.
const CHANGED_MAX: usize = 40;
/// The default number of seeds.
const BUDGET: u64 = 300;

/// A known bug as a patch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mutant {
    pub id: String,
    /// The bug's symptom for users.
    pub symptom: String,
    /// The checkers and verdicts that detect the bug.
    pub fires: Vec<String>,
    /// The checkers and verdicts that may fail too, but do not suffice.
    pub also: Vec<String>,
    /// Whether the bug may appear in every world, also without faults.
    pub at_boot: bool,
    /// Whether every seed must detect the bug.
    pub everywhere: bool,
    /// Whether a tape of the corpus detects the bug, which is too rare to search for unless it is named.
    pub by_tape: bool,
    /// Whether the bug is detected quickly enough for each test run.
    pub quick: bool,
    /// Whether only seeds with several brokers can detect the bug.
    pub needs_cluster: bool,
    /// Whether only seeds with tiered storage can detect the bug.
    pub needs_tiers: bool,
    /// Whether only seeds with a mirror can detect the bug.
    pub needs_mirror: bool,
    pub budget: u64,
    /// A seed that has detected the bug, and is tried first.
    pub seed: Option<u64>,
    /// Whether it needs a build of its own.
    pub own_build: bool,
    pub path: PathBuf,
}

impl Mutant {
    /// Loads all patches of a directory, sorted by name.
    pub fn load_all(dir: &Path) -> Result<Vec<Self>> {
        files_in(dir, "patch")?.iter().map(|path| Self::load(path)).collect()
    }

    fn load(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path).map_err(in_file(path))?;
        let mutant = Self::parse(path, &text).map_err(|what| anyhow!("{}: {what}", path.display()))?;
        let stored = Note::seed_of(&mutant.id).read().and_then(|seed| seed.parse().ok());
        Ok(Self { seed: stored, ..mutant })
    }

    pub(super) fn parse(path: &Path, text: &str) -> Result<Self, String> {
        let (header, diff) = split(text).ok_or("the file contains no diff")?;
        let changed = diff.lines().filter(|line| is_change(line)).count();
        if changed > CHANGED_MAX {
            return Err(format!(
                "the patch changes {changed} lines, but a mutant may change at most {CHANGED_MAX}"
            ));
        }

        let mut mutant = Self { budget: BUDGET, path: path.to_owned(), ..Self::default() };
        for line in header.lines().filter(|line| !line.trim().is_empty()) {
            let (key, value) =
                line.split_once(':').ok_or_else(|| format!("expected `key: value`, found: {line}"))?;
            let value = value.trim();
            match key.trim() {
                "mutant" => mutant.id = value.to_owned(),
                "symptom" => mutant.symptom = value.to_owned(),
                "fires" => mutant.fires = names(value),
                "also" => mutant.also = names(value),
                "found" if value == "at boot" => mutant.at_boot = true,
                "found" if value == "in every seed" => {
                    mutant.at_boot = true;
                    mutant.everywhere = true;
                }
                "found" if value == "by a tape" => mutant.by_tape = true,
                "quick" if value == "yes" => mutant.quick = true,
                "needs" if value == "cluster" => mutant.needs_cluster = true,
                "needs" if value == "tiers" => mutant.needs_tiers = true,
                "needs" if value == "mirror" => mutant.needs_mirror = true,
                "budget" => mutant.budget = value.parse().map_err(|error| format!("budget: {error}"))?,
                "build" if value == "own" => mutant.own_build = true,
                _ => return Err(format!("invalid header line: {line}")),
            }
        }
        if path.file_stem().is_none_or(|stem| stem != mutant.id.as_str()) {
            return Err(format!("the file is not named after its mutant {:?}", mutant.id));
        }
        if mutant.symptom.is_empty() || mutant.fires.is_empty() {
            return Err("the header must have both `symptom` and `fires`".to_owned());
        }
        Ok(mutant)
    }

    /// Whether the world of this seed has the brokers, the store and the mirror that the mutant needs.
    pub fn suits(&self, seed: u64) -> bool {
        (!self.needs_cluster || broker_count(seed) > 1)
            && (!self.needs_tiers || is_tiered(seed))
            && (!self.needs_mirror || has_mirror(seed))
    }

    /// Whether the header lists this checker or verdict.
    pub fn lists(&self, name: &str) -> bool {
        self.fires.iter().any(|listed| listed == name)
    }
}

fn names(list: &str) -> Vec<String> {
    list.split(',').map(|name| name.trim().to_owned()).collect()
}

/// Splits header and diff, which begins with its first file.
fn split(text: &str) -> Option<(&str, &str)> {
    let at = ["\ndiff ", "\n--- "].iter().filter_map(|mark| text.find(mark)).min()? + 1;
    Some(text.split_at(at))
}

fn is_change(line: &str) -> bool {
    (line.starts_with('+') && !line.starts_with("+++")) || (line.starts_with('-') && !line.starts_with("---"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "mutant: m\nsymptom: records vanish\nfires: acked-durable, hang\nbudget: 7\n\n--- a/x\n+++ b/x\n@@ -1 +1 @@\n-a\n+b\n";

    #[test]
    fn a_header_is_read() {
        let mutant = Mutant::parse(Path::new("dir/m.patch"), TEXT).unwrap();
        assert_eq!((mutant.id.as_str(), mutant.budget, mutant.at_boot), ("m", 7, false));
        assert!(mutant.lists("hang") && mutant.lists("acked-durable") && !mutant.lists("order"));
        assert!(!mutant.at_boot && !mutant.everywhere && !mutant.quick);
    }

    #[test]
    fn optional_lines_are_read() {
        let with =
            |lines: &str| Mutant::parse(Path::new("m.patch"), &TEXT.replace("budget: 7", lines)).unwrap();
        let insufficient = with("also: order, hw-monotonic");
        assert!(insufficient.also == ["order", "hw-monotonic"] && !insufficient.lists("order"));
        let common = with("found: in every seed\nquick: yes");
        assert!(common.at_boot && common.everywhere && common.quick);
        let tiered = with("needs: tiers");
        assert!((1..50).all(|seed| tiered.suits(seed) == is_tiered(seed)));
        let mirrored = with("needs: mirror");
        assert!((1..50).all(|seed| mirrored.suits(seed) == has_mirror(seed)));
    }

    #[test]
    fn a_wrong_file_name_and_a_large_patch_are_rejected() {
        assert!(Mutant::parse(Path::new("dir/n.patch"), TEXT).is_err());
        let large = format!("{TEXT}{}", "+c\n".repeat(CHANGED_MAX));
        assert!(Mutant::parse(Path::new("dir/m.patch"), &large).is_err());
        assert!(Mutant::parse(Path::new("dir/m.patch"), "mutant: m\n").is_err());
    }
}
