//! Checks the manual's relative links: each must point to an existing file and heading, and each file must be linked from
//! somewhere.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;

/// Where `docs/book/build.sh` puts the table of contents: beside the README, so its links start at the root.
const SUMMARY_IN_SITE: &str = "SUMMARY.md";

/// A link to a file of the tree.
struct Link<'a> {
    line: usize,
    /// The path from the root.
    file: String,
    /// The part after `#`.
    anchor: Option<&'a str>,
}

/// Finds links to files or headings that do not exist. `pages` has the texts by their paths from the root.
pub fn check_targets(pages: &BTreeMap<String, String>, exists: impl Fn(&str) -> bool) -> Vec<Violation> {
    let mut found = vec![];
    for (path, text) in pages {
        for Link { line, file, anchor } in links(path, text) {
            let what = match (pages.get(&file), anchor) {
                (Some(page), Some(anchor)) if !anchors(page).any(|known| known == anchor) => {
                    format!("{file}#{anchor}: no such heading")
                }
                (None, _) if !exists(&file) => format!("{file}: no such file"),
                _ => continue,
            };
            found.push(Violation::new(format!("{path}:{line}"), what));
        }
    }
    found
}

/// Finds the pages among `files` that `summary` does not list, and the other files that no page uses.
/// `summary` is the text of `docs/book/SUMMARY.md`.
pub fn check_unlinked(summary: &str, pages: &BTreeMap<String, String>, files: &[String]) -> Vec<Violation> {
    let mut linked: BTreeSet<String> = links(SUMMARY_IN_SITE, summary).map(|link| link.file).collect();
    for (path, text) in pages {
        let targets = links(path, text).map(|link| link.file);
        linked.extend(targets.filter(|file| !pages.contains_key(file)));
    }
    let report = |file: &String| {
        let what = if pages.contains_key(file) { "docs/book/SUMMARY.md omits it" } else { "no page uses it" };
        Violation::new(file.as_str(), what)
    };
    files.iter().filter(|file| !linked.contains(*file)).map(report).collect()
}

/// The inline links and pictures of a page, without those to other sites.
fn links<'a>(page: &'a str, text: &'a str) -> impl Iterator<Item = Link<'a>> {
    text.lines().enumerate().flat_map(move |(number, line)| {
        let targets = line.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        targets.filter(|target| !target.contains(':')).map(move |target| {
            let (path, anchor) =
                target.split_once('#').map_or((target, None), |(path, anchor)| (path, Some(anchor)));
            Link { line: number + 1, file: resolve(page, path), anchor }
        })
    })
}

/// Resolves the link `path` on `page` to a path from the repository root. An empty `path` refers to the page itself.
fn resolve(page: &str, path: &str) -> String {
    if path.is_empty() {
        return page.to_owned();
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in path.split('/').filter(|part| *part != ".") {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// The anchors that GitHub gives the headings of a page: in lower case, without punctuation, with dashes for blanks.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    text.lines().filter(|line| line.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(texts: &[(&str, &str)]) -> BTreeMap<String, String> {
        texts.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect()
    }

    #[test]
    fn a_link_is_relative_to_its_page() {
        let text = "[up](../../README.md) ![it](./p.png) [far](https://example.org/x)\n[not here](README.md) [out](../../../README.md)";
        let pages = pages(&[("README.md", ""), ("docs/a/b.md", text)]);
        assert_eq!(
            check_targets(&pages, |file| file == "docs/a/p.png"),
            [
                Violation::new("docs/a/b.md:2", "docs/a/README.md: no such file"),
                Violation::new("docs/a/b.md:2", "../README.md: no such file")
            ]
        );
    }

    #[test]
    fn a_missing_heading_is_reported() {
        let pages = pages(&[
            ("a.md", "# Top\n[1](#top) [2](b.md#the-flushmode) [3](b.md#top)"),
            ("b.md", "## The `flush.mode`"),
        ]);
        assert_eq!(check_targets(&pages, |_| true), [Violation::new("a.md:2", "b.md#top: no such heading")]);
    }

    #[test]
    fn an_unlisted_page_and_an_unused_picture_are_reported() {
        let summary = "- [Norn](README.md)\n- [a](docs/a.md)";
        let pages = pages(&[
            ("README.md", "[b](docs/b.md)"),
            ("docs/a.md", "[b](b.md) ![](used.png)"),
            ("docs/b.md", ""),
        ]);
        let files =
            ["README.md", "docs/a.md", "docs/b.md", "docs/used.png", "docs/old.png"].map(str::to_owned);
        assert_eq!(
            check_unlinked(summary, &pages, &files),
            [
                Violation::new("docs/b.md", "docs/book/SUMMARY.md omits it"),
                Violation::new("docs/old.png", "no page uses it")
            ]
        );
    }
}
