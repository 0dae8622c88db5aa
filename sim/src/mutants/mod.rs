//! Reintroduces known bugs, one at a time, and checks that the sweep detects each.
//!
//! All patches of `sim/mutants` are applied to one copy of the tree, each behind `mutant!("id")`, and built once. An
//! environment variable enables one of them in a process. [`patch`] describes the files, [`hunt`] what counts as
//! detected, and [`search`] which seeds are run. [`random`] makes bugs of its own instead.
//!
//! Most mutants are kept to show that one check can fail. Others stalled or froze another broker of this
//! kind, or belong to a regression tape. `canary` and `address-in-message` must fail every seed, which
//! exposes a sweep that checks nothing.
//!
//! A kept mutant does not show how well the simulator covers a feature. To measure that, write a dozen
//! patches before you read the feature's checkers, search for them with `--first-seed` on unused seeds, and
//! then delete them. If the broker has several guards against a bug, the patch must remove them all. Answer a
//! survivor with a general change of the worlds or the checks.

mod history;
mod hunt;
mod patch;
mod random;
mod search;
mod table;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use norn_env::sync::Mutex;

use self::history::{Outcome, Trial};
pub use self::hunt::Builds;
use self::hunt::Hunter;
use self::patch::Mutant;
use self::search::{Search, Status};
use self::tree::Tree;
pub use self::tree::root as source_root;
use crate::cli::in_file;
use crate::notes::Note;
use crate::report::{COMMIT, Report, Verdict};
use crate::sweep::child::Job;
use crate::sweep::progress::Progress;
use crate::sweep::{self, jobs, pool};

/// The number of shares into which `--quick` divides the mutants. It tests one share.
const ROTATION: usize = 10;
/// The largest budget that `--quick` spends. Of a rarer mutant it runs only the stored seed.
const QUICK_BUDGET_MAX: u64 = 40;

/// Selects mutants, and limits the effort to detect them.
#[derive(Debug, Args)]
pub struct MutantsArgs {
    /// The mutants to test, by the names of their patches in sim/mutants. By default, all that need no regression tape.
    #[arg(value_name = "ID", group = "selection")]
    only: Vec<String>,
    /// The number of seeds to try for each mutant. Overrides the budget in the mutant's header.
    #[arg(long)]
    budget: Option<u64>,
    /// Start the search at this seed, and ignore the mutant's stored seed. A comma-separated list runs one search per seed.
    #[arg(long, value_name = "SEED", value_delimiter = ',')]
    first_seed: Vec<u64>,
    /// Continue until K seeds have detected each mutant. The mutant's stored seed does not count.
    #[arg(long, value_name = "K", default_value_t = 0)]
    detections: usize,
    /// Start no more seeds after this many minutes. The mutants share the time evenly.
    #[arg(long)]
    minutes: Option<u64>,
    /// Number of parallel processes; by default the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Only check that all patches apply and compile.
    #[arg(long)]
    check: bool,
    /// Test only the mutants marked as quick, plus a tenth of the others, chosen by the commit hash. The rest are only compiled.
    #[arg(long)]
    quick: bool,
    /// Build the named mutants only, as target/mutants/lean/bin/norn-sim. This compiles only the crates that they change, with less
    /// optimisation. With --random, it only lowers the optimisation.
    #[arg(long, requires = "selection", conflicts_with = "build")]
    lean: bool,
    /// The Cargo profile to build with.
    #[arg(long, default_value = "release")]
    profile: String,
    /// Use this norn-sim binary, which already contains the mutants, instead of building one.
    #[arg(long, value_name = "FILE", conflicts_with = "check")]
    build: Option<PathBuf>,
    /// The limit on a seed's real time, in seconds.
    #[arg(long, default_value_t = 120)]
    wall_limit: u64,
    /// Report a hang if virtual time does not advance for this many seconds of real time.
    #[arg(long, default_value_t = 10)]
    stall_limit: u64,
    /// Append a JSON line for each run to this file. Runs of this build that are already in the file are not repeated.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Search the runs in this file, which `sweep --json` wrote with the mutants' build (target/mutants/bin/norn-sim). A run
    /// that never reached a mutant's code is counted without being repeated. The search then continues with later seeds, up to
    /// the budget.
    #[arg(long, value_name = "FILE")]
    controls: Option<PathBuf>,
    /// Store the lowest seed that has detected each mutant in target/mutants/seeds. The next search tries it first.
    #[arg(long)]
    update: bool,
    /// Run no tests. Print the last build's results from a `--json` file as a Markdown table, or compare two such files.
    #[arg(long, value_name = "FILE", num_args = 1..=2, exclusive = true)]
    table: Vec<PathBuf>,
    #[command(flatten)]
    random: random::RandomArgs,
}

/// Builds the mutants, tests them, and prints the results. Every mutant must apply and be detected.
pub fn run(args: &MutantsArgs) -> Result<Verdict> {
    if let Some((first, second)) = args.table.split_first() {
        return print_table(first, second.first());
    }
    if let Some(selection) = args.random.selection() {
        return random::run(args, selection);
    }

    let all = load_all(args.only.iter().map(String::as_str))?;
    let mut wanted = if args.quick { quick(&all, COMMIT) } else { all.iter().collect() };
    wanted.retain(|mutant| is_selected(args, mutant));
    let builds = match &args.build {
        Some(exe) => Builds { together: exe.clone(), alone: BTreeMap::new() },
        None if args.lean => {
            let tree = Tree::lean(&wanted)?;
            let (together, alone) = tree.combine(wanted.iter().copied())?;
            build_all(&tree, &together, alone.into_iter(), &args.profile)?
        }
        None => {
            let tree = Tree::here()?;
            tree.check(all.iter())?;
            let (together, mut alone) = tree.combine(&all)?;
            println!("{} mutant patches apply, and {} of them share one build", all.len(), together.len());
            alone.retain(|mutant| args.check || args.quick || wanted.contains(mutant));
            build_all(&tree, &together, alone.into_iter(), &args.profile)?
        }
    };
    if args.check {
        println!("all mutants compile");
        return Ok(Verdict::Pass);
    }

    let (hunter, searches) = prepare(args, builds, &wanted)?;
    let searches = search_all(args, &hunter, searches)?;
    print_progress(&hunter, &searches);
    for search in searches.iter().filter(|search| args.update && !search.mutant.everywhere) {
        let detections = search.trials.iter().filter(|trial| trial.detection().is_some());
        if let Some(seed) = detections.map(|trial| trial.seed).min() {
            Note::seed_of(&search.mutant.id).write(&seed.to_string())?;
        }
    }

    let passes = |search: &Search<'_>| match search.status() {
        Status::Undecided => is_too_rare(args, search.mutant),
        status => status == Status::Found,
    };
    Ok(if searches.iter().all(passes) { Verdict::Pass } else { Verdict::Harness })
}

/// Loads all mutants. Fails if one of `ids` is not among them.
fn load_all<'a>(ids: impl Iterator<Item = &'a str>) -> Result<Vec<Mutant>> {
    let all = Mutant::load_all(&tree::root()?.join("sim/mutants"))?;
    for id in ids {
        ensure!(all.iter().any(|mutant| mutant.id == id), "there is no mutant called {id}");
    }
    Ok(all)
}

/// Prints the result table of a results file, or compares it with a second file.
fn print_table(first: &Path, second: Option<&PathBuf>) -> Result<Verdict> {
    let read = |path: &Path| history::read(path).map(history::keep_last_build).map_err(in_file(path));
    let first = read(first)?;
    match second {
        Some(second) => print!("{}", table::comparison(&first, &read(second)?)),
        None => print!("{}\n{}", table::shared_status(&first), table::summary(&first)),
    }
    Ok(Verdict::Pass)
}

/// Whether the arguments ask for this mutant. Those that need a tape are left to `corpus run --mutants`.
fn is_selected(args: &MutantsArgs, mutant: &Mutant) -> bool {
    args.only.contains(&mutant.id) || (args.only.is_empty() && !mutant.by_tape)
}

/// The mutants of `--quick` for a commit, whose hash is hexadecimal.
fn quick<'a>(all: &'a [Mutant], commit: &str) -> Vec<&'a Mutant> {
    let turn = commit.get(..7).and_then(|hash| usize::from_str_radix(hash, 16).ok()).unwrap_or_default();
    let is_due = |(at, mutant): &(usize, &Mutant)| mutant.quick || at % ROTATION == turn % ROTATION;
    all.iter().enumerate().filter(is_due).map(|(_, mutant)| mutant).collect()
}

/// Whether only the stored seed is run. Any change of the broker may give that seed another schedule, so it proves nothing if
/// it passes.
fn is_too_rare(args: &MutantsArgs, mutant: &Mutant) -> bool {
    args.quick && !mutant.quick && mutant.budget > QUICK_BUDGET_MAX
}

/// Reads the controls and the earlier trials.
fn prepare<'a>(
    args: &MutantsArgs,
    builds: Builds,
    mutants: &[&'a Mutant],
) -> Result<(Hunter, Vec<Search<'a>>)> {
    let exe = builds.together.clone();
    let build = sweep::build::id(&exe).map_err(in_file(&exe))?;
    let controls = args.controls.as_deref().map(|path| controls(path, &exe, &build)).transpose()?;
    let mut earlier = match args.json.as_deref().filter(|path| path.exists()) {
        Some(path) => history::read(path).map_err(in_file(path))?,
        None => vec![],
    };
    earlier.retain(|trial| trial.build == build);

    let search = |mutant: &'a Mutant, first_seed: u64| {
        let runs = runs(controls.as_deref().unwrap_or_default(), first_seed);
        let trials = earlier.iter().filter(|trial| trial.mutant == mutant.id).cloned().collect();
        Search::new(mutant, runs, args.budget.unwrap_or(mutant.budget), args.detections, trials)
    };
    let mut searches = vec![];
    for &mutant in mutants {
        if args.first_seed.is_empty() {
            searches.push(search(mutant, 0));
        }
        searches.extend(args.first_seed.iter().map(|first| search(mutant, *first).counted_only()));
    }

    let detected = earlier.iter().filter(|trial| trial.detection().is_some());
    let job = Job::new(exe, 0, args.wall_limit, args.stall_limit);
    let hunter = Hunter {
        builds,
        build,
        job: Job { mutant: None, ..job },
        controls: Mutex::new(controls.into_iter().flatten().map(|report| (report.seed, report)).collect()),
        passed_quiet: Mutex::new(detected.map(|trial| trial.mutant.clone()).collect()),
    };
    Ok((hunter, searches))
}

/// Returns the runs of the control sweep, followed by later seeds, starting at `first_seed`.
fn runs(controls: &[Report], first_seed: u64) -> impl Iterator<Item = u64> {
    let last = controls.iter().map(|report| report.seed).max().unwrap_or_default();
    let controls = controls.iter().filter(move |report| report.seed >= first_seed);
    controls.map(|report| report.seed).chain(first_seed.max(last + 1)..=u64::MAX)
}

/// Advances all searches together, on all cores.
fn search_all<'a>(args: &MutantsArgs, hunter: &Hunter, searches: Vec<Search<'a>>) -> Result<Vec<Search<'a>>> {
    let until = args.minutes.map(|minutes| Instant::now() + Duration::from_secs(minutes * 60));
    let shared = Mutex::new((searches, Progress::new()));
    let lock = || shared.lock();
    pool::workers(jobs(args.jobs), || {
        while until.is_none_or(|until| Instant::now() < until) {
            let Some((at, mutant, (seed, is_counted))) = begin_next(args, &mut lock().0) else { break };
            let began = Instant::now();
            let repeated = if is_counted { lock().0[at].repeated(seed) } else { None };
            let trial = repeated.unwrap_or_else(|| hunter.trial(mutant, seed, is_counted));
            let (searches, progress) = &mut *lock();
            if let Some(path) = &args.json {
                history::add(path, &trial).map_err(in_file(path))?;
            }
            searches[at].end(trial, began.elapsed().as_secs_f64());
            let elapsed_s = progress.elapsed_s();
            progress.show(|| format!("{}, {elapsed_s:.0} s", score(searches)));
        }
        Ok(())
    })?;
    lock().1.clear();
    Ok(shared.into_inner().0)
}

/// Begins the next run of the search with the lowest rank. Returns the index of the search, too.
fn begin_next<'a>(
    args: &MutantsArgs,
    searches: &mut [Search<'a>],
) -> Option<(usize, &'a Mutant, (u64, bool))> {
    let mut ranks: Vec<_> = searches.iter().map(Search::rank).enumerate().collect();
    ranks.sort_by(|(_, a), (_, b)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
    ranks.into_iter().find_map(|(at, _)| {
        let search = &mut searches[at];
        let next =
            search.next().filter(|(_, is_counted)| !(*is_counted && is_too_rare(args, search.mutant)))?;
        search.begin(next);
        Some((at, search.mutant, next))
    })
}

/// The reports in the file of a sweep, which must be one of this build.
fn controls(path: &Path, exe: &Path, build: &str) -> Result<Vec<Report>> {
    let (mut reports, of_others) = sweep::resumed(path, &(0..u64::MAX), build);
    reports.retain(|report| report.verdict == Verdict::Pass);
    let is_ours = !reports.is_empty() && of_others == 0;
    let path = path.display();
    let exe = exe.display();
    ensure!(
        is_ours,
        "{path} does not contain a sweep of this build: create one with `{exe} sweep --json {path}`"
    );
    Ok(reports)
}

/// Builds these mutants.
pub fn build(ids: &BTreeSet<&str>, profile: &str) -> Result<Builds> {
    let all = load_all(ids.iter().copied())?;
    let tree = Tree::here()?;
    let (together, alone) = tree.combine(&all)?;
    let alone = alone.into_iter().filter(|mutant| ids.contains(mutant.id.as_str()));
    build_all(&tree, &together, alone, profile)
}

fn build_all<'a>(
    tree: &Tree,
    together: &[&Mutant],
    alone: impl Iterator<Item = &'a Mutant>,
    profile: &str,
) -> Result<Builds> {
    let mut builds = Builds { together: tree.build("norn-sim", together, profile)?, alone: BTreeMap::new() };
    for mutant in alone {
        let build = tree.build(&format!("norn-sim-{}", mutant.id), &[mutant], profile)?;
        builds.alone.insert(mutant.id.clone(), build);
    }
    Ok(builds)
}

fn score(searches: &[Search<'_>]) -> String {
    let found = searches.iter().filter(|search| search.status() == Status::Found).count();
    format!("{found} of {} found", searches.len())
}

fn print_progress(hunter: &Hunter, searches: &[Search<'_>]) {
    for search @ Search { mutant, trials, .. } in searches {
        println!("{}: {} ({} seeds)\n    {}", mutant.id, search.status(), trials.len(), mutant.symptom);
        let others = trials.iter().filter(|trial| trial.detection().is_none());
        for Trial { seed, outcome, .. } in search.first_detection().into_iter().chain(others) {
            match outcome {
                Outcome::Undetected => {}
                Outcome::FailsAnyway => println!("    seed={seed} also fails without the mutant"),
                Outcome::Unlisted { check } => {
                    println!("    seed={seed} fails a check that the mutant's header does not list: {check}")
                }
                Outcome::Detected { check, .. } | Outcome::Blunt { check } => {
                    println!("    {check}: {}", hunter.again(mutant, check, *seed))
                }
            }
        }
        if search.status() == Status::Undecided {
            println!("    finish the search with `norn-sim mutants --update {}`", mutant.id);
        }
    }
    println!("{}", score(searches));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parsed;
    use crate::report::Finding;

    #[test]
    fn only_a_quick_run_spares_a_mutant_and_only_a_rare_one() {
        let is_exempt = |flags: &[&str], budget, quick| {
            is_too_rare(&parsed(flags), &Mutant { budget, quick, ..search::tests::mutant("") })
        };
        assert!(is_exempt(&["--quick"], QUICK_BUDGET_MAX + 1, false));
        assert!(!is_exempt(&["--quick"], QUICK_BUDGET_MAX, false));
        assert!(!is_exempt(&["--quick"], QUICK_BUDGET_MAX + 1, true));
        assert!(!is_exempt(&[], QUICK_BUDGET_MAX + 1, false));
    }

    #[test]
    fn a_mutant_that_needs_a_tape_is_searched_for_only_by_its_name() {
        let selects = |names: &[&str], header| is_selected(&parsed(names), &search::tests::mutant(header));
        assert!(selects(&[], "") && !selects(&["other"], ""));
        assert!(selects(&["m"], "found: by a tape") && !selects(&[], "found: by a tape"));
    }

    #[test]
    fn a_search_goes_on_after_the_controls() {
        let controls = [7, 2].map(|seed| Report::bare(seed, Verdict::Pass, Finding::new("", "")));
        let seeds = |controls, first| runs(controls, first).take(4).collect::<Vec<_>>();
        assert_eq!(seeds(&controls, 0), [7, 2, 8, 9]);
        assert_eq!(seeds(&[], 0), [1, 2, 3, 4]);
        assert_eq!(seeds(&controls, 5), [7, 8, 9, 10]);
        assert_eq!(seeds(&controls, 1_001), [1_001, 1_002, 1_003, 1_004]);
    }

    #[test]
    fn ten_turns_test_every_mutant_once_and_the_quick_ones_each_time() {
        let mutant = |at: usize| Mutant { id: at.to_string(), quick: at == 3, ..search::tests::mutant("") };
        let all: Vec<_> = (0..25).map(mutant).collect();
        let tested: Vec<_> = (0..10).flat_map(|turn| quick(&all, &format!("abcdef{turn}0"))).collect();
        for mutant in &all {
            let turns = tested.iter().filter(|tested| tested.id == mutant.id).count();
            assert_eq!(turns, if mutant.quick { 10 } else { 1 }, "{}", mutant.id);
        }
    }
}
