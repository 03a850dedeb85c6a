//! Checks that the manual's links and citations resolve, that its summary lists every page by directory, and that the packages install it.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::{files, none, read, root, short};

/// The pages at the top level. `scripts/package/assemble` installs them with `docs` and `LICENSE`.
const TOP_PAGES: [&str; 4] = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"];

fn pages() -> Vec<PathBuf> {
    let mut all = files("docs", ".md");
    all.extend(TOP_PAGES.map(|name| root().join(name)));
    all
}

/// The lines of a page outside fenced code blocks.
fn prose(text: &str) -> Vec<&str> {
    let mut is_code = false;
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            lines.push(line);
        }
    }
    lines
}

/// The targets of a page's inline links and images, except URLs.
fn links(text: &str) -> Vec<String> {
    let mut targets = Vec::new();
    for line in prose(text) {
        let without_code: String = line.split('`').step_by(2).collect();
        for rest in without_code.split("](").skip(1) {
            let target = rest.split([')', ' ']).next().unwrap_or_default();
            if !target.contains(':') {
                targets.push(target.to_owned());
            }
        }
    }
    targets
}

/// The anchors that GitHub generates for a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in prose(text).into_iter().filter(|line| line.starts_with('#')) {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let slug: String =
            heading.chars().filter(|it| it.is_alphanumeric() || matches!(it, '-' | '_')).collect();
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while found.contains(&anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
        found.insert(anchor);
    }
    found
}

/// The canonical path that a link on `page` points to, if it exists.
fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    let file = link.split('#').next().unwrap_or_default();
    let path = if file.is_empty() { page.to_owned() } else { page.parent()?.join(file) };
    path.canonicalize().ok()
}

#[test]
fn links_and_anchors_are_parsed_as_on_github() {
    let page = "# 1. The `[a-b]` key\n[x](a.md#b) `[y](no.md)` [`z`](#c) [u](https://example.com)\n\
                ```sh\n# no\n[v](no.md)\n```\n## Again\n## Again\n";
    assert_eq!(links(page), ["a.md#b", "#c"]);
    assert_eq!(Vec::from_iter(anchors(page)), ["1-the-a-b-key", "again", "again-1"]);
}

#[test]
fn every_link_in_the_manual_resolves() {
    let mut faults = Vec::new();
    for page in &pages() {
        for link in links(&read(page)) {
            let Some(target) = resolve(page, &link) else {
                faults.push(format!("{}: {link}: no such file", short(page)));
                continue;
            };
            if let Some((_, anchor)) = link.split_once('#')
                && !(target.is_file() && anchors(&read(&target)).contains(anchor))
            {
                faults.push(format!("{}: {link}: no such heading", short(page)));
            }
        }
    }
    none(&faults);
}

#[test]
fn the_summary_lists_every_page_once() {
    let summary = root().join("docs/SUMMARY.md");
    let listed = links(&read(&summary));
    let mut faults = Vec::new();
    for page in files("docs", ".md").iter().filter(|page| **page != summary) {
        let name = short(page);
        if listed.iter().filter(|link| format!("docs/{link}") == name).count() != 1 {
            faults.push(format!("{name}: list it exactly once in docs/SUMMARY.md"));
        }
    }
    none(&faults);
}

/// The directories of the pages in each section of a summary. A section starts at the heading of a
/// part, or at an entry without a page.
fn section_directories(summary: &str) -> Vec<(&str, BTreeSet<&str>)> {
    let mut sections = Vec::new();
    for line in summary.lines() {
        if line.starts_with("# ") || line.ends_with("]()") {
            sections.push((line, BTreeSet::new()));
        } else if let Some((_, target)) = line.rsplit_once("](")
            && let Some((_, directories)) = sections.last_mut()
        {
            directories.insert(target.split_once('/').map_or(".", |(directory, _)| directory));
        }
    }
    sections
}

#[test]
fn sections_start_at_parts_and_at_entries_without_a_page() {
    let summary =
        "# A\n- [x](a/x.md)\n  - [y](a/b/y.md)\n- [B]()\n  - [x](b/x.md)\n  - [y](y.md)\n";
    let wanted = [("# A", BTreeSet::from(["a"])), ("- [B]()", BTreeSet::from([".", "b"]))];
    assert_eq!(section_directories(summary), wanted);
}

/// Users see these paths in messages.
#[test]
fn each_section_of_the_summary_uses_one_directory() {
    let summary = read(&root().join("docs/SUMMARY.md"));
    let mut faults = Vec::new();
    for (section, directories) in section_directories(&summary) {
        if directories.len() > 1 {
            faults.push(format!(
                "docs/SUMMARY.md: {section} uses {directories:?}: move its pages into one directory"
            ));
        }
    }
    none(&faults);
}

#[test]
fn every_handbook_page_ends_with_a_check() {
    let mut faults = Vec::new();
    // These are not tasks.
    let is_task = |page: &&PathBuf| {
        !["first-cluster.md", "troubleshooting.md"].iter().any(|it| page.ends_with(it))
    };
    for page in files("docs/handbook", ".md").iter().filter(is_task) {
        if prose(&read(page)).into_iter().rfind(|line| line.starts_with('#')) != Some("## Check") {
            faults.push(format!("{}: end it with the section \"Check\"", short(page)));
        }
    }
    none(&faults);
}

#[test]
fn pages_that_the_programs_cite_exist() {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"/.#-_".contains(it);
    let is_test = |path: &Path| path.ends_with("tests.rs") || short(path).contains("/tests/");
    let mut faults = Vec::new();
    for file in files("src", ".rs").iter().filter(|path| !is_test(path)) {
        let text = read(file);
        let words = super::code(&text).split(is_separator).map(|word| word.trim_end_matches('.'));
        for cited in words.filter(|word| word.starts_with("docs/") && word.contains(".md")) {
            let (path, anchor) = cited.split_once('#').unwrap_or((cited, ""));
            let page = root().join(path);
            if !(page.is_file() && (anchor.is_empty() || anchors(&read(&page)).contains(anchor))) {
                faults.push(format!("{}: {cited}: no such page or heading", short(file)));
            }
        }
    }
    none(&faults);
}

#[test]
fn the_manual_links_only_to_files_that_the_packages_install() {
    let top = root().canonicalize().expect("the repository exists");
    let names = [TOP_PAGES.as_slice(), &["docs", "LICENSE"]].concat();
    let script = read(&top.join("scripts/package/assemble"));
    let command = format!("put 644 \"$manual\" {} LICENSE\n", TOP_PAGES.join(" "));
    assert!(script.contains(&command), "scripts/package/assemble must have: {command}");
    let installed: Vec<PathBuf> = names.iter().map(|name| top.join(name)).collect();
    let mut faults = Vec::new();
    for page in &pages() {
        for link in links(&read(page)) {
            let target = resolve(page, &link);
            if target.is_some_and(|target| !installed.iter().any(|it| target.starts_with(it))) {
                faults.push(format!("{}: {link}: the packages lack this file", short(page)));
            }
        }
    }
    none(&faults);
}
