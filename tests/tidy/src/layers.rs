//! Checks that each module of the broker names only modules of its own layer and of lower ones. Tests are exempt.

use std::ops::Range;

use crate::{source::Source, Violation};

const BROKER: &str = "crates/broker/src/";

/// The layers from the lowest to the highest, each with its modules.
const LAYERS: &[(&str, &str)] = &[
    (
        "base",
        "config effective_config security::keys security::oauth security::tls security::pending metrics status ports budgets \
         error levels observation queue component backoff tier::objects",
    ),
    ("network", "peers rpc"),
    ("metadata", "controller client security::sasl security::quotas security::authorizer security::audit"),
    ("logs", "coordinator partition tier::remote replication data_dirs migration"),
    ("features", "groups transactions share cleaner tier mirror nodes handover health"),
    ("clients", "server api"),
    ("process", "lifecycle lost_majority"),
];

/// The segments of a path, from the root of the crate once it is resolved.
type Path<'a> = Vec<&'a str>;

/// Finds references to higher layers, and modules without a layer.
pub fn check(tree: &[Source]) -> Vec<Violation> {
    let Some(lib) = tree.iter().find(|source| source.path == format!("{BROKER}lib.rs")) else {
        return vec![Violation::new(BROKER, "has no lib.rs")];
    };
    let exports = exports(lib);
    let mut found = vec![];
    for source in tree {
        let Some(module) = module_of(source).filter(|module| !module.is_empty()) else { continue };
        let own = layer_of(&module);
        if own.is_none() && !has_several_layers(&module) {
            found.push(Violation::new(
                &source.path,
                "a new module: give it a layer in tests/tidy/src/layers.rs",
            ));
            continue;
        }
        for (at, path) in named_paths(source, &module) {
            let export = exports.iter().find(|(name, _)| path.first() == Some(name));
            let path = export.map_or(path.clone(), |(_, origin)| [origin, &path[1..]].concat());
            let name = path.join("::");
            // A parent of modules in several layers counts as the lowest layer, since all its children can see it.
            let own = own.unwrap_or(0);
            let what = match layer_of(&path) {
                Some(layer) if layer <= own => continue,
                Some(layer) => format!(
                    "{name} is in the layer \"{}\", above \"{}\": move it down, or let its module register a handler",
                    LAYERS[layer].0, LAYERS[own].0
                ),
                None => format!("crate::{name} has no layer: name a module that has one"),
            };
            found.push(Violation::new(source.at(at), what));
        }
    }
    found
}

/// Finds the modules that are missing from their layer's row in a document's table.
pub fn check_table(document: &str) -> Vec<Violation> {
    let mut found = vec![];
    for (index, (layer, modules)) in LAYERS.iter().enumerate() {
        let start = format!("| {} {layer} |", index + 1);
        let row = document.lines().find(|line| line.starts_with(&start)).unwrap_or_default();
        for module in modules.split(' ').filter(|module| !row.contains(&format!("`{module}`"))) {
            found.push(Violation::new("ARCHITECTURE.md", format!("the row {start} lacks `{module}`")));
        }
    }
    found
}

fn layer_of(path: &[&str]) -> Option<usize> {
    let contains = |module: &str| path.starts_with(&module.split("::").collect::<Vec<_>>());
    LAYERS.iter().position(|(_, modules)| modules.split(' ').any(contains))
}

/// Whether the layers name the children of this module instead of itself.
fn has_several_layers(module: &[&str]) -> bool {
    let prefix = format!("{}::", module.join("::"));
    LAYERS.iter().flat_map(|(_, modules)| modules.split(' ')).any(|child| child.starts_with(&prefix))
}

/// Returns the module path of a broker source file. Returns `None` for test files and for files of other crates.
fn module_of(source: &Source) -> Option<Path<'_>> {
    let file = source.path.strip_prefix(BROKER)?.strip_suffix(".rs")?;
    let module: Path = file.split('/').filter(|name| !["mod", "lib"].contains(name)).collect();
    (!module.iter().any(|name| *name == "tests" || name.ends_with("_tests"))).then_some(module)
}

/// The names that `lib.rs` imports, each with its origin.
fn exports(lib: &Source) -> Vec<(&str, Path<'_>)> {
    let mut leaves = vec![];
    for at in lib.code_has("use") {
        read_tree(&lib.code[at + "use".len()..], vec![], &mut leaves);
    }
    leaves.into_iter().map(|(name, path)| (name, resolve(&[], &path))).collect()
}

/// The resolved paths that begin with `crate` or `super`, in imports and elsewhere, each with its position.
fn named_paths<'a>(source: &'a Source, module: &[&'a str]) -> Vec<(usize, Path<'a>)> {
    let code = &source.code;
    let inline = inline_modules(source);
    let mut paths = vec![];
    for at in source.code_has("crate").chain(source.code_has("super")) {
        let around = || inline.iter().filter(|inline| inline.body.contains(&at));
        let is_visibility = ["pub(", "pub(in "].iter().any(|before| code[..at].ends_with(before));
        if is_visibility || code[..at].ends_with("super::") || around().any(|inline| inline.is_test) {
            continue;
        }
        let here: Path = module.iter().copied().chain(around().map(|inline| inline.name)).collect();
        let mut leaves = vec![];
        read_tree(&code[at..], vec![], &mut leaves);
        paths.extend(leaves.into_iter().map(|(_, path)| (at, resolve(&here, &path))));
    }
    paths
}

fn resolve<'a>(here: &[&'a str], path: &[&'a str]) -> Path<'a> {
    let mut resolved = here.to_vec();
    for segment in path {
        match *segment {
            "crate" => resolved.clear(),
            "super" => {
                let _ = resolved.pop();
            }
            "self" => {}
            name => resolved.push(name),
        }
    }
    resolved
}

/// Reads a path or a group of paths, and adds each of its leaves with the name that it gets. Returns the remaining code.
fn read_tree<'a>(code: &'a str, mut path: Path<'a>, leaves: &mut Vec<(&'a str, Path<'a>)>) -> &'a str {
    if let Some(mut rest) = code.trim_start().strip_prefix('{') {
        loop {
            rest = read_tree(rest, path.clone(), leaves).trim_start();
            match rest.strip_prefix(',') {
                Some(next) if !next.trim_start().starts_with('}') => rest = next,
                last => return last.unwrap_or(rest).trim_start().get(1..).unwrap_or_default(),
            }
        }
    }

    let (segment, rest) = read_word(code);
    path.push(segment);
    if let Some(rest) = rest.strip_prefix("::") {
        return read_tree(rest, path, leaves);
    }

    let (name, rest) = rest.strip_prefix(" as ").map_or((segment, rest), read_word);
    leaves.push((name, path));
    rest
}

/// Splits off a name or `*`.
fn read_word(code: &str) -> (&str, &str) {
    let code = code.trim_start();
    code.split_at(code.find(|c: char| !c.is_alphanumeric() && !"_*".contains(c)).unwrap_or(code.len()))
}

/// A module whose body is in its parent's file.
struct InlineModule<'a> {
    name: &'a str,
    body: Range<usize>,
    is_test: bool,
}

/// Returns the inline modules of a file, with outer modules before nested ones.
fn inline_modules(source: &Source) -> Vec<InlineModule<'_>> {
    let code = &source.code;
    let inline = |at: usize| {
        let (name, rest) = read_word(&code[at + "mod".len()..]);
        let mut depth = 1;
        let length = rest.strip_prefix(" {")?.find(|c| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            depth == 0
        })?;
        let start = code.len() - rest.len() + " {".len();
        let is_test = code[..at].rsplit([';', '{', '}']).next()?.contains("#[cfg(test)]");
        Some(InlineModule { name, body: start..start + length, is_test })
    };
    source.code_has("mod").filter_map(inline).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIB: &str = "mod share;\npub use share::{Link, Shares as All};\npub use error::BrokerError;\n";

    fn violations(file: &str, text: &str) -> Vec<Violation> {
        check(&[Source::new(format!("{BROKER}lib.rs"), LIB), Source::new(format!("{BROKER}{file}"), text)])
    }

    #[test]
    fn an_import_of_share_in_peers_is_reported() {
        let what = "share::Shares is in the layer \"features\", above \"network\": move it down, or let its module register a handler";
        let expected = Violation::new("crates/broker/src/peers/context.rs:2", what);
        assert_eq!(violations("peers/context.rs", "\nuse crate::share::Shares;"), [expected]);
    }

    #[test]
    fn each_form_of_a_path_is_seen() {
        for text in [
            "use crate::{\n    rpc::{self, Calls as C},\n    share::{state::*},\n    config::Config,\n};",
            "pub(crate) use crate::share as other;",
            "fn f() { crate::share::start::<u8>(crate::rpc::X) }",
            "struct A(crate::share::Shares);",
            "use super::super::share::Shares;",
            "use super::{super::share::Shares, start};",
            "mod inner { use super::super::super::share; }",
            "use crate::{BrokerError, Link};",
            "fn f() { crate::All::new() }",
            "#[cfg(test)]\nmod tests { fn f() {} }\nuse crate::share;",
            "use crate::*;",
            "use crate as root;",
            "use crate::security;",
        ] {
            assert_eq!(violations("peers/context.rs", text).len(), 1, "{text}");
        }
        assert_eq!(violations("peers/mod.rs", "use super::share;").len(), 1);
        assert_eq!(violations("security/tls/mod.rs", "use super::{keys, sasl};").len(), 1);
    }

    #[test]
    fn the_own_layer_lower_ones_comments_and_tests_are_allowed() {
        for text in [
            "use crate::{rpc::Calls, security::tls::{self, Keys}, BrokerError};",
            "use super::share; // crate::share",
            "pub(super) struct A(pub(crate) u8, pub(in crate::peers) u8);",
            "mod inner { use super::super::share; }",
            "#[cfg(test)]\nmod tests { fn f() {} use crate::share; }",
        ] {
            assert_eq!(violations("peers/context.rs", text), [], "{text}");
        }
        assert_eq!(violations("peers/tests.rs", "use crate::share;"), []);
    }

    #[test]
    fn a_new_module_needs_a_layer() {
        assert_eq!(violations("tiering/mod.rs", "").len(), 1);
        assert_eq!(violations("security/kerberos.rs", "").len(), 1);
        assert_eq!(violations("security/mod.rs", "pub mod tls;"), []);
    }

    #[test]
    fn a_module_in_another_row_of_the_table_is_reported() {
        let found = check_table("| 2 network | `peers` |\n| 3 metadata | `rpc` |");
        let lacks = |module: &str| found.iter().any(|violation| violation.what.ends_with(module));
        assert_eq!([lacks("`peers`"), lacks("`rpc`")], [false, true]);
    }
}
