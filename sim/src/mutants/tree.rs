//! The copy of the source tree with the mutants, and its build.
//!
//! Production code contains no mutants. The copy gets a small crate with the macro `mutant!("id")` for all other
//! crates, and then the patches. Only changed files are written, and new ones keep their times, so that cargo rebuilds as
//! little as possible.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, anyhow, ensure};

use super::patch::Mutant;
use crate::cli::in_file;

/// The crate with `mutant!`. It reads the environment variable once, at its first use. Without a mutant, each use says
/// once that it was reached. Commas separate several mutants. Random bugs call `constant` and `compare`.
const MACRO_CRATE: &str = r#"//! `mutant!("id")` is true in a process that was started with this mutant on.
#[macro_export]
macro_rules! mutant {
    ($id:literal) => {{
        static REACHED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
        *REACHED.get_or_init(|| $crate::is_on($id))
    }};
}
static ON: std::sync::OnceLock<String> = std::sync::OnceLock::new();
pub fn is_on(id: &str) -> bool {
    let on = ON.get_or_init(|| std::env::var("NORN_MUTANT").unwrap_or_default());
    if on.is_empty() {
        println!("reached={id}");
    }
    on.split(',').any(|one| one == id)
}
pub fn constant(right: bool, wrong: bool, is_on: impl FnOnce() -> bool) -> bool {
    if right != wrong && is_on() { wrong } else { right }
}
pub fn compare<A: ?Sized, B: ?Sized>(
    a: &A,
    b: &B,
    right: fn(&A, &B) -> bool,
    wrong: fn(&A, &B) -> bool,
    is_on: impl FnOnce() -> bool,
) -> bool {
    constant(right(a, b), wrong(a, b), is_on)
}
"#;

const MACRO_MANIFEST: &str =
    "[package]\nname = \"norn-mutant\"\nversion = \"0.1.0\"\nedition = \"2024\"\npublish = false\n";

/// The crates that patches may change.
pub const CRATES: [&str; 13] = [
    "env",
    "protocol",
    "core",
    "log",
    "quorum",
    "config",
    "client",
    "node",
    "partition",
    "coordinators",
    "tier",
    "mirror",
    "broker",
];

/// The files and directories that a build needs.
const SOURCES: [&str; 6] = ["Cargo.toml", "Cargo.lock", "clippy.toml", "crates", "sim", "tests"];

/// Directories of generated files within the sources.
const GENERATED: [&str; 3] = ["java/target", "node_modules", "__pycache__"];

/// A lean build runs only a few seeds, which does not pay for optimising the largest crates.
const UNOPTIMISED_IF_LEAN: [&str; 7] = [
    "norn-node",
    "norn-partition",
    "norn-coordinators",
    "norn-tier",
    "norn-mirror",
    "norn-broker",
    "norn-sim",
];

/// A copy of the source tree in `dir`, beside its build directory.
pub struct Tree {
    root: PathBuf,
    dir: PathBuf,
    is_lean: bool,
}

impl Tree {
    /// Copies the current source tree to `target/mutants`.
    pub fn here() -> Result<Self> {
        let is_lean = false;
        Self::for_crates("target/mutants", &BTreeSet::from(CRATES), is_lean)
    }

    /// A copy for these mutants only. The crates below the changed ones stay as they are, and need no compilation.
    pub fn lean(mutants: &[&Mutant]) -> Result<Self> {
        let diffs = mutants.iter().map(|mutant| edit(&mutant.path)).collect::<Result<String, _>>()?;
        let is_changed = |krate: &&str| diffs.contains(&format!("\n+++ b/crates/{krate}/"));
        let is_lean = true;
        Self::for_crates("target/mutants/lean", &CRATES.into_iter().filter(is_changed).collect(), is_lean)
    }

    /// A copy in `dir` below the root, in which only these crates can have mutants.
    pub fn for_crates(dir: &str, crates: &BTreeSet<&str>, is_lean: bool) -> Result<Self> {
        let root = root()?;
        let tree = Self { dir: root.join(dir), root, is_lean };
        tree.copy(crates)?;
        Ok(tree)
    }

    /// Checks that each patch applies to the current tree.
    pub fn check<'a>(&self, mutants: impl Iterator<Item = &'a Mutant>) -> Result<()> {
        let stage = self.stage()?;
        for mutant in mutants {
            apply(&stage, mutant, &["--check"])?;
        }
        Ok(())
    }

    /// Selects mutants that can share one tree. The others conflict with an earlier one.
    pub fn combine<'a>(
        &self,
        mutants: impl IntoIterator<Item = &'a Mutant>,
    ) -> Result<(Vec<&'a Mutant>, Vec<&'a Mutant>)> {
        let stage = self.stage()?;
        let mut together = vec![];
        let mut alone = vec![];
        for mutant in mutants {
            if mutant.own_build || apply(&stage, mutant, &[]).is_err() {
                alone.push(mutant)
            } else {
                together.push(mutant)
            }
        }
        Ok((together, alone))
    }

    /// Builds `norn-sim` with these mutants, and returns the path of a copy called `name`.
    pub fn build(&self, name: &str, mutants: &[&Mutant], profile: &str) -> Result<PathBuf> {
        let stage = self.stage()?;
        for mutant in mutants {
            apply(&stage, mutant, &[])?;
        }

        let ids = mutants.iter().map(|mutant| mutant.id.as_str()).collect::<Vec<_>>().join(", ");
        run(&mut self.cargo(&stage, profile)?, &format!("the tree with {ids} does not compile"))?;
        self.keep(name, profile)
    }

    /// Tries to build `norn-sim` with these texts in place of their files. The output has the compiler's messages as JSON.
    pub fn compile(&self, files: &BTreeMap<String, String>, profile: &str) -> Result<Output> {
        let stage = self.stage()?;
        for (file, text) in files {
            write(&stage.join(file), text)?;
        }
        output(self.cargo(&stage, profile)?.arg("--message-format=json"))
    }

    /// Prepares a build of the staged files, and returns its command.
    fn cargo(&self, stage: &Path, profile: &str) -> Result<Command> {
        let tree = self.dir.join("tree");
        mirror(stage, &tree)?;
        copy_dependencies(&self.built(profile))?;
        let mut cargo = Command::new("bash");
        cargo.current_dir(&tree).args(["sim/cargo.sh", "build", "--offline", "--quiet"]);
        cargo.args(["--profile", profile, "--target-dir"]).arg(self.dir.join("build"));
        if self.is_lean {
            for krate in UNOPTIMISED_IF_LEAN {
                cargo.arg(format!("--config=profile.{profile}.package.{krate}.opt-level=0"));
            }
        }
        Ok(cargo)
    }

    /// The directory of cargo's output.
    fn built(&self, profile: &str) -> PathBuf {
        self.dir.join("build").join(if profile == "dev" { "debug" } else { profile })
    }

    /// Copies the last build of `norn-sim`, and returns the path of the copy.
    pub fn keep(&self, name: &str, profile: &str) -> Result<PathBuf> {
        let built = self.built(profile).join("norn-sim");
        let kept = self.dir.join("bin").join(name);
        make_parent(&kept)?;
        fs::copy(&built, &kept).map_err(in_file(&built))?;
        Ok(kept)
    }

    /// The copy without mutants. It is made once, so that the original can change during the builds.
    fn clean(&self) -> PathBuf {
        self.dir.join("clean")
    }

    /// A new copy of the clean tree, to apply patches to.
    fn stage(&self) -> Result<PathBuf> {
        let stage = self.dir.join("stage");
        mirror(&self.clean(), &stage)?;
        Ok(stage)
    }

    /// Copies the sources, and adds the macro to these crates.
    fn copy(&self, crates: &BTreeSet<&str>) -> Result<()> {
        let clean = self.clean();
        if clean.exists() {
            fs::remove_dir_all(&clean).map_err(in_file(&clean))?;
        }
        for source in SOURCES {
            let path = self.root.join(source);
            let names = if path.is_dir() { files_below(&self.root, &path)? } else { vec![source.into()] };
            for name in names {
                copy_with_time(&self.root.join(&name), &clean.join(&name))?;
            }
        }

        let macro_dir = clean.join("crates/mutant");
        write(&macro_dir.join("Cargo.toml"), MACRO_MANIFEST)?;
        write(&macro_dir.join("src/lib.rs"), MACRO_CRATE)?;
        for krate in crates {
            let krate = clean.join("crates").join(krate);
            let manifest = edit(&krate.join("Cargo.toml"))?;
            let with = "[dependencies]\nnorn-mutant = { path = \"../mutant\" }\n";
            write(&krate.join("Cargo.toml"), &manifest.replacen("[dependencies]\n", with, 1))?;
            let lib = edit(&krate.join("src/lib.rs"))?;
            let with = format!("{lib}\n#[allow(unused_imports)]\n#[macro_use]\nextern crate norn_mutant;\n");
            write(&krate.join("src/lib.rs"), &with)?;
        }
        Ok(())
    }
}

/// The source tree around the working directory. An archive of it has no repository to ask.
pub fn root() -> Result<PathBuf> {
    let here = std::env::current_dir().map_err(in_file(Path::new(".")))?;
    let root = here.ancestors().find(|dir| dir.join("sim/mutants").is_dir()).map(Path::to_owned);
    root.context(
        "cannot find sim/mutants in this directory or its parents: run this command inside Norn's source \
         tree",
    )
}

/// Copies the compiled libraries of this binary's build to a new build directory, so that only changed crates and those above them are
/// compiled. Does nothing if the binary was moved from its build directory.
fn copy_dependencies(to: &Path) -> Result<()> {
    let Ok(exe) = std::env::current_exe() else { return Ok(()) };
    let Some(target) = exe.parent().and_then(Path::parent) else { return Ok(()) };
    let Some(profile) = to.file_name() else { return Ok(()) };
    if to.exists() {
        return Ok(());
    }

    let from = target.join(profile).join("build");
    if !from.is_dir() {
        return Ok(());
    }
    // Cargo keeps the files of each unit in PACKAGE/HASH/fingerprint, `out` and `run`.
    for name in files_below(&from, &from)? {
        let part = |index| name.iter().nth(index).unwrap_or_default().to_string_lossy();
        let is_ours = part(0).starts_with("norn");
        let is_output = part(2) == "out";
        // The simulator's build script describes its own tree, and no executable is needed.
        if part(0) == "norn-sim" || (is_ours && is_output && !part(3).starts_with("lib")) {
            continue;
        }

        let source = from.join(&name);
        let target = to.join("build").join(&name);
        make_parent(&target)?;
        // A link suffices for the output of a registry's crate, which never changes: its path contains a hash of its inputs.
        if is_ours || !is_output || fs::hard_link(&source, &target).is_err() {
            copy_with_time(&source, &target)?;
        }
    }
    Ok(())
}

/// Copies a file with its modification time, by which cargo decides what to compile.
fn copy_with_time(from: &Path, to: &Path) -> Result<()> {
    make_parent(to)?;
    let copy = || {
        fs::copy(from, to)?;
        fs::File::open(to)?.set_modified(fs::metadata(from)?.modified()?)
    };
    copy().map_err(in_file(from))
}

fn apply(stage: &Path, mutant: &Mutant, more: &[&str]) -> Result<()> {
    let mut git = Command::new("git");
    git.current_dir(stage).arg("apply").args(more).arg(&mutant.path);
    // Otherwise git finds the surrounding repository and ignores unknown files.
    git.env("GIT_CEILING_DIRECTORIES", stage.parent().unwrap_or(stage));
    run(&mut git, &format!("{} does not apply", mutant.path.display()))
}

/// Makes `to` equal to `from`, without touching equal files.
fn mirror(from: &Path, to: &Path) -> Result<()> {
    let wanted: BTreeSet<PathBuf> = files_below(from, from)?.into_iter().collect();
    for name in &wanted {
        let source = from.join(name);
        let new = fs::read(&source).map_err(in_file(&source))?;
        let target = to.join(name);
        if !target.exists() {
            copy_with_time(&source, &target)?;
        } else if fs::read(&target).ok().as_deref() != Some(&new) {
            fs::write(&target, &new).map_err(in_file(&target))?;
        }
    }
    if to.exists() {
        // Cargo has added the macro's crate to the lock file.
        for name in files_below(to, to)?.into_iter().filter(|name| !wanted.contains(name)) {
            let gone = to.join(name);
            fs::remove_file(&gone).map_err(in_file(&gone))?;
        }
    }
    Ok(())
}

/// All files below `dir` outside of [`GENERATED`] directories, as paths relative to `root`.
fn files_below(root: &Path, dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = vec![];
    for entry in fs::read_dir(dir).map_err(in_file(dir))? {
        let path = entry.map_err(in_file(dir))?.path();
        if path.is_dir() {
            if !GENERATED.iter().any(|name| path.ends_with(name)) {
                files.extend(files_below(root, &path)?);
            }
        } else if let Ok(name) = path.strip_prefix(root) {
            files.push(name.to_owned());
        }
    }
    Ok(files)
}

/// Reads a file.
pub fn edit(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(in_file(path))
}

/// Writes a file, and makes its directory.
pub fn write(path: &Path, text: &str) -> Result<()> {
    make_parent(path)?;
    fs::write(path, text).map_err(in_file(path))
}

fn make_parent(path: &Path) -> Result<()> {
    let parent = path.parent().unwrap_or(path);
    fs::create_dir_all(parent).map_err(in_file(parent))
}

/// Runs a command, which may fail.
pub fn output(command: &mut Command) -> Result<Output> {
    command.output().map_err(|error| anyhow!("cannot run {}: {error}", command.get_program().display()))
}

/// Runs a command. If it fails, the error begins with `failure`.
fn run(command: &mut Command, failure: &str) -> Result<()> {
    let out = output(command)?;
    ensure!(out.status.success(), "{failure}:\n{}", String::from_utf8_lossy(&out.stderr));
    Ok(())
}
