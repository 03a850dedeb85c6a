//! Renders the findings of `doctor` as text. Pure.

use agent::doctor::{Check, CheckStatus, Finding};
use base::layout::{Page, Tone};
use host::serde_name;

use super::Diagnosis;

/// One line per check, then each finding with its remedy. Passed findings need `is_verbose`.
pub fn text(diagnosis: &Diagnosis, is_verbose: bool, mut page: Page) -> String {
    let findings = &diagnosis.findings;
    for source in &diagnosis.read {
        page.labelled("read:", Tone::Strong, source);
    }
    page.gap();
    for group in findings.chunk_by(|a, b| a.check == b.check) {
        let worst = group.iter().map(|it| it.result).max().unwrap_or(CheckStatus::NotChecked);
        let (label, tone) = shown(worst);
        let has = |result| group.iter().any(|it| it.result == result);
        let is_partial = has(CheckStatus::NotChecked)
            && (has(CheckStatus::Passed) || worst > CheckStatus::NotChecked);
        let label = match (is_partial, worst) {
            (false, _) => label.to_owned(),
            (true, CheckStatus::NotChecked) => "partly checked".to_owned(),
            (true, _) => format!("{label}, partly checked"),
        };
        page.line(&format!("{:14}{}", serde_name(&group[0].check), page.paint(&label, tone)));
    }
    let mut listed: Vec<&Finding> =
        findings.iter().filter(|it| is_verbose || it.result != CheckStatus::Passed).collect();
    // A full or read-only disk comes first, because it stops nodes and agents.
    let is_cause = |it: &Finding| (it.check, it.result) == (Check::Disks, CheckStatus::Problem);
    listed.sort_by_key(|finding| std::cmp::Reverse((finding.result, is_cause(finding))));
    let mut shares_remedy = false;
    while let Some(&first) = listed.first() {
        // Findings that differ only in their check or host are printed together.
        let is_alike = |it: &&Finding| (it.result, &it.text) == (first.result, &first.text);
        let (alike, rest): (Vec<&Finding>, _) = listed.iter().copied().partition(is_alike);
        listed = rest;
        let checks = distinct(alike.iter().map(|it| serde_name(&it.check)));
        let hosts = distinct(alike.iter().map(|it| it.host.clone()).filter(|it| !it.is_empty()));
        let location = if hosts.is_empty() { hosts } else { format!(" on {hosts}") };
        let (label, tone) = shown(first.result);
        if !shares_remedy {
            page.gap();
        }
        page.labelled(&format!("{label}:"), tone, &format!("{checks}{location}: {}", first.text));
        // Neighbours with the same remedy print it once.
        shares_remedy =
            first.remedy.is_some() && listed.first().is_some_and(|it| it.remedy == first.remedy);
        if let Some(remedy) = first.remedy.as_ref().filter(|_| !shares_remedy) {
            add_remedy(&mut page, remedy);
        }
    }
    add_notes(&mut page, diagnosis);
    page.finish()
}

fn add_notes(page: &mut Page, diagnosis: &Diagnosis) {
    let mut notes = Vec::from_iter(&diagnosis.notes);
    notes.sort_by_key(|it| it.code.as_str());
    for alike in notes.chunk_by(|a, b| a.remedy == b.remedy) {
        page.gap();
        for note in alike {
            page.labelled("note:", Tone::Strong, &format!("{} [{}]", note.text, note.code));
        }
        if let Some(remedy) = &alike[0].remedy {
            add_remedy(page, &remedy.to_string());
        }
    }
}

/// Puts a final command on its own line, where it can be copied.
fn add_remedy(page: &mut Page, remedy: &str) {
    match remedy.strip_suffix('`').and_then(|it| it.rsplit_once(" `")) {
        Some((text, command)) if command.starts_with("etcd-manager") => {
            page.labelled(
                "  fix:",
                Tone::Strong,
                &format!("{}:", text.trim_end_matches([':', ','])),
            );
            page.command(command);
        }
        _ => page.labelled("  fix:", Tone::Strong, remedy),
    }
}

fn shown(result: CheckStatus) -> (&'static str, Tone) {
    match result {
        CheckStatus::Passed => ("passed", Tone::Good),
        CheckStatus::NotChecked => ("not checked", Tone::Warning),
        CheckStatus::Warning => ("warning", Tone::Warning),
        CheckStatus::Problem => ("problem", Tone::Bad),
    }
}

fn distinct(words: impl Iterator<Item = String>) -> String {
    let mut list = Vec::new();
    for label in words {
        if !list.contains(&label) {
            list.push(label);
        }
    }
    list.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_could_not_run_everywhere_has_not_passed() {
        let skipped = |check| Finding::not_checked(check, "no answer", "start it").on("b");
        let findings = vec![
            Finding::passed(Check::Ports, "open"),
            skipped(Check::Ports),
            skipped(Check::Clocks),
            Finding::problem(Check::Disks, "full", "free space").on("a"),
            Finding::passed(Check::Settings, "fine"),
        ];
        let (hosts, result) = (Vec::new(), CheckStatus::Problem);
        let diagnosis = Diagnosis {
            schema: 1,
            notes: Vec::new(),
            problems: None,
            read: Vec::new(),
            log: None,
            cluster: None,
            hosts,
            result,
            findings,
        };
        let expected = "\
ports         partly checked
clocks        not checked
disks         problem
settings      passed

problem: disks on a: full
  fix: free space

not checked: ports, clocks on b: no answer
  fix: start it
";
        assert_eq!(text(&diagnosis, false, Page::new(80, false)), expected);
    }
}
