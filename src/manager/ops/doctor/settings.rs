//! Finds errors in the configuration files, and settings that have no effect.

use agent::doctor::{Check, CheckStatus, Finding};
use spec::{Binary, ClusterSpec, NodeSpec, RecoveryMode};

use crate::{doctor::survey::Survey, manual::Manual};

/// This page is generated from the node's own table, which this crate cannot import.
const NODE_FLAGS: &str = "etcd-node/flags.md";

pub(super) fn check(survey: &Survey<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(Err(errors)) = &survey.file {
        findings.extend(Finding::of_diagnostics(
            &"the spec file",
            &errors.diagnostics,
            CheckStatus::Problem,
        ));
    }
    if let Some((path, Err(errors))) = &survey.agent_file {
        // The packaged file is unused on a workstation, and whenever an agent answers.
        let result =
            if survey.spec().is_some() { CheckStatus::Warning } else { CheckStatus::Problem };
        findings.extend(Finding::of_diagnostics(&path.display(), &errors.diagnostics, result));
    }
    let Some(loaded) = &survey.loaded else {
        let remedy = "run `doctor` in the spec's directory, or pass --file or --agent. For an etcd that is not managed, pass --endpoints URLS, or take it over with `etcd-manager adopt` (docs/start/any-etcd.md)";
        findings.push(Finding::not_checked(Check::Settings, "no usable spec was found", remedy));
        return findings;
    };
    let spec = &loaded.spec;
    findings.extend(Finding::of_diagnostics(
        &spec.source.display(),
        &loaded.warnings,
        CheckStatus::Warning,
    ));
    // Parse the file as if it were in the applied spec's place, so that relative paths compare equal.
    if let Some(Ok(file)) = &survey.file
        && spec::parse(&spec.source, &file.text).is_ok_and(|file| file.spec != *spec)
    {
        let path = file.spec.source.display();
        let text = format!("{path} differs from the applied spec");
        let remedy = "compare it with the output of `etcd-manager spec`. Apply the file if it has \
                      new edits, or replace it with that output if it is outdated";
        findings.push(Finding::warning(Check::Settings, text, remedy));
    }
    findings.extend(without_effect(spec, &survey.environment.manual));
    if findings.is_empty() {
        findings.push(Finding::passed(Check::Settings, "no setting is known to have no effect"));
    }
    findings
}

fn without_effect(spec: &ClusterSpec, manual: &Manual) -> Vec<Finding> {
    let flags_page = manual.find(NODE_FLAGS).unwrap_or_default();
    let mut unused: Vec<(String, String)> =
        spec.nodes.iter().flat_map(|node| unused_flags(node, flags_page)).collect();
    if spec.recovery.fence.is_some() && spec.recovery.mode != RecoveryMode::Auto {
        let reason = "only an automatic recovery runs it, and `mode` is not \"auto\"";
        unused.push(("[recovery] fence".to_owned(), reason.to_owned()));
    }
    unused.sort();
    unused.dedup();
    let finding = |(setting, reason)| {
        let text = format!("`{setting}` has no effect: {reason}");
        Finding::warning(Check::Settings, text, "remove it from the spec")
    };
    unused.into_iter().map(finding).collect()
}

/// The node's flags that have no effect, each with the reason.
fn unused_flags(node: &NodeSpec, flags_page: &str) -> Vec<(String, String)> {
    let is_set = |name: &str| {
        let default = base::flags::find(name).map(|flag| flag.default);
        node.flags.get(name).is_some_and(|value| Some(value.as_str()) != default)
    };
    let ignored = flags_page.lines().filter_map(|row| {
        let (name, rest) = row.strip_prefix("| `--")?.split_once('`')?;
        let reason = rest.split_once("| no effect: ")?.1.trim_end_matches([' ', '|']);
        (node.binary == Binary::InTree && is_set(name))
            .then(|| (name.to_owned(), format!("etcd-node ignores it ({reason})")))
    });
    let dependent = [
        ("log-rotation-config-json", "enable-log-rotation"),
        ("experimental-distributed-tracing-address", "experimental-enable-distributed-tracing"),
    ];
    let dependent = dependent.into_iter().filter(|(flag, switch)| is_set(flag) && !is_set(switch));
    let dependent = dependent.map(|(flag, switch)| (flag.to_owned(), format!("`{switch}` is off")));
    ignored.chain(dependent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_that_only_etcd_node_ignores_is_reported_only_for_it() {
        let found = |defaults: &str| {
            let text = format!(
                "[cluster]\nname = 'c'\n[defaults]\n{defaults}\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n"
            );
            without_effect(
                &spec::parse("/cluster.toml".as_ref(), &text).unwrap().spec,
                &Manual::of_pages(&[NODE_FLAGS]),
            )
        };
        assert_eq!(found(""), []);
        assert!(found("flags.enable-pprof = true")[0].text.contains("no Go profiles"));
        assert_eq!(found("binary = '/usr/bin/etcd'\nflags.enable-pprof = true"), []);
    }
}
