//! Checks for banned words and identifiers. Each rule has a replacement, and lists the places that are exempt.

use crate::{
    Violation,
    source::{Source, find},
};

/// Where a word is banned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum In {
    /// In code, without comments and literals.
    Code,
    /// In the whole text.
    Text,
}

struct Rule {
    words: &'static [&'static str],
    counts: In,
    instead: &'static str,
    allowed: &'static [&'static str],
}

/// The runner of seeds and mutants is a parent process, which needs the real system.
const PARENT: &str = "sim/src/sweep/";
const MUTANTS: &str = "sim/src/mutants/";
/// The binary does not run in the simulator.
const BINARY: &str = "crates/norn/";

const RULES: &[Rule] = &[
    Rule {
        words: &["TODO", "FIXME", "HACK"],
        counts: In::Text,
        instead: "do it now, or leave it out and open an issue",
        allowed: &[],
    },
    Rule {
        words: &["CRITICAL", "IMPORTANT", "WARNING:", "NOTE:"],
        counts: In::Text,
        instead: "say why, in plain words; emphasis is not a reason",
        allowed: &[],
    },
    Rule {
        words: &[
            "unbounded_channel",
            "UnboundedSender",
            "UnboundedReceiver",
            "mpsc::unbounded",
            "mpsc::channel()",
        ],
        counts: In::Code,
        instead: "a bounded channel, whose bound has a name and a reason",
        // This test's queue is bounded by its callers.
        allowed: &["crates/env/src/disk/pool.rs"],
    },
    Rule {
        words: &["static mut", "thread_local!", "lazy_static!", "LazyLock", "once_cell"],
        counts: In::Code,
        instead: "pass it as an argument: simulated nodes share a static, and it survives their crash",
        // A zstd context is only memory, which each use resets.
        allowed: &[
            "crates/env/",
            "sim/src/",
            "tests/",
            "crates/protocol/tests/",
            "crates/protocol/src/compression/zstd_reader.rs",
            "crates/protocol/src/compression/zstd_writer.rs",
        ],
    },
    Rule {
        words: &["tokio::time", "tokio::fs", "tokio::net", "tokio::process", "tokio_util::time"],
        counts: In::Code,
        instead: "norn_env::{clock, disk, net}",
        allowed: &["crates/env/", "crates/norn/src/"],
    },
    Rule {
        words: &["tokio::test", "tokio::main"],
        counts: In::Code,
        instead: "norn_env::testing::run, which works in both builds",
        // Code that exists only in production: the binary's entry point, and the threads of the real disk.
        allowed: &["crates/norn/src/", "crates/env/src/disk/pool.rs", "crates/env/src/disk/rounds.rs"],
    },
    Rule {
        words: &["println!", "eprintln!", "print!", "eprint!"],
        counts: In::Code,
        instead: "tracing; standard output belongs to the commands",
        allowed: &["crates/norn/", "sim/", "tests/", "crates/env/src/sim/", "crates/log/examples/"],
    },
    Rule {
        words: &["std::process::exit", "process::abort"],
        counts: In::Code,
        instead: "an error that reaches the entry point, or a panic where an invariant is broken",
        allowed: &["crates/norn/src/", "sim/", "tests/"],
    },
    Rule {
        words: &["Internal(String)", "Other(String)"],
        counts: In::Code,
        instead: "a variant that a caller can act on",
        allowed: &[],
    },
    Rule {
        words: &["#[ignore", "#![allow(dead_code", "#![allow(unused"],
        counts: In::Code,
        instead: "use it or remove it; a test that does not run proves nothing",
        // Each test binary uses only a part of the shared helpers.
        allowed: &["crates/broker/tests/it/support/"],
    },
    Rule {
        words: &["thread::spawn", "thread::scope", "thread::Builder"],
        counts: In::Code,
        instead: "norn_env::task::{spawn, blocking}",
        allowed: &[
            "crates/env/",
            PARENT,
            MUTANTS,
            "sim/src/run/",
            "crates/norn/src/serve/",
            "crates/norn/src/dev/process/os/",
            "tests/",
            "crates/protocol/tests/",
        ],
    },
    // The remaining rules keep a seed's trace hash independent of the compiler, the profile and the machine.
    Rule {
        words: &["add_simulator", "madsim::net", "madsim::fs"],
        counts: In::Code,
        instead: "a part of WorldSim: the order in which madsim resets its simulators depends on the build",
        allowed: &["crates/env/src/sim/world.rs"],
    },
    Rule {
        words: &["TypeId", "type_name", "type_name_of_val", ".vtable()", "fn_addr_eq"],
        counts: In::Code,
        instead: "a name or a number of your own: this value depends on the build",
        // This table is never iterated.
        allowed: &["crates/env/src/sim/provided.rs", BINARY, "tests/"],
    },
    Rule {
        words: &["HashMap", "HashSet"],
        counts: In::Code,
        instead: "an ordered map or set: the order of a hash table depends on the CPU and on Rust's version",
        // These tables serve lookups, and sort their entries where the order matters.
        allowed: &["crates/env/src/disk/cache/table.rs", "crates/log/src/dir/key_map.rs", BINARY, "tests/"],
    },
    Rule {
        words: &["DefaultHasher", "RandomState"],
        counts: In::Code,
        instead: "a hash function with a specified result: that of std may change with Rust's version",
        // These use a hash only to recognise an equal value.
        allowed: &[
            "crates/node/src/security/audit.rs",
            "crates/core/src/producer/order/gaps.rs",
            "sim/src/invariants/quorum.rs",
            "sim/src/world/stored.rs",
            BINARY,
            "tests/",
        ],
    },
    Rule {
        words: &[
            "sort_unstable_by",
            "sort_unstable_by_key",
            "select_nth_unstable",
            "select_nth_unstable_by",
            "select_nth_unstable_by_key",
            "BinaryHeap",
        ],
        counts: In::Code,
        instead: "a stable sort or a BTreeSet: the order of equal keys may change with Rust's version",
        allowed: &[
            // The keys are unique.
            "crates/config/src/describe.rs",
            "crates/core/src/assignor/",
            "crates/env/src/objects/directory.rs",
            "crates/env/src/sim/deadlines.rs",
            "crates/log/src/dir/key_map.rs",
            "sim/src/faults/operator/replicas.rs",
            // The order of the selected series has no effect, nor has that of transactions with one first offset.
            "crates/broker/src/health/load/series.rs",
            "crates/core/src/mirror/convert.rs",
            BINARY,
            "tests/",
        ],
    },
    Rule {
        words: &[".ln()", ".log2()", ".log10()", ".exp()", ".exp2()", ".powf(", ".powi(", ".sin()", ".cos()"],
        counts: In::Code,
        instead: "integers or basic arithmetic: the rounding of this function depends on the platform",
        allowed: &[PARENT, BINARY, "tests/"],
    },
    Rule {
        words: &["debug_assertions", "debug_assert!", "debug_assert_eq!", "debug_assert_ne!"],
        counts: In::Code,
        instead: "assert!: only some of the simulator's profiles have debug assertions in this crate",
        // sim/profiles.toml enables debug assertions for these crates in every profile.
        allowed: &[
            "crates/broker/",
            "crates/client/",
            "crates/config/",
            "crates/coordinators/",
            "crates/core/",
            "crates/log/",
            "crates/mirror/",
            "crates/node/",
            "crates/partition/",
            "crates/quorum/",
            "crates/tier/",
            PARENT,
            BINARY,
            "tests/",
        ],
    },
];

/// Finds the banned words in the tree.
pub fn check(tree: &[Source]) -> Vec<Violation> {
    // This crate is exempt, since it has to list the banned words.
    let others = tree.iter().filter(|source| !source.is_in(&["tests/tidy/"]));
    others.flat_map(|source| RULES.iter().flat_map(move |rule| check_rule(source, rule))).collect()
}

fn check_rule<'a>(source: &'a Source, rule: &'a Rule) -> impl Iterator<Item = Violation> + 'a {
    let words = if source.is_in(rule.allowed) { &[] } else { rule.words };
    let text = if rule.counts == In::Code { &source.code } else { &source.text };
    words.iter().flat_map(move |word| {
        find(text, word)
            .map(move |at| Violation::new(source.at(at), format!("{word}: better {}", rule.instead)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        check(&[Source::new(path, text)]).into_iter().map(|violation| violation.to_string()).collect()
    }

    #[test]
    fn each_rule_reports_its_words_with_their_location() {
        for rule in RULES {
            for word in rule.words {
                let found = found("crates/protocol/src/a.rs", &format!("\n{word} "));
                assert_eq!(found.len(), 1, "{word}: {found:?}");
                assert!(found[0].starts_with("crates/protocol/src/a.rs:2: "), "{found:?}");
                assert!(found[0].ends_with(rule.instead), "{found:?}");
            }
        }
    }

    #[test]
    fn words_banned_in_code_may_occur_in_comments() {
        assert_eq!(found("crates/core/src/a.rs", "// no thread::spawn here"), [""; 0]);
        assert_eq!(found("crates/core/src/a.rs", &format!("// {}: later", "TODO")).len(), 1);
    }

    #[test]
    fn a_word_may_occur_where_it_is_allowed() {
        assert_eq!(found("crates/env/src/clock.rs", "tokio::time::sleep"), [""; 0]);
        assert_eq!(found("crates/broker/src/a.rs", "tokio::time::sleep").len(), 1);
    }
}
