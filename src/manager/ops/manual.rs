//! The manual's pages. The program embeds them, because `cargo install` and `apply --ssh` install only
//! the programs. No library does, so that an edit of a page recompiles none.

use std::{collections::BTreeMap, fmt, sync::Arc};

/// The text of each page, by its path under `docs`. The changelog is `CHANGELOG.md`.
#[derive(Clone, Default)]
pub struct Manual(Arc<BTreeMap<&'static str, &'static [u8]>>);

impl fmt::Debug for Manual {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Manual({} pages)", self.0.len())
    }
}

impl Manual {
    /// Selects the pages among these files. Their contents are not read until they are needed.
    pub fn new(files: impl IntoIterator<Item = (&'static str, &'static [u8])>) -> Self {
        Self(Arc::new(files.into_iter().filter(|(path, _)| path.ends_with(".md")).collect()))
    }

    /// The pages whose paths start with `prefix`, sorted by path.
    pub fn pages(&self, prefix: &str) -> impl Iterator<Item = &'static str> {
        let pages = self.0.iter().filter(move |(path, _)| path.starts_with(prefix));
        pages.filter_map(|(_, page)| str::from_utf8(page).ok())
    }

    /// Finds the text for a path in a message, a runbook's URL, or an unambiguous link in another page.
    /// An anchor selects a section. An unknown one, perhaps from an older agent, selects the whole page.
    pub fn find(&self, reference: &str) -> Option<&'static str> {
        let reference = reference.trim_end_matches(['.', ',', ')']);
        let (path, anchor) = split_anchor(match reference.rsplit_once("docs/") {
            Some((_, cited)) => cited,
            None => reference.trim_start_matches("../"),
        });
        self.text(path, anchor).or_else(|| {
            let file_name = path.rsplit_once('/').map_or(path, |(_, name)| name);
            let candidates = [path, file_name].map(|ending| self.paths_ending_in(ending));
            self.text(candidates.iter().find(|paths| paths.len() == 1)?[0], anchor)
        })
    }

    /// Finds the text for a name such as `restore`. Among pages of one name, the handbook comes
    /// first and the internals last.
    pub fn find_by_name(&self, name: &str) -> Option<&'static str> {
        let (name, anchor) = split_anchor(name);
        let paths = self.paths_ending_in(&format!("{name}.md")).into_iter();
        let path =
            paths.min_by_key(|it| (!it.starts_with("handbook/"), it.starts_with("internals/")))?;
        self.text(path, anchor)
    }

    /// The first reference to a page in a message. The result needs no quoting in a shell.
    pub fn cited_in<'a>(&self, message: &'a str) -> Option<&'a str> {
        let words = message.split(|it: char| !it.is_ascii_alphanumeric() && !"/.#-_".contains(it));
        let mut words = words.map(|word| word.trim_end_matches('.'));
        words.find(|word| word.starts_with("docs/") && self.find(word).is_some())
    }

    /// The paths whose last components are `ending`.
    fn paths_ending_in(&self, ending: &str) -> Vec<&'static str> {
        let suffix = format!("/{ending}");
        self.0.keys().copied().filter(|path| *path == ending || path.ends_with(&suffix)).collect()
    }

    fn text(&self, path: &str, anchor: &str) -> Option<&'static str> {
        let page: &'static [u8] = self.0.get(path).copied()?;
        let page = str::from_utf8(page).ok()?;
        Some(section(page, anchor).unwrap_or(page))
    }

    /// Reads these pages from the repository.
    #[cfg(test)]
    pub(crate) fn of_pages(paths: &[&'static str]) -> Self {
        let read = |path| &*std::fs::read(format!("../../../docs/{path}")).unwrap().leak();
        Self::new(paths.iter().map(|path| (*path, read(path))))
    }
}

fn split_anchor(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

/// The section that has this anchor, including its subsections.
fn section<'a>(page: &'a str, anchor: &str) -> Option<&'a str> {
    let (mut offset, mut is_code, mut found) = (0, false, None);
    for line in page.split_inclusive('\n') {
        is_code ^= line.trim_start().starts_with("```");
        let title = line.trim_start_matches('#');
        let level = line.len() - title.len();
        if level > 0 && !is_code {
            match found {
                Some((start, its_level)) if level <= its_level => return page.get(start..offset),
                None if anchor_of(title) == anchor => found = Some((offset, level)),
                _ => {}
            }
        }
        offset += line.len();
    }
    page.get(found?.0..)
}

fn anchor_of(title: &str) -> String {
    let mut anchor = title.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|it| it.is_alphanumeric() || matches!(it, '-' | '_'));
    anchor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_found_as_messages_and_links_name_it() {
        let paths = ["operations/runbooks.md", "README.md", "a/README.md", "CHANGELOG.md", "a.svg"];
        let manual = Manual::new(paths.map(|path| (path, path.as_bytes())));
        for name in ["(docs/operations/runbooks.md).", "../runbooks.md", "runbooks.md#no-such"] {
            assert_eq!(manual.find(name), Some("operations/runbooks.md"), "{name}");
        }
        assert_eq!(manual.find("docs/README.md"), Some("README.md"));
        assert_eq!(manual.find("../../CHANGELOG.md#110"), Some("CHANGELOG.md"));
        for name in ["", "docs/", "books.md", "docs/../Cargo.toml", "a.svg"] {
            assert_eq!(manual.find(name), None, "{name}");
        }
    }

    #[test]
    fn a_moved_page_is_found_by_its_file_name_unless_that_is_ambiguous() {
        let paths = ["hosts/ssh.md", "a/top.md", "b/top.md", "handbook/backups.md"];
        let manual = Manual::new(paths.map(|path| (path, path.as_bytes())));
        assert_eq!(manual.find("docs/old/ssh.md"), Some("hosts/ssh.md"));
        assert_eq!(manual.find("docs/old/top.md"), None);
        assert_eq!(manual.find("backups.md"), Some("handbook/backups.md"));
    }

    #[test]
    fn a_name_prefers_the_handbook_and_avoids_the_internals() {
        let paths = ["access/a.md", "handbook/a.md", "internals/b.md", "start/b.md", "spec.md"];
        let manual = Manual::new(paths.map(|path| (path, path.as_bytes())));
        assert_eq!(manual.find_by_name("a"), Some("handbook/a.md"));
        assert_eq!(manual.find_by_name("access/a"), Some("access/a.md"));
        assert_eq!(manual.find_by_name("b"), Some("start/b.md"));
        assert_eq!(manual.find_by_name("spec#no-such"), Some("spec.md"));
        for name in ["", "pec", "handbook"] {
            assert_eq!(manual.find_by_name(name), None, "{name}");
        }
    }

    #[test]
    fn every_page_that_the_previous_release_cites_is_found() {
        let summary: &'static str =
            std::fs::read_to_string("../../../docs/SUMMARY.md").unwrap().leak();
        let links = summary.lines().filter_map(|it| it.rsplit_once("](")?.1.strip_suffix(')'));
        let paths = Vec::from_iter(links.filter(|it| !it.is_empty()).chain(["SUMMARY.md"]));
        let manual = Manual::of_pages(&paths);
        for line in include_str!("manual/cited.txt").lines().filter(|it| !it.starts_with('#')) {
            let page = manual.find(&format!("docs/{}", split_anchor(line).0)).expect(line);
            let anchor = split_anchor(line).1;
            assert!(anchor.is_empty() || section(page, anchor).is_some(), "{line}");
        }
    }

    #[test]
    fn every_runbook_url_selects_its_section() {
        let rules = include_str!("../../../config/monitoring/alerts.yml");
        let urls = Vec::from_iter(rules.lines().filter_map(|it| it.split_once("runbook_url: ")));
        assert!(!urls.is_empty());
        let manual = Manual::of_pages(&["operations/runbooks.md"]);
        for (_, url) in urls {
            let heading = manual.find(url).unwrap().lines().next().unwrap().to_lowercase();
            assert!(heading.ends_with(url.split_once('#').unwrap().1), "{url}: {heading}");
        }
    }

    #[test]
    fn a_section_ends_at_the_next_heading_of_its_level() {
        let first = "## 1. The `a` key\n```sh\n# comment\n```\n### Below\n";
        let page = format!("# Title\n{first}## Last\ntext\n");
        assert_eq!(section(&page, "1-the-a-key"), Some(first));
        assert_eq!(section(&page, "last"), Some("## Last\ntext\n"));
        assert_eq!(section(&page, "comment"), None);
    }

    #[test]
    fn only_pages_of_the_manual_count_as_cited() {
        let manual = Manual::of_pages(&["pki.md", "spec.md"]);
        let cited_in = |message| manual.cited_in(message);
        assert_eq!(cited_in("renew it (docs/pki.md#files)"), Some("docs/pki.md#files"));
        assert_eq!(cited_in("key docs/mine.md. See docs/spec.md.\n"), Some("docs/spec.md"));
        assert_eq!(cited_in("https://etcd.io/docs/spec.md"), None);
    }
}
