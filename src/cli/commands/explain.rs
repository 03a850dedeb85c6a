//! `explain`: describes an error code or a problem code. Their pages of the manual are embedded in the
//! program, so they need not be installed.

use agent::layout::{Page, Tone, WIDTH};
use clap::Args;
use ops::outcome::{Failure, Outcome, USAGE};

use crate::ui::Ui;

macro_rules! pages {
    ($($name:literal)*) => { &[$(include_str!(concat!("../../../docs/reference/errors/E-", $name, ".md"))),*] };
}

/// Each page starts with the line `# CODE: title`.
const PAGES: &[&str] = pages![
    "NODE-01" "NODE-02" "NODE-03" "NODE-04"
    "SPEC-01" "SPEC-02" "SPEC-03" "SPEC-04" "SPEC-05" "SPEC-06" "SPEC-07" "SPEC-08" "SPEC-09"
    "SPEC-10" "SPEC-11" "SPEC-12" "SPEC-13" "SPEC-14" "SPEC-15" "SPEC-16" "SPEC-17" "SPEC-18"
    "SPEC-19" "SPEC-20" "SPEC-21" "SPEC-22" "SPEC-23" "SPEC-24" "SPEC-25"
];

const PROBLEMS: &str = include_str!("../../../docs/reference/problems.md");

#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// Code, such as E-SPEC-03 or link-down [default: list all codes]
    code: Option<String>,
}

pub(crate) fn run(arguments: &Explain, ui: &mut Ui) -> Result<Outcome, Failure> {
    match &arguments.code {
        Some(code) => match problem(code) {
            Some(text) => ui.print(&text),
            None => ui.print(page(code)?),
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

/// Finds the page of a code, ignoring case.
fn page(code: &str) -> Result<&'static str, Failure> {
    let found = PAGES.iter().copied().find(|page| heading(page).0.eq_ignore_ascii_case(code));
    found.ok_or_else(|| {
        let text =
            format!("unknown error code {code:?}; run `etcd-manager explain` to list the codes");
        Failure::new(USAGE, text)
    })
}

fn list() -> String {
    let headings = PAGES.iter().map(|page| heading(page));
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
            assert_eq!(page(code), Ok(text.as_str()), "add {code} to PAGES");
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
