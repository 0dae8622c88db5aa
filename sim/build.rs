//! Collects facts about the source tree for the simulator: the names of all `sometimes!` probes in the broker's
//! crates, to report those never reached; the commit, to reproduce a failure; and the lines where functions begin.
//! The debug information of builds has line tables only, which name an `async fn` `{async_fn#0}`.
//!
//! The script scans lines instead of parsing with `syn`. It runs again after each edit, unoptimised, over the whole tree, so a full
//! parse would delay each build. A scan suffices because rustfmt starts each function and `impl` block on a line of its own.

#![allow(clippy::disallowed_methods, reason = "runs when the simulator is built, not in it")]

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const MARK: &str = "sometimes!(\"";
/// Begins the name of a probe that only a tape of the corpus must reach.
const RARE_PREFIX: &str = "rare: ";

fn main() -> io::Result<()> {
    let here = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets it"));
    for input in ["../crates", "src", "clients", "build.rs"] {
        println!("cargo:rerun-if-changed={}", here.join(input).display());
    }
    let commit = commit(&here).unwrap_or(Commit { name: "unknown".to_owned(), full_hash: None });
    println!("cargo:rustc-env=NORN_COMMIT={}", commit.name);
    if let Some(hash) = commit.full_hash {
        println!("cargo:rustc-env=NORN_FULL_COMMIT={hash}");
    }

    let mut names = vec![];
    let mut others = vec![];
    let mut files = vec![];
    for (dir, krate) in sources(&here)? {
        let root = here.join("..").join(&dir);
        for path in rust_files(&root)? {
            let name = path.strip_prefix(&root).expect("it was found there").to_string_lossy();
            let modules = name
                .trim_end_matches(".rs")
                .split('/')
                .filter(|module| !["lib", "main", "mod"].contains(module));
            let modules: Vec<_> = [krate.as_str()].into_iter().chain(modules).collect();
            let text = fs::read_to_string(&path)?;
            if dir.starts_with("crates/") && !modules.contains(&"tests") {
                for name in probes(&text) {
                    // Seeds aim no faults at the probes of `env`.
                    if krate == "norn_env" || name.starts_with(RARE_PREFIX) {
                        others.push(name.to_owned());
                    } else {
                        names.push(name.to_owned());
                    }
                }
            }
            files.push((format!("{dir}/{name}"), functions(&text, &modules.join("::"))));
        }
    }
    names.sort();
    names.dedup();
    others.sort();

    let mut list = format!("pub const KNOWN: &[&str] = &{names:#?};\n");
    list += &format!("const OTHERS: &[&str] = &{others:#?};\n");
    list += &format!("pub const RARE_PREFIX: &str = {RARE_PREFIX:?};\n");
    let out = PathBuf::from(std::env::var("OUT_DIR").expect("cargo sets it"));
    fs::write(out.join("probes.rs"), list)?;
    files.sort();
    let table = format!("const FUNCTIONS: &[(&str, &str)] = &{files:?};\n");
    fs::write(out.join("functions.rs"), table)
}

/// The source directories of the simulator and of the broker's libraries, with the names of their crates.
fn sources(here: &Path) -> io::Result<Vec<(String, String)>> {
    let mut sources = vec![
        ("sim/src".to_owned(), "norn_sim".to_owned()),
        ("sim/clients/src".to_owned(), "norn_clients".to_owned()),
    ];
    for entry in fs::read_dir(here.join("../crates"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // The binary does not run in the simulator.
        if name != "norn" && entry.path().join("src").is_dir() {
            sources.push((format!("crates/{name}/src"), format!("norn_{name}")));
        }
    }
    Ok(sources)
}

fn rust_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = vec![];
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(rust_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    Ok(files)
}

/// The names of the probes in a file, without those of its tests.
fn probes(text: &str) -> impl Iterator<Item = &str> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    code.split(MARK).skip(1).filter_map(|rest| Some(rest.split_once('"')?.0))
}

/// The functions in formatted code, as lines of the form `FIRST_LINE NAME`. Nearly each edit changes them, and an array of all
/// functions would take seconds to compile.
fn functions(text: &str, module: &str) -> String {
    let mut found = String::new();
    // The enclosing implementation or test module.
    let mut inside = String::new();
    for (line, number) in text.lines().zip(1..) {
        if line == "}" {
            inside.clear();
        } else if let Some(rest) = line.strip_prefix("impl") {
            let of = rest.split_once(" for ").map_or(rest, |(_, of)| of);
            // Skips the generic parameters of the implementation.
            let of = if of.starts_with('<') { of.split_once("> ").map_or(of, |(_, of)| of) } else { of };
            inside =
                format!("{}::", ident(of.trim_start().trim_start_matches("&mut ").trim_start_matches('&')));
        } else if let Some(rest) = line.strip_prefix("mod ").filter(|rest| rest.ends_with('{')) {
            inside = format!("{}::", ident(rest));
        }
        if let Some((before, rest)) = line.split_once("fn ") {
            let is_head = before.split_whitespace().all(|word| {
                word.starts_with("pub")
                    || word.starts_with("crate::")
                    || ["async", "const", "unsafe", "extern", "\"C\"", "default", "crate)"].contains(&word)
            });
            let name = ident(rest);
            if is_head && !name.is_empty() {
                found += &format!("{number} {module}::{inside}{name}\n");
            }
        }
    }
    found
}

fn ident(text: &str) -> String {
    text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

struct Commit {
    /// The short hash, and whether files were modified.
    name: String,
    /// `None` if files were modified, since the commit then has other code.
    full_hash: Option<String>,
}

/// The commit of the tree that contains `here`. `None` outside a repository, or if the tree was copied into another project's.
fn commit(here: &Path) -> Option<Commit> {
    let git = |args: &[&str]| {
        let out = Command::new("git").current_dir(here).args(args).stderr(Stdio::null()).output().ok()?;
        out.status.success().then(|| String::from_utf8_lossy(&out.stdout).trim().to_owned())
    };
    let top = fs::canonicalize(git(&["rev-parse", "--show-toplevel"])?).ok()?;
    let tree = fs::canonicalize(here.join("..")).ok()?;
    // Outside CI, a copy with mutants has no commit, so that its binary and its stored trials outlast a commit of other files.
    let is_copy_in_ci =
        tree.starts_with(top.join("target/mutants")) && std::env::var("CI").is_ok_and(|ci| !ci.is_empty());
    if tree != top && !is_copy_in_ci {
        return None;
    }

    // cargo would rebuild each time because of a missing path.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "packed-refs", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let path = here.join(git(&["rev-parse", "--git-path", name])?);
        if path.exists() {
            println!("cargo:rerun-if-changed={}", path.display());
        }
    }

    let short_hash = git(&["rev-parse", "--short=12", "HEAD"])?;
    let changes = git(&["status", "--porcelain", "--untracked-files=no"])?;
    Some(if changes.is_empty() {
        Commit { name: short_hash, full_hash: git(&["rev-parse", "HEAD"]) }
    } else {
        Commit { name: format!("{short_hash} with changes"), full_hash: None }
    })
}
