//! Reintroduces known bugs, one at a time, and checks that the sweep detects each.
//!
//! All patches of `sim/mutants` are applied to one copy of the tree, each behind `mutant!("id")`, and built once. An
//! environment variable enables one of them in a process. [`patch`] describes the files, [`hunt`] what counts as
//! detected.

mod hunt;
mod patch;
mod table;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

pub use self::hunt::Builds;
use self::hunt::{Hunt, Hunter, Outcome};
use self::patch::{Mutant, PatchError};
use self::tree::{Tree, TreeError};
use crate::report::{Report, Verdict};
use crate::sweep::{self, jobs};

/// Selects mutants, and the effort to detect them.
#[derive(Debug, Args)]
pub struct MutantsArgs {
    /// Only these mutants.
    #[arg(value_name = "ID")]
    only: Vec<String>,
    /// The number of seeds for each mutant, instead of the one in its header.
    #[arg(long)]
    budget: Option<u64>,
    /// Count the seeds from this one on until each mutant is detected. Several, with commas, make as many searches. Without it, the
    /// seed in a mutant's header is tried first.
    #[arg(long, value_delimiter = ',')]
    first_seed: Vec<u64>,
    /// Number of parallel processes; by default the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Only check that all patches apply and compile.
    #[arg(long)]
    check: bool,
    /// Test only the mutants that are detected quickly; only compile the others.
    #[arg(long)]
    quick: bool,
    /// Cargo's profile to build with.
    #[arg(long, default_value = "release")]
    profile: String,
    /// The limit on a seed's real time, in seconds.
    #[arg(long, default_value_t = 120)]
    wall_limit: u64,
    /// The limit on real time without progress of virtual time, in seconds.
    #[arg(long, default_value_t = 10)]
    stall_limit: u64,
    /// Add a line of JSON for each mutant as soon as it is tested, with the seeds that it took from `--first-seed` on.
    #[arg(long, value_name = "FILE", requires = "first_seed")]
    json: Option<PathBuf>,
    /// What `sweep --json` has written with the mutants' build (target/mutants/bin/norn-sim). A seed that does not reach a mutant there
    /// is counted without a run.
    #[arg(long, value_name = "FILE")]
    controls: Option<PathBuf>,
    /// Test nothing: print the lines of such a file as a table in Markdown.
    #[arg(long, value_name = "FILE", exclusive = true)]
    table: Option<PathBuf>,
}

/// Why the mutants cannot be tested.
#[derive(Debug, thiserror::Error)]
pub enum MutantsError {
    #[error(transparent)]
    Patch(#[from] PatchError),
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error("there is no mutant called {0}")]
    Unknown(String),
    #[error("{path}: {source}")]
    Json { path: String, source: io::Error },
    #[error("{path} is no sweep of this build: make one with `{exe} sweep --json {path}`")]
    Controls { path: String, exe: String },
}

impl MutantsError {
    fn json(path: &Path) -> impl FnOnce(io::Error) -> MutantsError + '_ {
        |source| MutantsError::Json { path: path.display().to_string(), source }
    }
}

/// Builds the mutants, tests them, and prints the results. Every mutant must apply and be detected.
pub fn run(args: &MutantsArgs) -> Result<Verdict, MutantsError> {
    let tree = Tree::here()?;
    let all = Mutant::load_all(&tree.patches())?;
    if let Some(path) = &args.table {
        let hunts = table::read(path).map_err(MutantsError::json(path))?;
        print!("{}", table::markdown(&all, &hunts));
        return Ok(Verdict::Pass);
    }
    if let Some(unknown) = args.only.iter().find(|id| all.iter().all(|mutant| mutant.id != **id)) {
        return Err(MutantsError::Unknown(unknown.clone()));
    }
    for mutant in &all {
        tree.check(mutant)?;
    }
    let wanted = |mutant: &&Mutant| {
        (args.only.is_empty() || args.only.contains(&mutant.id)) && (mutant.quick || !args.quick)
    };
    let (together, alone) = tree.combine(&all)?;
    println!("{} mutants apply, {} share a build", all.len(), together.len());
    let alone = alone.into_iter().filter(|mutant| args.check || args.quick || wanted(mutant));
    let builds = build_all(&tree, &together, alone, &args.profile)?;
    if args.check {
        println!("all compile");
        return Ok(Verdict::Pass);
    }
    let hunter = Hunter {
        jobs: jobs(args.jobs),
        passed_calm: Default::default(),
        budget: args.budget,
        wall_limit: Duration::from_secs(args.wall_limit),
        stall_limit: Duration::from_secs(args.stall_limit),
        confirmed: Default::default(),
        controls: args
            .controls
            .as_deref()
            .map_or(Ok(BTreeMap::new()), |path| controls(path, &builds.together))?,
    };
    let hunts = hunt_all(&hunter, all.iter().filter(wanted), &builds, args)?;
    print_board(&hunter, &hunts, &all, &builds);
    let found = hunts.iter().all(|hunt| matches!(hunt.outcome, Outcome::Found { .. }));
    Ok(if found { Verdict::Pass } else { Verdict::Harness })
}

/// Makes each search, and reports it at once.
fn hunt_all<'a>(
    hunter: &Hunter,
    mutants: impl Iterator<Item = &'a Mutant>,
    builds: &Builds,
    args: &MutantsArgs,
) -> Result<Vec<Hunt>, MutantsError> {
    let first_seeds = match args.first_seed.is_empty() {
        true => vec![None],
        false => args.first_seed.iter().copied().map(Some).collect(),
    };
    let mut hunts = vec![];
    for mutant in mutants {
        for first_seed in &first_seeds {
            let hunt = hunter.hunt(mutant, builds.of(&mutant.id), &builds.together, *first_seed);
            eprintln!("{}: {} ({} seeds)", hunt.mutant, describe(&hunt.outcome), hunt.seeds);
            if let Some(path) = &args.json {
                table::add(path, &hunt).map_err(MutantsError::json(path))?;
            }
            hunts.push(hunt);
        }
    }
    Ok(hunts)
}

/// The reports in the file of a sweep, which must be one of this build.
fn controls(path: &Path, exe: &Path) -> Result<BTreeMap<u64, Report>, MutantsError> {
    let build = sweep::build::id(exe).map_err(MutantsError::json(exe))?;
    let (reports, of_others) = sweep::resumed(path, &(0..u64::MAX), &build);
    if reports.is_empty() || of_others > 0 {
        return Err(MutantsError::Controls {
            path: path.display().to_string(),
            exe: exe.display().to_string(),
        });
    }
    Ok(reports.into_iter().map(|report| (report.seed, report)).collect())
}

/// Builds these mutants.
pub fn build(ids: &BTreeSet<&str>, profile: &str) -> Result<Builds, MutantsError> {
    let tree = Tree::here()?;
    let all = Mutant::load_all(&tree.patches())?;
    if let Some(unknown) = ids.iter().find(|id| all.iter().all(|mutant| mutant.id != **id)) {
        return Err(MutantsError::Unknown((*unknown).to_owned()));
    }
    let (together, alone) = tree.combine(&all)?;
    let alone = alone.into_iter().filter(|mutant| ids.contains(mutant.id.as_str()));
    build_all(&tree, &together, alone, profile)
}

fn build_all<'a>(
    tree: &Tree,
    together: &[&Mutant],
    alone: impl Iterator<Item = &'a Mutant>,
    profile: &str,
) -> Result<Builds, MutantsError> {
    let mut builds = Builds { together: tree.build("norn-sim", together, profile)?, alone: BTreeMap::new() };
    for mutant in alone {
        let build = tree.build(&format!("norn-sim-{}", mutant.id), &[mutant], profile)?;
        builds.alone.insert(mutant.id.clone(), build);
    }
    Ok(builds)
}

fn describe(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Found { check, .. } => check.clone(),
        Outcome::Survived => "SURVIVED".to_owned(),
        Outcome::Blunt { check, .. } => format!("BLUNT: {check} fires without faults, too"),
        Outcome::Unlisted { check, .. } => format!("NOT LISTED: {check}"),
        Outcome::Missed { seed } => format!("MISSED by seed {seed}"),
    }
}

fn print_board(hunter: &Hunter, hunts: &[Hunt], all: &[Mutant], builds: &Builds) {
    println!("\n{:<32} {:>6} {:>11} {:>8}  found by", "mutant", "seeds", "virtual s", "CPU s");
    for Hunt { mutant, outcome, seeds, virtual_s, cpu_s, passed_over, .. } in hunts {
        println!("{mutant:<32} {seeds:>6} {virtual_s:>11.0} {cpu_s:>8.1}  {}", describe(outcome));
        if !passed_over.is_empty() {
            println!("    passed over, as they fail without it too: {passed_over:?}");
        }
        if let Some(known) = all.iter().find(|known| known.id == *mutant) {
            println!("    {}", known.symptom);
        }
        match outcome {
            Outcome::Survived | Outcome::Missed { .. } => {}
            Outcome::Found { seed, check }
            | Outcome::Blunt { seed, check }
            | Outcome::Unlisted { seed, check } => {
                println!("    {}", hunter.again(builds.of(mutant), mutant, check, *seed))
            }
        }
    }
    let found = hunts.iter().filter(|hunt| matches!(hunt.outcome, Outcome::Found { .. })).count();
    println!("{found} of {} found", hunts.len());
}
