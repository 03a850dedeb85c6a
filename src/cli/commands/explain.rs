//! `explain`: describes an error code or a problem code, or prints a page of the embedded manual.

use agent::layout::{Page, Tone, WIDTH};
use clap::Args;
use ops::outcome::{Failure, Outcome, USAGE};

use crate::{manual, ui::Ui};

const PROBLEMS: &str = include_str!("../../../docs/reference/problems.md");

#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// Code, such as E-SPEC-03 or link-down, or page, such as docs/README.md [default: list all codes]
    #[arg(value_name = "CODE|PAGE")]
    code: Option<String>,
}

pub(crate) fn run(arguments: &Explain, ui: &mut Ui) -> Result<Outcome, Failure> {
    match &arguments.code {
        Some(code) => match problem(code) {
            Some(text) => ui.print(&text),
            None => {
                // Unlike `print`, this adds no hint about the pages that the text cites.
                ui.copy(page(code)?.as_bytes());
            }
        },
        None => ui.print(&(list() + &problem_list())),
    }
    Ok(Outcome::Done)
}

/// The cells of each problem's row: code, severity, meaning, remedy and guide.
fn problem_rows() -> impl Iterator<Item = [&'static str; 5]> {
    let rows = PROBLEMS.lines().filter_map(|line| line.strip_prefix("| `")?.strip_suffix(") |"));
    rows.filter_map(|row| {
        let [code, severity, meaning, remedy, link] =
            Vec::from_iter(row.split(" | ")).try_into().ok()?;
        Some([code.strip_suffix('`')?, severity, meaning, remedy, link.split_once("](../")?.1])
    })
}

/// Describes a problem. The code may have the brackets with which `status` prints it.
fn problem(code: &str) -> Option<String> {
    let code = code.trim_matches(['[', ']']);
    let [code, severity, meaning, remedy, guide] =
        problem_rows().find(|row| row[0].eq_ignore_ascii_case(code))?;
    let mut page = Page::new(WIDTH, false);
    for paragraph in
        [&format!("{code} ({severity})"), meaning, remedy, &format!("See docs/{guide}")]
    {
        page.gap();
        page.paragraph(paragraph, Tone::Plain);
    }
    Some(page.finish())
}

fn problem_list() -> String {
    problem_rows().map(|[code, _, meaning, ..]| format!("{code:27}  {meaning}\n")).collect()
}

/// Each of these pages starts with the line `# CODE: title`.
fn error_pages() -> impl Iterator<Item = &'static str> {
    let pages = manual::PAGES.iter().filter(|(path, _)| path.starts_with("reference/errors/E-"));
    pages.map(|(_, text)| *text)
}

/// Finds a page by its error code, ignoring case, or by its path.
fn page(name: &str) -> Result<&'static str, Failure> {
    let found = error_pages().find(|page| heading(page).0.eq_ignore_ascii_case(name));
    found.or_else(|| manual::find(name)).ok_or_else(|| {
        let text = format!(
            "unknown code or page {name:?}; run `etcd-manager explain` to list the codes, or `etcd-manager explain docs/SUMMARY.md` to list the pages"
        );
        Failure::new(USAGE, text)
    })
}

fn list() -> String {
    let headings = error_pages().map(heading);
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

    #[test]
    fn every_page_is_embedded_and_listed_and_has_a_cause_and_a_fix() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/errors");
        let mut count = 0;
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let code = path.file_stem().unwrap().to_str().unwrap();
            if !code.starts_with("E-") {
                continue;
            }
            let text = fs::read_to_string(&path).unwrap();
            assert_eq!(page(code), Ok(text.as_str()), "{code}");
            assert_eq!(page(&code.to_lowercase()), Ok(text.as_str()));
            assert!(text.contains("\n## Cause\n") && text.contains("\n## Fix\n"), "{code}");
            assert!(list().lines().any(|line| line.starts_with(code)), "{code}");
            count += 1;
        }
        assert_eq!(list().lines().count(), count);
    }

    #[test]
    fn every_problem_code_is_described_with_its_severity() {
        for code in ProblemCode::ALL {
            let heading = format!("{code} ({})\n", host::serde_name(&code.severity()));
            assert!(
                problem(&format!("[{code}]")).is_some_and(|it| it.starts_with(&heading)),
                "{code}"
            );
        }
        assert_eq!(problem_list().lines().count(), ProblemCode::ALL.len());
    }

    #[test]
    fn an_unknown_code_is_a_usage_error_that_names_the_list() {
        for code in ["", "E-SPEC", "nonsense"] {
            let failure = page(code).unwrap_err();
            assert_eq!(failure.code, USAGE);
            assert!(failure.text.contains("`etcd-manager explain`"), "{}", failure.text);
        }
    }
}
