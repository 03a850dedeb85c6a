//! The manual's pages. They are embedded because `cargo install` and `apply --ssh` install only the
//! programs. `explain` prints them, and `ui` notes which one a message cites.

/// The path under `docs` and the text of each page, sorted by path.
pub(crate) static PAGES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));
/// Pages link to it, but it is outside `docs`.
static CHANGELOG: &str = include_str!("../../CHANGELOG.md");

/// Finds the text for a path in a message, a runbook's URL, or an unambiguous link in another page.
/// An anchor selects a section. An unknown one, perhaps from an older agent, selects the whole page.
pub(crate) fn find(reference: &str) -> Option<&'static str> {
    let reference = reference.trim_end_matches(['.', ',', ')']);
    let (path, anchor) = reference.split_once('#').unwrap_or((reference, ""));
    let path = path.rsplit_once("docs/").map_or(path, |(_, rest)| rest).trim_start_matches("../");
    if path == "CHANGELOG.md" {
        return Some(section(CHANGELOG, anchor).unwrap_or(CHANGELOG));
    }
    let &(_, page) = PAGES.iter().find(|(name, _)| *name == path).or_else(|| {
        let ending = format!("/{path}");
        let mut matching = PAGES.iter().filter(|(name, _)| name.ends_with(&ending));
        matching.next().filter(|_| matching.next().is_none())
    })?;
    Some(section(page, anchor).unwrap_or(page))
}

/// The first reference to a page in a message. The result needs no quoting in a shell.
pub(crate) fn cited_in(message: &str) -> Option<&str> {
    let words = message.split(|it: char| !it.is_ascii_alphanumeric() && !"/.#-_".contains(it));
    let mut words = words.map(|word| word.trim_end_matches('.'));
    words.find(|word| word.starts_with("docs/") && find(word).is_some())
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
        let page = include_str!("../../docs/operations/runbooks.md");
        for name in ["(docs/operations/runbooks.md).", "../runbooks.md", "runbooks.md#no-such"] {
            assert_eq!(find(name), Some(page), "{name}");
        }
        assert_eq!(find("docs/README.md"), Some(include_str!("../../docs/README.md")));
        assert_eq!(find("CHANGELOG.md"), Some(CHANGELOG));
        assert!(find("../../CHANGELOG.md#110").unwrap().starts_with("## 1.1.0"));
        for name in ["", "docs/", "books.md", "docs/../Cargo.toml"] {
            assert_eq!(find(name), None, "{name}");
        }
    }

    #[test]
    fn every_runbook_url_selects_its_section() {
        let rules = include_str!("../../config/monitoring/alerts.yml");
        let urls = Vec::from_iter(rules.lines().filter_map(|it| it.split_once("runbook_url: ")));
        assert!(!urls.is_empty());
        for (_, url) in urls {
            let heading = find(url).unwrap().lines().next().unwrap().to_lowercase();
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
        assert_eq!(cited_in("renew it (docs/pki.md#files)"), Some("docs/pki.md#files"));
        assert_eq!(cited_in("key docs/mine.md. See docs/spec.md.\n"), Some("docs/spec.md"));
        assert_eq!(cited_in("https://etcd.io/docs/spec.md"), None);
    }
}
