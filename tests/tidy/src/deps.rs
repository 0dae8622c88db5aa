//! Checks the direction of dependencies, and that pure crates depend on nothing impure.

use std::collections::BTreeSet;

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, PackageId};

use crate::{Violation, source};

/// For each crate below the broker's, the crates of the workspace that it may depend on, also in tests.
///
/// The crates above these need no row: Cargo rejects a cycle, and ARCHITECTURE.md says what each knows nothing of.
const MAY_KNOW: &[(&str, &[&str])] = &[
    ("norn-quorum", &["norn-log", "norn-env"]),
    ("norn-log", &["norn-protocol", "norn-env"]),
    ("norn-core", &["norn-protocol"]),
    ("norn-protocol", &[]),
    ("norn-env", &[]),
    // Clients that shared code with the broker would share its bugs, and no checker would detect them.
    ("norn-clients", &["norn-env"]),
];

/// The crates that any crate may use as dev-dependencies, but not as normal dependencies.
const TEST_HELPERS: [&str; 2] = ["norn-test-size", "norn-golden"];

/// For each crate, the crates that it must not depend on, even indirectly.
const MUST_LACK: &[(&str, &[&str])] = &[
    ("norn-protocol", &["tokio", "madsim", "madsim-tokio", "norn-env", "rand"]),
    ("norn-core", &["tokio", "madsim", "madsim-tokio", "norn-env", "norn-log", "rand"]),
    ("norn-quorum", &["norn-core"]),
    ("norn-log", &["norn-core", "norn-quorum"]),
    // These are side by side, so that an edit of one does not rebuild the other.
    ("norn-client", &["norn-node"]),
    ("norn-tier", &["norn-mirror"]),
    ("norn-mirror", &["norn-tier"]),
];

/// For each wrapped third-party crate, the only crates that may depend on it directly.
const ONLY_IN: &[(&str, &[&str])] = &[
    ("madsim", &["norn-env", "norn-sim"]),
    ("openssl", &["norn-env"]),
    ("raft", &["norn-quorum"]),
    ("ring", &["norn-env"]),
];

/// A package with its direct dependencies (`named`), and its transitive dependencies without dev-dependencies (`beneath`).
#[derive(Clone, Debug)]
pub struct Package {
    pub name: String,
    pub named: BTreeSet<String>,
    pub beneath: BTreeSet<String>,
}

/// The packages of the workspace.
pub fn packages() -> Result<Vec<Package>, cargo_metadata::Error> {
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let options = ["--locked".to_owned(), "--filter-platform".to_owned(), platform];
    let manifest = source::root().join("Cargo.toml");
    let metadata = MetadataCommand::new().manifest_path(manifest).other_options(options).exec()?;
    let of_ours = metadata.workspace_packages();
    let package = |package: &&cargo_metadata::Package| Package {
        name: package.name.to_string(),
        named: package.dependencies.iter().map(|dependency| dependency.name.clone()).collect(),
        beneath: beneath(&metadata, &package.id),
    };
    Ok(of_ours.iter().map(package).collect())
}

fn beneath(metadata: &Metadata, id: &PackageId) -> BTreeSet<String> {
    let nodes = metadata.resolve.as_ref().map_or(&[][..], |resolve| &resolve.nodes);
    let mut seen = BTreeSet::new();
    let mut left = vec![id];
    while let Some(id) = left.pop() {
        let Some(node) = nodes.iter().find(|node| node.id == *id) else { continue };
        for dependency in &node.deps {
            let only_tests = dependency.dep_kinds.iter().all(|kind| kind.kind == DependencyKind::Development);
            if !only_tests && seen.insert(&dependency.pkg) {
                left.push(&dependency.pkg);
            }
        }
    }
    seen.into_iter().map(|id| metadata[id].name.to_string()).collect()
}

/// Finds forbidden dependencies.
pub fn check(packages: &[Package]) -> Vec<Violation> {
    let mut found = vec![];
    for package in packages {
        let allowed = MAY_KNOW.iter().find(|(name, _)| *name == package.name).map(|(_, allowed)| allowed);
        for other in package.named.iter().filter(|other| other.starts_with("norn")) {
            let is_allowed = if TEST_HELPERS.contains(&other.as_str()) {
                !package.beneath.contains(other)
            } else {
                allowed.is_none_or(|allowed| allowed.contains(&other.as_str()))
            };
            if !is_allowed {
                found.push(Violation::new(&package.name, format!("must not depend on {other}")));
            }
        }
        let lacking =
            MUST_LACK.iter().filter(|(name, _)| *name == package.name).flat_map(|(_, lacking)| *lacking);
        for impure in lacking.filter(|impure| package.beneath.contains(**impure)) {
            found.push(Violation::new(
                &package.name,
                format!("must not depend on {impure}, even indirectly: see cargo tree -i {impure}"),
            ));
        }
        for (wrapped, places) in ONLY_IN {
            if package.named.contains(*wrapped) && !places.contains(&package.name.as_str()) {
                found.push(Violation::new(
                    &package.name,
                    format!("must not use {wrapped} directly: only {} may", places.join(", ")),
                ));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, named: &[&str], beneath: &[&str]) -> Package {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Package { name: name.to_owned(), named: owned(named), beneath: owned(beneath) }
    }

    #[test]
    fn a_dependency_in_the_wrong_direction_is_reported() {
        let wrong = package("norn-log", &["bytes", "norn-broker"], &[]);
        assert_eq!(check(&[wrong]), [Violation::new("norn-log", "must not depend on norn-broker")]);
        assert_eq!(check(&[package("norn-log", &["bytes", "norn-env"], &["tokio"])]), []);
    }

    #[test]
    fn core_and_log_are_independent() {
        assert_eq!(check(&[package("norn-core", &["norn-log"], &[])]).len(), 1);
        assert_eq!(check(&[package("norn-log", &["norn-core"], &[])]).len(), 1);
    }

    #[test]
    fn a_runtime_below_a_pure_crate_is_reported() {
        let wrong = package("norn-core", &["norn-protocol"], &["norn-protocol", "tokio"]);
        assert_eq!(check(&[wrong]).len(), 1);
    }

    #[test]
    fn only_its_wrapper_may_use_a_wrapped_crate() {
        assert_eq!(check(&[package("norn-broker", &["madsim"], &[])]).len(), 1);
        assert_eq!(check(&[package("norn-env", &["madsim"], &[])]), []);
    }

    #[test]
    fn only_tests_may_depend_on_the_test_size() {
        assert_eq!(check(&[package("norn-log", &["norn-test-size"], &[])]), []);
        assert_eq!(check(&[package("norn-log", &["norn-test-size"], &["norn-test-size"])]).len(), 1);
    }
}
