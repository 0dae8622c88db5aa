//! Measures how many generated bugs the simulator detects: random ones, or the removal of each of the [`fences`].
//!
//! [`places`] lists the possible bugs, [`draw`] chooses some, and [`bug`] puts them behind switches in one build. [`search`] decides
//! which runs the [`runner`] executes, and [`results`] says which lines are guarded.
//!
//! A bug is a constant condition, a forgotten operand of `&&` or `||`, a shifted comparison, or a dropped
//! statement in `core`, `log`, `quorum` or `broker`.
//!
//! 1. One build has all bugs behind switches. A bug that does not compile is replaced by another one in its
//!    crate.
//! 2. One sweep with all switches off notes the seeds in which each bug would make a difference.
//! 3. Each bug runs alone in the first three of its seeds.
//! 4. The remaining bugs run together in their other seeds, and a failed run is bisected.
//!
//! A bug is *guarded* if a seed fails with it alone, and *not guarded* if seeds reach it and pass. The
//! reported rate counts only these two results. A bug is *trivial* if the seed fails even without faults, and
//! *harmless* if it survives and `sim/mutants/harmless.txt` gives a reason. The rate is an estimate, because
//! bugs that run together can hide each other, and a bug's new schedule can expose a real bug.
//!
//! The exit code is 0 even with survivors, and 16 if `--minutes` ended the search early. The same command on
//! the same tree resumes the search.

mod bug;
mod draw;
mod fences;
mod places;
mod results;
mod runner;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use clap::Args;

use self::bug::Bug;
use self::draw::Diagnostic;
use self::fences::Exceptions;
use self::results::{Harmless, Results, Selection};
use self::runner::Processes;
use self::search::{Run, Search};
use super::MutantsArgs;
use super::tree::{self, Tree};
use crate::cli::in_file;
use crate::report::{COMMIT, Verdict};
use crate::sweep::child::Job;
use crate::sweep::jobs;

/// The crates that get no bugs.
const EXCLUDED: [&str; 2] = ["env", "protocol"];
/// The directory of the copy, its builds and the results.
const DIR: &str = "target/mutants/random";
const HARMLESS: &str = "sim/mutants/harmless.txt";
const FENCES: &str = "sim/mutants/fences.txt";
/// The number of seeds without `--budget`.
const SEEDS: u64 = 500;
/// The limit on attempts to compile. Each crate may need a few, since rustc reports errors in phases.
const ATTEMPTS_MAX: usize = 4 * (tree::CRATES.len() - EXCLUDED.len());
/// The limit on a run's memory. A bug may allocate in an endless loop, and would fill the machine before its time limit.
const MEMORY_BYTES_MAX: u64 = 4 << 30;

/// Selects random bugs.
#[derive(Debug, Args)]
pub struct RandomArgs {
    /// Inject N random bugs instead of the known ones, and report in target/mutants/random which of them are detected. Runs 500
    /// seeds, or --budget.
    #[arg(long, value_name = "N", groups = ["selection", "generated"])]
    #[arg(conflicts_with_all = ["quick", "build", "controls", "update", "detections"])]
    random: Option<usize>,
    /// Remove each check of an epoch, term or generation instead, and report in target/mutants/random/fences.md whether stale
    /// input reaches it and whether a seed fails without it. Runs 500 seeds, or --budget.
    #[arg(long, groups = ["selection", "generated"])]
    #[arg(conflicts_with_all = ["quick", "build", "controls", "update", "detections"])]
    fences: bool,
    /// The seed that selects the random bugs.
    #[arg(long, value_name = "SEED", default_value_t = 1, requires = "random")]
    draw: u64,
    /// Inject bugs only into lines that have changed since this commit.
    #[arg(long, value_name = "COMMIT", requires = "generated")]
    since: Option<String>,
    /// Inject bugs only into this file or directory, such as crates/core/src/txn.
    #[arg(long, value_name = "PATH", requires = "generated")]
    within: Option<PathBuf>,
}

impl RandomArgs {
    /// The generated bugs that the arguments ask for, if any.
    pub fn selection(&self) -> Option<Selection> {
        if self.fences { Some(Selection::Fences) } else { self.random.map(|_| Selection::Random) }
    }

    /// The file name of the binary and of the reports.
    fn name(&self) -> String {
        if self.fences { "fences".to_owned() } else { format!("draw-{}", self.draw) }
    }
}

/// Generates the bugs, builds them, runs the search, and writes the reports. Undetected bugs do not fail the command.
pub fn run(args: &MutantsArgs, selection: Selection) -> Result<Verdict> {
    ensure!(args.first_seed.len() <= 1, "generated bugs have a single search: pass only one --first-seed");
    let first = args.first_seed.first().copied().unwrap_or(1);
    let seeds: Vec<_> = (first..first.saturating_add(args.budget.unwrap_or(SEEDS))).collect();
    ensure!(!seeds.is_empty(), "there is no seed to run: pass a --budget of at least 1");

    let root = tree::root()?;
    let dir = root.join(DIR);
    let mut sources = Sources::read(&root)?;
    let harmless = read_harmless(&root, &sources.bugs)?;
    if selection == Selection::Fences {
        let exceptions = Exceptions::parse(&tree::edit(&root.join(FENCES))?);
        let fences = exceptions.and_then(|exceptions| exceptions.apply(std::mem::take(&mut sources.fences)));
        sources.bugs = fences.map_err(|error| anyhow!("{FENCES}: {error}"))?;
    }
    sources.narrow(&root, &args.random)?;
    let count = args.random.random.unwrap_or(sources.bugs.len());
    println!("choosing {} of {} possible bugs", count.min(sources.bugs.len()), sources.bugs.len());
    let command = command_line(args, &seeds);
    let Some((exe, bugs)) = build(args, count, &sources, &dir)? else {
        let search = Search { is_complete: true, ..Search::default() };
        let results = Results::new(command, selection, &[], &search, &harmless, |_| String::new());
        publish(&results, &dir, &args.random.name())?;
        return Ok(Verdict::Pass);
    };
    println!("{} has {} bugs", exe.display(), bugs.len());
    if args.check {
        return Ok(Verdict::Pass);
    }

    let job = Job {
        memory_bytes_max: Some(MEMORY_BYTES_MAX),
        ..Job::new(exe, 0, args.wall_limit, args.stall_limit)
    };
    let replay = |run: &Run| runner::job_of(&job, run).again_with_binary(Verdict::Correctness);
    let until = args.minutes.map(|minutes| Instant::now() + Duration::from_secs(minutes * 60));
    let history = args.json.clone().unwrap_or_else(|| dir.join("runs.json"));
    let mut processes = Processes::open(job.clone(), jobs(args.jobs), until, &history)?;
    let by_id: BTreeMap<_, _> = bugs.iter().map(|bug| (bug.id.as_str(), bug)).collect();
    let search = Search::through(&seeds, &|a, b| by_id[a].overlaps(by_id[b]), &mut processes);
    processes.status?;
    ensure!(
        search.red_seeds != seeds,
        "all seeds fail even without an injected bug: see {}",
        replay(&Run::new(first, &[]))
    );

    publish(&Results::new(command, selection, &bugs, &search, &harmless, replay), &dir, &args.random.name())?;
    Ok(if search.is_complete { Verdict::Pass } else { Verdict::NotJudged })
}

/// The files that may get bugs, by their paths, and the possible bugs.
#[derive(Default)]
struct Sources {
    texts: BTreeMap<String, String>,
    bugs: Vec<Bug>,
    fences: Vec<Bug>,
}

/// The crates that get bugs.
fn crates() -> Vec<&'static str> {
    tree::CRATES.into_iter().filter(|krate| !EXCLUDED.contains(krate)).collect()
}

impl Sources {
    /// Follows the declarations of modules, and so reads only files that the simulator's build has.
    fn read(root: &Path) -> Result<Self> {
        let mut sources = Self::default();
        let mut modules: Vec<_> = crates().iter().map(|krate| format!("crates/{krate}/src")).collect();
        while let Some(module) = modules.pop() {
            let names = [".rs", "/mod.rs", "/lib.rs"].map(|end| format!("{module}{end}"));
            let Some(file) = names.into_iter().find(|name| root.join(name).is_file()) else {
                println!("skipping {module}: no source file was found for this module");
                continue;
            };
            let text = tree::edit(&root.join(&file))?;
            let places = places::find(&file, &text)
                .map_err(|error| anyhow!("{file}:{}: {error}", error.span().start().line))?;
            modules.extend(places.modules.iter().map(|name| format!("{module}/{name}")));
            sources.bugs.extend(places.bugs);
            sources.fences.extend(places.fences);
            sources.texts.insert(file, text);
        }
        Ok(sources)
    }

    /// Keeps the bugs that the arguments allow.
    fn narrow(&mut self, root: &Path, args: &RandomArgs) -> Result<()> {
        if let Some(path) = &args.within {
            self.bugs.retain(|bug| root.join(&bug.file).starts_with(root.join(path)));
            ensure!(
                !self.bugs.is_empty(),
                "{} has no code in which a bug can be injected: pass a path in crates/{{{}}}",
                path.display(),
                crates().join(",")
            );
        }
        if let Some(commit) = &args.since {
            let mut git = Command::new("git");
            git.current_dir(root).args(["diff", "--unified=0", "--no-prefix", "--no-color", "--no-ext-diff"]);
            git.args(["--relative", "--find-renames", "--end-of-options", commit, "--", "crates"]);
            let diff = tree::output(&mut git)?;
            ensure!(
                diff.status.success(),
                "cannot compare with {commit}: {}",
                String::from_utf8_lossy(&diff.stderr)
            );
            let changed = draw::changed(&String::from_utf8_lossy(&diff.stdout));
            self.bugs.retain(|bug| changed.iter().any(|lines| lines.touch(bug)));
        }
        Ok(())
    }

    /// The new texts of the files with these bugs, which are sorted by file.
    fn rewritten(&self, bugs: &[&Bug]) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for bugs in bugs.chunk_by(|a, b| a.file == b.file) {
            let file = &bugs[0].file;
            files.insert(file.clone(), bug::rewrite(&self.texts[file], bugs.to_vec()));
        }
        files
    }
}

fn read_harmless(root: &Path, all: &[Bug]) -> Result<Harmless> {
    let text = tree::edit(&root.join(HARMLESS))?;
    let harmless = results::parse_harmless(&text).map_err(|error| anyhow!("{HARMLESS}: {error}"))?;
    for id in harmless.keys().filter(|id| !all.iter().any(|bug| bug.id == **id)) {
        println!("{HARMLESS}: the code of {id} has changed; delete its line");
    }
    Ok(harmless)
}

/// Builds a draw, and returns the binary and its bugs, unless there are none. Bugs that do not compile are replaced.
///
/// A failed attempt costs only a check of the failing crate: rustc generates no code for it, and the crates below it stay built.
fn build<'a>(
    args: &MutantsArgs,
    count: usize,
    sources: &'a Sources,
    dir: &Path,
) -> Result<Option<(PathBuf, Vec<&'a Bug>)>> {
    let seed = args.random.draw;
    // A resumed search begins with the bugs that have compiled, and so with the same binary.
    let inputs = bug::hash(&format!("{:?} {:?}", args.random, sources.texts));
    let note = dir.join(format!("rejected/{inputs:016x}"));
    let noted = fs::read_to_string(&note).unwrap_or_default();
    let mut rejected: BTreeSet<_> = noted.lines().map(str::to_owned).collect();

    let crates =
        draw::draw(&sources.bugs, seed, count, &BTreeSet::new()).into_iter().map(Bug::krate).collect();
    let tree = Tree::for_crates(DIR, &crates, args.lean)?;
    for _ in 0..ATTEMPTS_MAX {
        let bugs = draw::draw(&sources.bugs, seed, count, &rejected);
        if bugs.is_empty() {
            return Ok(None);
        }
        let cargo = tree.compile(&sources.rewritten(&bugs), &args.profile)?;
        if cargo.status.success() {
            tree::write(&note, &rejected.into_iter().collect::<Vec<_>>().join("\n"))?;
            return Ok(Some((tree.keep(&format!("norn-sim-{}", args.random.name()), &args.profile)?, bugs)));
        }

        let errors = Diagnostic::errors(&String::from_utf8_lossy(&cargo.stdout));
        let suspects: Vec<_> = errors.iter().flat_map(|error| error.suspects(&bugs)).collect();
        if suspects.is_empty() {
            let messages: String = errors.into_iter().filter_map(|error| error.rendered).collect();
            bail!(
                "the mutated source tree does not compile:\n{messages}{}",
                String::from_utf8_lossy(&cargo.stderr)
            );
        }
        for bug in suspects {
            if rejected.insert(bug.id.clone()) {
                println!(
                    "{}:{}: bug {} does not compile, so another bug replaces it",
                    bug.file,
                    bug.lines.start(),
                    bug.id
                );
            }
        }
    }
    bail!("the mutated source tree does not compile after {ATTEMPTS_MAX} attempts: try another --draw")
}

/// The command that draws the same bugs and runs the same seeds.
fn command_line(args: &MutantsArgs, seeds: &[u64]) -> String {
    let mut command = match args.random.random {
        Some(count) => format!("norn-sim mutants --random {count} --draw {}", args.random.draw),
        None => "norn-sim mutants --fences".to_owned(),
    };
    if let Some(commit) = &args.random.since {
        command += &format!(" --since {commit}");
    }
    if let Some(path) = &args.random.within {
        command += &format!(" --within {}", path.display());
    }
    format!("{command} --first-seed {} --budget {}  # commit {COMMIT}", seeds[0], seeds.len())
}

/// Writes the page and the JSON, and prints the summary.
fn publish(results: &Results, dir: &Path, name: &str) -> Result<()> {
    let page = dir.join(format!("{name}.md"));
    tree::write(&page, &results.page())?;
    let json = page.with_extension("json");
    fs::write(&json, serde_json::to_string_pretty(results)? + "\n").map_err(in_file(&json))?;
    println!("{}\nWrote the report to {}, and a JSON version next to it.", results.summary(), page.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lean_build_needs_either_named_or_random_bugs() {
        let accepts = |flags: &str| {
            let command = MutantsArgs::augment_args(clap::Command::new("test").no_binary_name(true));
            command.try_get_matches_from(flags.split_whitespace()).is_ok()
        };
        for flags in ["", "--lean a b", "--lean --random 3 --draw 2", "--table a", "--fences --since HEAD"] {
            assert!(accepts(flags), "{flags}");
        }
        for flags in ["--lean", "--random 3 a", "--random 3 --quick", "--since HEAD", "--fences --random 3"] {
            assert!(!accepts(flags), "{flags}");
        }
    }
}
