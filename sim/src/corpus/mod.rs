//! The corpus: regression tapes with their expected results, mostly for fixed bugs.

mod entry;
mod reschedule;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use clap::{Args, Subcommand};

use self::entry::{Entry, Finds, is_as_expected, outcome};
use self::reschedule::RescheduleArgs;
use crate::cli::{Which, files_in};
use crate::mutants;
use crate::notes::Note;
use crate::probes;
use crate::report::{Report, Verdict};
use crate::sweep::child::{Job, MUTANT_VAR};
use crate::sweep::{jobs, pool};
use crate::tape::Reseed;

/// The limit on a tape's real time.
const WALL_LIMIT_S: u64 = 180;
/// The number of schedules within which a tape must reach its probe, or detect its mutant.
const SCHEDULES_MAX: u64 = 20;
/// The advice for a tape that has lost its purpose.
const OUTDATED: &str = "it does not find any more what it was kept for: shrink another seed that does";

/// A command for the corpus.
#[derive(Debug, Subcommand)]
pub enum CorpusCommand {
    /// Run the tapes and compare the results with the expected ones.
    Run(RunArgs),
    /// Add a tape with its current result. It needs --probe, --smoke, or NORN_MUTANT to run with and without that mutant.
    Add(AddArgs),
    /// Give each tape that misses its probe the first other schedule that reaches it.
    Reschedule(RescheduleArgs),
}

#[derive(Debug, Args)]
pub struct RunArgs {
    /// Only the entries with these names.
    #[arg(value_name = "NAME")]
    only: Vec<String>,
    /// The directory of the regression tapes.
    #[arg(long, default_value = "sim/corpus")]
    dir: PathBuf,
    /// Also reintroduce the known bugs that the tapes detect, and check that they still do. Builds the mutants first.
    #[arg(long)]
    mutants: bool,
    /// If a tape misses a probe whose name begins with "rare: ", report that and try no other schedules. This bounds the run time.
    #[arg(long)]
    quick: bool,
    /// Fail if a trace has another hash than `--update` has stored: for a change that must not alter any run.
    #[arg(long)]
    same_hashes: bool,
    /// Store the present hashes of the tapes whose results are as expected, in target/hashes.
    #[arg(long, conflicts_with = "same_hashes")]
    update: bool,
    /// Cargo's profile to build mutants with.
    #[arg(long, default_value = "release")]
    profile: String,
    /// Number of parallel processes; by default the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// The limit on a tape's real time, in seconds.
    #[arg(long, default_value_t = WALL_LIMIT_S)]
    wall_limit: u64,
    /// The limit on real time without progress of virtual time, in seconds.
    #[arg(long, default_value_t = 20)]
    stall_limit: u64,
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The name of the entry's file.
    name: String,
    #[command(flatten)]
    which: Which,
    /// What the tape tests, for people who see it fail.
    #[arg(long)]
    about: String,
    /// The `sometimes!` in the fix of the bug. The tape fails once none of 20 schedules reaches it.
    #[arg(long, value_name = "NAME")]
    probe: Option<String>,
    /// Keep the tape as a smoke test, although nothing shows whether it still reaches the code that it was written for.
    #[arg(long, conflicts_with = "probe")]
    smoke: bool,
    /// The directory of the regression tapes.
    #[arg(long, default_value = "sim/corpus")]
    dir: PathBuf,
    /// The limit on real time without progress of virtual time, in seconds.
    #[arg(long, default_value_t = 20)]
    stall_limit: u64,
}

/// Runs a command for the corpus.
pub fn run(command: &CorpusCommand) -> Result<Verdict> {
    match command {
        CorpusCommand::Run(args) => run_all(args),
        CorpusCommand::Add(args) => add(args),
        CorpusCommand::Reschedule(args) => reschedule::run(args),
    }
}

/// A run of a tape, with its expected result.
#[derive(Clone)]
struct Case {
    name: String,
    about: String,
    expect: String,
    probe: Option<String>,
    job: Job,
}

impl Case {
    fn new(path: &Path, entry: &Entry, job: &Job) -> Self {
        let seed = entry.tape.get("seed").and_then(serde_json::Value::as_u64).unwrap_or_default();
        let Entry { about, expect, probe, .. } = entry.clone();
        Self { name: stem(path), about, expect, probe, job: Job { mutant: None, ..job.for_tape(seed, path) } }
    }

    /// This run with a reintroduced bug, which may have removed the probe with the fix.
    fn with(self, finds: &Finds, exe: &Path) -> Self {
        let job = Job { mutant: Some(finds.mutant.clone()), exe: exe.to_owned(), ..self.job };
        let name = format!("{} with {}", self.name, finds.mutant);
        Self { name, expect: finds.by.clone(), probe: None, job, ..self }
    }

    /// This run's tape with other schedules. Any change of the broker shifts the tape's own schedule, which may then miss a race.
    fn other_schedules(&self) -> impl Iterator<Item = Self> {
        (1..SCHEDULES_MAX).map(|salt| self.reseeded(Reseed { at_ms: 0, salt }))
    }

    fn reseeded(&self, reseed: Reseed) -> Self {
        Self { job: self.job.reseeded(reseed), ..self.clone() }
    }

    /// Runs the tape. If it misses its mutant, the first other schedule that detects it counts instead.
    fn run(&self) -> Report {
        let first = self.job.run_confirmed();
        if self.job.mutant.is_none() || is_as_expected(&self.expect, &first) {
            return first;
        }
        self.other_schedules().find_map(|other| other.detect_mutant()).unwrap_or(first)
    }

    /// The report with the mutant, if the expected check fails with it and passes without it.
    fn detect_mutant(&self) -> Option<Report> {
        let report = self.job.run_confirmed();
        let control = Job { mutant: None, ..self.job.clone() };
        let fails = |report: &Report| is_as_expected(&self.expect, report);
        (fails(&report) && !fails(&control.run_confirmed())).then_some(report)
    }

    /// Compares the result with the expected one. Returns the verdict, and the lines to print.
    fn evaluate(&self, report: &Report) -> (Verdict, String) {
        let Self { name, about, expect, job, .. } = self;
        if is_as_expected(expect, report) {
            let ok = || (Verdict::Pass, format!("ok    {name}: {expect} ({:.1} s)", report.wall_s));
            return self.misses_probe(report).unwrap_or_else(ok);
        }
        let wrong = format!("WRONG {name}: {} came of it, and not {expect}\n  {about}", outcome(report));
        if report.verdict == Verdict::Pass {
            return (Verdict::Harness, format!("{wrong}\n  {OUTDATED}"));
        }

        let finding = report.first_finding();
        let again = job.again(report.verdict);
        (report.verdict, format!("{wrong}\n  {finding}\n  {}\n  again: {again}", report.line()))
    }

    /// Returns the line for a run that has its expected result, but has missed a rare probe.
    fn skipped_rare_probe(&self, report: &Report) -> Option<(Verdict, String)> {
        let Self { name, expect, .. } = self;
        let probe = self.probe.as_ref()?;
        if !probe.starts_with(probes::RARE_PREFIX) || reaches(report, probe) {
            return None;
        }
        if !is_as_expected(expect, report) {
            return None;
        }
        Some((Verdict::Pass, format!("miss  {name}: {expect}, but this schedule does not reach {probe:?}")))
    }

    /// Runs other schedules until one reaches the probe, unless the first has. Returns the failure if none does, or if one fails a check.
    fn misses_probe(&self, first: &Report) -> Option<(Verdict, String)> {
        let probe = self.probe.as_ref()?;
        if reaches(first, probe) {
            return None;
        }
        for other in self.other_schedules() {
            let report = other.job.run_confirmed();
            if report.verdict != Verdict::Pass && !is_as_expected(&self.expect, &report) {
                return Some(other.evaluate(&report));
            }
            if reaches(&report, probe) {
                return None;
            }
        }

        let Self { name, about, .. } = self;
        let wrong = format!("WRONG {name}: none of {SCHEDULES_MAX} schedules reaches the probe {probe:?}");
        let advice = format!("try more with `corpus reschedule {name}`; if that fails, {OUTDATED}");
        Some((Verdict::Harness, format!("{wrong}\n  {about}\n  {advice}")))
    }
}

fn reaches(report: &Report, probe: &str) -> bool {
    report.probes.get(probe).is_some_and(|hits| *hits > 0)
}

/// The entries of a directory that have these names, or all if there is no name.
fn load_entries(dir: &Path, only: &[String]) -> Result<Vec<(Entry, PathBuf)>> {
    let mut entries = vec![];
    for path in files_in(dir, "json")? {
        if only.is_empty() || only.contains(&stem(&path)) {
            entries.push((Entry::load(&path)?, path));
        }
    }
    for name in only {
        ensure!(entries.iter().any(|(_, path)| stem(path) == *name), "the corpus has no tape {name}");
    }
    Ok(entries)
}

fn run_all(args: &RunArgs) -> Result<Verdict> {
    let job = Job::own(0, args.wall_limit, args.stall_limit)?;
    let entries = load_entries(&args.dir, &args.only)?;
    let unhashed = entries.iter().find(|(_, path)| args.same_hashes && Note::hash_of(path).read().is_none());
    if let Some(name) = unhashed.map(|(_, path)| stem(path)) {
        bail!(
            "no hash is stored for the tape {name}: run `corpus run --update` with the build to compare with"
        );
    }

    let case = |(entry, path): &(Entry, PathBuf)| Case::new(path, entry, &job);
    let mut cases: Vec<Case> = entries.iter().map(case).collect();
    if args.mutants {
        let ids: BTreeSet<&str> =
            entries.iter().filter_map(|(entry, _)| Some(entry.finds.as_ref()?.mutant.as_str())).collect();
        let builds = mutants::build(&ids, &args.profile)?;
        let finding = entries.iter().filter_map(|entry| Some((entry, entry.0.finds.as_ref()?)));
        cases.extend(finding.map(|(entry, finds)| case(entry).with(finds, builds.for_mutant(&finds.mutant))));
    }

    let results = pool::each(jobs(args.jobs), cases.len(), |i| {
        let case = &cases[i];
        let report = case.run();
        let unproven = if args.quick { case.skipped_rare_probe(&report) } else { None };
        (unproven.unwrap_or_else(|| case.evaluate(&report)), report)
    });
    let (verdicts, reports): (Vec<_>, Vec<_>) = results.into_iter().unzip();
    for (_, lines) in &verdicts {
        println!("{lines}");
    }

    let wrong = || verdicts.iter().map(|(verdict, _)| *verdict).filter(|verdict| *verdict != Verdict::Pass);
    let changed = compare_hashes(&entries, &reports, args.update)?;
    let tapes = entries.len();
    let runs = cases.len();
    let smoke_tests = entries.iter().filter(|(entry, _)| entry.probe.is_none() && entry.finds.is_none());
    println!("{} tapes name a probe or a mutant; the others are smoke tests", tapes - smoke_tests.count());
    println!("{tapes} kept tapes, {runs} runs, {} wrong, {changed} with another hash", wrong().count());
    let by_hashes = if args.same_hashes && changed > 0 { Verdict::Nondeterminism } else { Verdict::Pass };
    Ok(wrong().min().unwrap_or(by_hashes))
}

/// Prints and counts the entries that had their expected result with another trace. `reports` begins with one for each entry.
fn compare_hashes(entries: &[(Entry, PathBuf)], reports: &[Report], update: bool) -> Result<usize> {
    let mut changed = 0;
    for ((entry, path), report) in entries.iter().zip(reports) {
        if !is_as_expected(&entry.expect, report) {
            continue;
        }
        if let Some(known) = Note::hash_of(path).read().filter(|known| *known != report.hash) {
            println!("other {}: the hash is {}, and was {known}", stem(path), report.hash);
            changed += 1;
        }
        if update {
            Note::hash_of(path).write(&report.hash)?;
        }
    }
    Ok(changed)
}

fn add(args: &AddArgs) -> Result<Verdict> {
    if args.name.is_empty() || !args.name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        bail!("a name may contain only letters, digits and dashes: {}", args.name);
    }
    if let Some(unknown) = args.probe.as_ref().filter(|probe| !probes::exists(probe)) {
        bail!("this build has no probe {unknown:?}: give the text of a `sometimes!` in the broker's code");
    }
    let has_proof = args.probe.is_some() || std::env::var(MUTANT_VAR).is_ok();
    ensure!(
        has_proof || args.smoke,
        "nothing would show when the tape stops reaching its bug: give --probe, set {MUTANT_VAR}, or mark it with --smoke"
    );

    let job = Job::own(0, WALL_LIMIT_S, args.stall_limit)?;
    let tape = serde_json::to_value(args.which.tape()?).unwrap_or_default();
    let path = args.dir.join(format!("{}.json", args.name));
    let about = args.about.clone();
    let probe = args.probe.clone();
    let smoke = !has_proof;
    let mut entry = Entry { about, expect: String::new(), probe, finds: None, smoke, tape };

    // The test runs read the tape from a temporary file, so that an untested tape is never added.
    let tried = tempfile::NamedTempFile::with_prefix("norn-sim-corpus-")?;
    entry.save(tried.path())?;
    let hash = expect_what_comes(&mut entry, tried.path(), &job)?;
    entry.save(&path)?;

    // Only `--same-hashes` needs the hash, and says so if it is missing.
    if let Err(error) = Note::hash_of(&path).write(&hash) {
        eprintln!("norn-sim: {error}");
    }

    let finds = entry.finds.map_or(String::new(), |finds| format!(", with {} {}", finds.mutant, finds.by));
    println!("{}: {}{finds}", path.display(), entry.expect);
    Ok(Verdict::Pass)
}

/// Runs the tape to determine its expected results. Returns the hash of its trace.
fn expect_what_comes(entry: &mut Entry, path: &Path, job: &Job) -> Result<String> {
    let outcome_of = |job: &Job| -> Result<(String, Report)> {
        let report = job.run_confirmed();
        let has_result = !matches!(report.verdict, Verdict::Harness | Verdict::NotJudged);
        ensure!(has_result, "the run has no result to expect: {}", report.first_finding());
        Ok((outcome(&report), report))
    };
    let mut case = Case::new(path, entry, job);
    let (expect, report) = outcome_of(&case.job)?;
    case.expect = expect.clone();
    entry.expect = expect;
    if let Some((_, lines)) = case.misses_probe(&report) {
        bail!("the tape is not added:\n{lines}");
    }
    if let Ok(mutant) = std::env::var(MUTANT_VAR) {
        let (by, _) = outcome_of(&Job { mutant: Some(mutant.clone()), ..case.job })?;
        let advice = "check that this build contains it and that the tape detects it";
        ensure!(by != entry.expect, "the tape also passes with the mutant {mutant}: {advice}");
        entry.finds = Some(Finds { mutant, by });
    }
    Ok(report.hash)
}

fn stem(path: &Path) -> String {
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}
