//! The files of the tree.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::code;

/// The folders with source files.
const ROOTS: &[&str] = &["crates", "sim", "tests", "fuzz"];
/// Folders with generated files.
const SKIPPED: &[&str] = &["target", "corpus", "artifacts", "node_modules", "__pycache__"];

/// One Rust file.
#[derive(Clone, Debug)]
pub struct Source {
    /// The path relative to the root, with forward slashes.
    pub path: String,
    /// The complete text.
    pub text: String,
    /// The text with blanks instead of comments and literals.
    pub code: String,
}

impl Source {
    pub fn new(path: impl Into<String>, text: impl Into<String>) -> Source {
        let text = text.into();
        Source { path: path.into(), code: code::blank(&text), text }
    }

    /// The location of a byte, as `path:line`.
    pub fn at(&self, byte: usize) -> String {
        format!("{}:{}", self.path, 1 + self.text[..byte].matches('\n').count())
    }

    /// Whether the file is in one of these folders, or is one of these files.
    pub fn is_in(&self, places: &[&str]) -> bool {
        places
            .iter()
            .any(|place| self.path == *place || (place.ends_with('/') && self.path.starts_with(place)))
    }

    /// The positions of `word` as a whole word (or path of words) in the code.
    pub fn code_has<'a>(&'a self, word: &'a str) -> impl Iterator<Item = usize> + 'a {
        find(&self.code, word)
    }
}

/// The positions of `word` in `text` without an adjacent letter, digit or `_`.
pub fn find<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let part_of_word = |c: char| c.is_alphanumeric() || c == '_';
    let opens = word.starts_with(part_of_word);
    let closes = word.ends_with(part_of_word);
    text.match_indices(word).map(|(at, _)| at).filter(move |at| {
        let before = text[..*at].chars().next_back();
        let after = text[at + word.len()..].chars().next();
        !((opens && before.is_some_and(part_of_word)) || (closes && after.is_some_and(part_of_word)))
    })
}

/// The root of the tree.
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).expect("tests/tidy is two folders below the root").to_owned()
}

/// All Rust files of the tree, by path.
pub fn read_tree(root: &Path) -> io::Result<Vec<Source>> {
    let mut paths = vec![];
    for folder in ROOTS {
        if root.join(folder).is_dir() {
            walk(&root.join(folder), ".rs", &mut paths)?;
        }
    }
    paths.sort();
    let read = |path: PathBuf| Ok(Source::new(relative(root, &path), fs::read_to_string(&path)?));
    paths.into_iter().map(read).collect()
}

/// The paths of the manual: the Markdown files in the root, and all files in `docs` except the examples and the site's build.
pub fn manual(root: &Path) -> io::Result<Vec<String>> {
    let mut paths = vec![];
    for entry in fs::read_dir(root)? {
        paths.extend(Some(entry?.path()).filter(|path| path.extension().is_some_and(|end| end == "md")));
    }
    walk(&root.join("docs"), "", &mut paths)?;
    paths.retain(|path| !path.starts_with(root.join("docs/book")));
    paths.retain(|path| !path.starts_with(root.join("docs/examples")));
    Ok(paths.iter().map(|path| relative(root, path)).collect())
}

/// The paths of all mutants: those of the simulator, and those of the model tests.
pub fn mutants(root: &Path) -> io::Result<Vec<String>> {
    let mut paths = vec![];
    ["crates", "sim"].iter().try_for_each(|folder| walk(&root.join(folder), ".patch", &mut paths))?;
    Ok(paths.iter().map(|path| relative(root, path)).collect())
}

fn relative(root: &Path, path: &Path) -> String {
    path.strip_prefix(root).unwrap_or(path).to_string_lossy().replace('\\', "/")
}

fn walk(folder: &Path, suffix: &str, found: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if entry.file_type()?.is_dir() {
            if !SKIPPED.iter().any(|skipped| name == **skipped) {
                walk(&entry.path(), suffix, found)?;
            }
        } else if name.to_string_lossy().ends_with(suffix) {
            found.push(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_whole_and_outside_of_comments() {
        let source = Source::new("a.rs", "// spawn\nlet spawned = spawn(\"spawn\");\n");
        let found: Vec<_> = source.code_has("spawn").map(|at| source.at(at)).collect();
        assert_eq!(found, ["a.rs:2"]);
    }
}
