//! `explain`: describes an error code or a problem code, or prints a page of the embedded manual.

use base::layout::{Page, Tone, WIDTH};
use clap::Args;
use ops::{
    manual::Manual,
    outcome::{Failure, Outcome, USAGE},
};

use crate::ui::Ui;

const PROBLEMS: &str = "operations/problems.md";

#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// Code, such as E-SPEC-03 or link-down, or page, such as restore or docs/README.md [default: list all codes]
    #[arg(value_name = "CODE|PAGE")]
    code: Option<String>,
}

pub(crate) fn run(arguments: &Explain, manual: &Manual, ui: &mut Ui) -> Result<Outcome, Failure> {
    match &arguments.code {
        Some(code) => match problem(manual, code) {
            Some(text) => ui.print(&text),
            None => {
                // Unlike `print`, this adds no hint about the pages that the text cites.
                ui.copy(page(manual, code)?.as_bytes());
            }
        },
        None => ui.print(&(list(manual) + &problem_list(manual))),
    }
    Ok(Outcome::Done)
}

/// An entry of the page of problem codes.
struct Entry {
    code: &'static str,
    severity: &'static str,
    meaning: &'static str,
    remedy: &'static str,
    /// The target of the link to the guide, relative to that page.
    guide: &'static str,
}

impl Entry {
    /// Parses the text after a heading's marker: the code, a paragraph that starts with the
    /// severity in bold, and one that ends with a link.
    fn parse(text: &'static str) -> Option<Self> {
        let mut paragraphs = text.lines().filter(|line| !line.is_empty());
        let code = paragraphs.next()?.trim_matches('`');
        let (severity, meaning) = paragraphs.next()?.strip_prefix("**")?.split_once(".** ")?;
        let (remedy, link) = paragraphs.next()?.rsplit_once(" See [")?;
        let guide = link.split_once("](")?.1.strip_suffix(").")?;
        Some(Self { code, severity, meaning, remedy, guide })
    }
}

fn problem_entries(manual: &Manual) -> impl Iterator<Item = Entry> {
    let page = manual.find(PROBLEMS).unwrap_or_default();
    page.split("\n### ").skip(1).filter_map(Entry::parse)
}

/// Describes a problem. The code may have the brackets with which `status` prints it.
fn problem(manual: &Manual, code: &str) -> Option<String> {
    let code = code.trim_matches(['[', ']']);
    let entry = problem_entries(manual).find(|it| it.code.eq_ignore_ascii_case(code))?;
    let title = format!("{} ({})", entry.code, entry.severity.to_lowercase());
    let guide = match entry.guide.strip_prefix("../") {
        Some(path) => format!("See docs/{path}"),
        None => format!("See docs/operations/{}", entry.guide),
    };
    let mut page = Page::new(WIDTH, false);
    let by_hand = ops::unmanaged::health::advice(&entry.code.to_owned().into());
    let by_hand = by_hand.map(|it| format!("On a cluster without agents, {it}."));
    let paragraphs = [&*title, entry.meaning, entry.remedy].into_iter();
    for paragraph in paragraphs.chain(by_hand.as_deref()).chain([&*guide]) {
        page.gap();
        page.paragraph(paragraph, Tone::Plain);
    }
    Some(page.finish())
}

fn problem_list(manual: &Manual) -> String {
    problem_entries(manual).map(|it| format!("{:27}  {}\n", it.code, it.meaning)).collect()
}

/// Each of these pages starts with the line `# CODE: title`.
fn error_pages(manual: &Manual) -> impl Iterator<Item = &'static str> {
    manual.pages("errors/E-")
}

/// Finds a page by its error code, ignoring case, or else by its path or name.
fn page(manual: &Manual, name: &str) -> Result<&'static str, Failure> {
    let found = error_pages(manual).find(|page| heading(page).0.eq_ignore_ascii_case(name));
    found.or_else(|| manual.find(name)).or_else(|| manual.find_by_name(name)).ok_or_else(|| {
        let text = format!(
            "unknown code or page {name:?}; run `etcd-manager explain` to list the codes, or `etcd-manager explain docs/SUMMARY.md` to list the pages. A command is described by its `--help`"
        );
        Failure::new(USAGE, text)
    })
}

fn list(manual: &Manual) -> String {
    let headings = error_pages(manual).map(heading);
    headings.map(|(code, title)| format!("{code}  {title}\n")).collect()
}

/// The code and title of a page.
fn heading(page: &str) -> (&str, &str) {
    let line = page.lines().next().unwrap_or_default();
    line.trim_start_matches("# ").split_once(": ").unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use host::problem::ProblemCode;

    use super::*;

    fn reference_pages() -> Manual {
        let errors = fs::read_dir("../../../docs/errors").unwrap();
        let errors = errors.map(|it| format!("errors/{}", it.unwrap().file_name().display()));
        Manual::new(errors.chain([PROBLEMS.to_owned()]).map(|path| {
            let page = fs::read(format!("../../../docs/{path}")).unwrap();
            (&*path.leak(), &*page.leak())
        }))
    }

    #[test]
    fn every_page_is_listed_and_has_a_cause_and_a_fix() {
        let manual = &reference_pages();
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/errors");
        let mut count = 0;
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let code = path.file_stem().unwrap().to_str().unwrap();
            if !code.starts_with("E-") {
                continue;
            }
            let text = fs::read_to_string(&path).unwrap();
            assert_eq!(page(manual, code), Ok(text.as_str()), "{code}");
            assert_eq!(page(manual, &code.to_lowercase()), Ok(text.as_str()));
            assert!(text.contains("\n## Cause\n") && text.contains("\n## Fix\n"), "{code}");
            assert!(list(manual).lines().any(|line| line.starts_with(code)), "{code}");
            count += 1;
        }
        assert_eq!(list(manual).lines().count(), count);
    }

    #[test]
    fn every_problem_code_is_described_with_its_severity() {
        let manual = &reference_pages();
        for code in ProblemCode::ALL {
            let heading = format!("{code} ({})\n", host::serde_name(&code.severity()));
            assert!(
                problem(manual, &format!("[{code}]")).is_some_and(|it| it.starts_with(&heading)),
                "{code}"
            );
        }
        assert_eq!(problem_list(manual).lines().count(), ProblemCode::ALL.len());
    }

    #[test]
    fn a_problem_cites_its_guide_by_the_full_path() {
        let manual = &reference_pages();
        for (code, guide) in [
            ("no-quorum", "docs/handbook/disasters.md"),
            ("clock-skew", "docs/operations/doctor.md"),
        ] {
            let text = problem(manual, code).unwrap();
            assert!(text.trim_end().ends_with(guide), "{text}");
        }
    }

    #[test]
    fn an_unknown_code_is_a_usage_error_that_names_the_list() {
        let manual = &reference_pages();
        for code in ["", "E-SPEC", "nonsense"] {
            let failure = page(manual, code).unwrap_err();
            assert_eq!(failure.code, USAGE);
            assert!(failure.text.contains("`etcd-manager explain`"), "{}", failure.text);
        }
    }
}
