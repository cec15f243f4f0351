//! Checks the documentation: links, anchors, repository paths, and the book's table of contents.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Folders that programs create. They are not checked, and the docs may name them although they do not exist.
const GENERATED: [&str; 3] = ["data", "target", "verification/fuzz/artifacts"];

const SUMMARY: &str = "docs/SUMMARY.md";

/// Every file's text, by its path from the repository root. A binary file has no text.
pub(crate) struct Repository(pub(crate) BTreeMap<String, String>);

impl Repository {
    pub(crate) fn read() -> Self {
        let mut repository = Self(BTreeMap::new());
        repository.add_folder(Path::new(env!("CARGO_MANIFEST_DIR")), "");
        repository
    }

    fn add_folder(&mut self, folder: &Path, prefix: &str) {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = format!("{prefix}{name}");
            let is_hidden = name.starts_with('.') && ![".cargo", ".ci", ".github"].contains(&name.as_str());
            let is_cache =
                name.ends_with(".egg-info") || name == "node_modules" || entry.path().join("CACHEDIR.TAG").exists();
            if entry.file_type().unwrap().is_file() {
                self.0.insert(path, fs::read_to_string(entry.path()).unwrap_or_default());
            } else if entry.file_type().unwrap().is_dir()
                && !is_hidden
                && !is_cache
                && !GENERATED.contains(&path.as_str())
            {
                self.add_folder(&entry.path(), &format!("{path}/"));
            }
        }
    }

    pub(crate) fn pages(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().filter(|(path, _)| path.ends_with(".md"))
    }

    fn has_folder(&self, path: &str) -> bool {
        let prefix = format!("{}/", path.trim_end_matches('/'));
        self.0.range(prefix.clone()..).next().is_some_and(|(file, _)| file.starts_with(&prefix))
    }

    /// Whether a file or folder exists. The path may contain one `*`.
    fn has(&self, path: &str) -> bool {
        match path.split_once('*') {
            Some((start, end)) => self.0.keys().any(|file| file.starts_with(start) && file.ends_with(end)),
            None => self.0.contains_key(path) || self.has_folder(path),
        }
    }

    /// Whether `PATH` or `PATH#ANCHOR` exists.
    fn has_target(&self, target: &str) -> bool {
        match target.split_once('#') {
            Some((path, anchor)) => self.0.get(path).is_some_and(|text| anchors(text).contains(anchor)),
            None => self.has(target),
        }
    }

    fn broken_links(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (page, text) in self.pages() {
            for link in links(text) {
                let target = resolve(page, &link);
                // The book contains only docs/, and renames its README.
                let is_in_book = target.starts_with("docs/") && !target.starts_with("docs/README.md");
                if !self.has_target(&target) {
                    problems.push(format!("{page}: the link {link} is broken"));
                } else if page.starts_with("docs/") && page != SUMMARY && !is_in_book {
                    problems.push(format!("{page}: the link {link} is dead in the book; write `{target}` instead"));
                }
            }
        }
        problems
    }

    /// Checks two kinds of words in code spans and code blocks: paths that start with a top-level folder, and names of
    /// source files, which may be abbreviated, as in `ledger/access.rs`.
    fn missing_paths(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (page, text) in self.pages() {
            for word in words(&Markdown::split(text).code) {
                let path = word.trim_start_matches("./");
                let is_rooted = path.split_once('/').is_some_and(|(top, _)| self.has_folder(top));
                let is_source = [".rs", ".py", ".md"].iter().any(|end| path.ends_with(end) && path != *end);
                if !(is_rooted || is_source) || GENERATED.iter().any(|folder| Path::new(path).starts_with(folder)) {
                    continue;
                }
                let is_abbreviated = || !is_rooted && self.0.keys().any(|file| Path::new(file).ends_with(path));
                if !self.has_target(path) && !self.has_target(&resolve(page, path)) && !is_abbreviated() {
                    problems.push(format!("{page}: there is no {path}"));
                }
            }
        }
        problems
    }

    /// Checks the pages that code, help texts, scripts and alerts refer to.
    fn missing_pages(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (file, text) in self.0.iter().filter(|(file, _)| !file.ends_with(".md") && *file != file!()) {
            for word in words(text) {
                let path = word.trim_start_matches(['.', '/']);
                if path.starts_with("docs/") && !self.has_target(path) {
                    problems.push(format!("{file}: there is no {path}"));
                }
            }
        }
        problems
    }

    fn unlisted_pages(&self) -> Vec<String> {
        let listed: BTreeSet<String> = links(&self.0[SUMMARY]).iter().map(|link| resolve(SUMMARY, link)).collect();
        let mut problems = Vec::new();
        for (page, _) in self.pages().filter(|(page, _)| page.starts_with("docs/") && *page != SUMMARY) {
            if !listed.contains(page) {
                problems.push(format!("{page}: add it to {SUMMARY}"));
            }
        }
        problems
    }
}

#[derive(Default)]
pub(crate) struct Markdown {
    headings: Vec<String>,
    prose: String,
    /// The contents of fenced blocks and code spans. Each span has its own line.
    pub(crate) code: String,
}

impl Markdown {
    pub(crate) fn split(text: &str) -> Self {
        let mut parts = Self::default();
        let mut in_block = false;
        let mut in_span = false;
        for line in text.lines() {
            if line.trim_start().starts_with("```") {
                in_block = !in_block;
            } else if in_block {
                parts.code.extend([line, "\n"]);
            } else {
                if line.starts_with('#') {
                    parts.headings.push(line.trim_start_matches('#').trim().to_owned());
                }
                // A span may continue on the next line, but not in the next paragraph or table row.
                in_span &= !line.is_empty() && !line.starts_with('|');
                for (index, piece) in line.split('`').enumerate() {
                    if index > 0 {
                        in_span = !in_span;
                        parts.code.push('\n');
                    }
                    let part = if in_span { &mut parts.code } else { &mut parts.prose };
                    part.extend([piece, " "]);
                }
            }
        }
        parts
    }
}

/// The anchors that GitHub and mdBook give to a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let anchor = |heading: &String| {
        heading.to_lowercase().replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    };
    Markdown::split(text).headings.iter().map(anchor).collect()
}

/// The targets of a page's relative links.
fn links(text: &str) -> Vec<String> {
    let prose = Markdown::split(text).prose;
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    targets.filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// The words that could be paths, without a sentence's final full stop.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"/._-*#".contains(c)).map(|word| word.trim_end_matches('.'))
}

/// Turns a link on a page into a path from the repository root.
fn resolve(page: &str, link: &str) -> String {
    if link.starts_with('#') {
        return format!("{page}{link}");
    }
    let mut path: Vec<&str> = page.split('/').collect();
    path.pop();
    for part in link.split('/').filter(|part| *part != ".") {
        if part != ".." || path.pop().is_none() {
            path.push(part);
        }
    }
    path.join("/")
}

#[track_caller]
pub(crate) fn assert_none(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn links_and_anchors_exist() {
    assert_none(&Repository::read().broken_links());
}

#[test]
fn paths_in_the_docs_exist() {
    assert_none(&Repository::read().missing_paths());
}

#[test]
fn pages_named_in_the_code_exist() {
    assert_none(&Repository::read().missing_pages());
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    assert_none(&Repository::read().unlisted_pages());
}

#[test]
fn the_checks_find_each_kind_of_mistake() {
    let page = "# A page\n\
        [good](#a-page) [good](guides/new.md) [anchor](#b-page) [file](gone.md) [outside](../src/ledger/apply.rs)\n\
        `[code](ignored)` `src/ledger/` `src/*.rs` `ledger/apply.rs` `data/n1.rs` `src/gone` `gone.rs`\n\
        ```\n# no heading\ncat src/gone.csv\n```\n[comment](#no-heading)";
    let files = [
        (SUMMARY, "[A page](page.md)"),
        ("docs/page.md", page),
        ("docs/guides/new.md", ""),
        ("src/ledger/apply.rs", "// See docs/page.md#a-page, ../../docs/gone.md and docs/page.md#gone."),
    ];
    let repository = Repository(files.map(|(path, text)| (path.to_owned(), text.to_owned())).into());
    let problems = [
        repository.broken_links(),
        repository.missing_paths(),
        repository.missing_pages(),
        repository.unlisted_pages(),
    ];
    assert_eq!(
        problems.concat(),
        [
            "docs/page.md: the link #b-page is broken",
            "docs/page.md: the link gone.md is broken",
            "docs/page.md: the link ../src/ledger/apply.rs is dead in the book; write `src/ledger/apply.rs` instead",
            "docs/page.md: the link #no-heading is broken",
            "docs/page.md: there is no src/gone",
            "docs/page.md: there is no gone.rs",
            "docs/page.md: there is no src/gone.csv",
            "src/ledger/apply.rs: there is no docs/gone.md",
            "src/ledger/apply.rs: there is no docs/page.md#gone",
            "docs/guides/new.md: add it to docs/SUMMARY.md",
        ]
    );
}
