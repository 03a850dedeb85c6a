//! Decides what to do on a host, from its survey. Performs no I/O.

use std::cmp::Ordering;

use semver::Version;
use spec::tls::bare;

use super::{programs::Programs, survey::Survey};

/// The state of a host's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AgentState {
    /// The host has not been enrolled. It may be waiting for that.
    New,
    /// The host is set up, but its agent is not running.
    Stopped,
    Running,
}

/// The work on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Work {
    /// Whether to copy the programs.
    pub(super) installs: bool,
    /// Whether to start or restart the agent of a host that is already set up.
    pub(super) restarts: bool,
    /// The reason why programs that differ from this machine's are kept.
    pub(super) warning: Option<String>,
}

/// Classifies the agent. `answer` is the result of calling it from this machine.
pub(super) fn agent_state(
    host: &str,
    survey: &Survey,
    answer: Result<(), &str>,
    can_enrol: bool,
) -> Result<AgentState, String> {
    let is_waiting = can_enrol && !survey.is_enrolled;
    match (survey.configured_as.as_deref(), answer, survey.running.is_some()) {
        (Some(other), ..) if !bare(other).eq_ignore_ascii_case(bare(host)) => Err(format!(
            "its /etc/etcd-manager/agent.toml is for host {other}. Use that name in the spec, or choose another machine"
        )),
        (Some(_), Err(_), _) if is_waiting => Ok(AgentState::New),
        (_, Ok(()), _) => Ok(AgentState::Running),
        (Some(_), Err(reason), true) => Err(format!(
            "its agent is running, but does not answer this machine ({reason}). Open the agent port to this machine, and check that the host belongs to this cluster. If it was removed before a CA rotation, first run `etcd-manager join --again` there with a new token (docs/hosts/join.md#reuse-a-removed-host)"
        )),
        (Some(_), Err(_), false) => Ok(AgentState::Stopped),
        (None, Err(_), true) => Err(
            "it already runs the agent of another cluster. Stop that with `service etcd stop`, or choose another machine".to_owned(),
        ),
        (None, Err(_), false) if can_enrol => Ok(AgentState::New),
        (None, Err(_), false) => Err(
            "it has no agent, and --ssh can enrol a host only if the spec has `renew = true` under [tls], as `etcd-manager init` writes it, or on the machine that ran `adopt --ssh`. Set that key, or set the host up manually (docs/hosts/manual-setup.md)".to_owned(),
        ),
    }
}

/// Selects the first programs that can run on the host.
pub(super) fn select<'a>(survey: &Survey, all: &'a [Programs]) -> Result<&'a Programs, String> {
    let Survey { machine, glibc, .. } = survey;
    let native = || all.iter().filter(|programs| programs.machine == machine);
    if let Some(programs) = native().find(|programs| programs.glibc <= *glibc) {
        return Ok(programs);
    }
    let advice = "Pass `--programs DIR` with a build for this host (docs/handbook/install.md)";
    let Some(needed) = native().filter_map(|programs| programs.glibc).min() else {
        let have: Vec<&str> = all.iter().map(|programs| programs.machine).collect();
        let have = have.join(" and ");
        return Err(format!("it is {machine}, but the programs are built for {have}. {advice}"));
    };
    let has = glibc.map_or_else(|| "no glibc".to_owned(), |glibc| format!("glibc {glibc}"));
    Err(format!("it has {has}, but the programs need glibc {needed}. {advice}"))
}

/// Whether the host has exactly these programs.
pub(super) fn is_current(survey: &Survey, programs: &Programs) -> bool {
    survey.installed.as_ref().is_some_and(|installed| {
        installed.manager == programs.manager.sha256 && installed.node == programs.node.sha256
    })
}

/// Decides the work. `offered` is the version of this machine's programs, or `None` if the host has
/// the same ones. `replaces` is `--replace-programs`.
pub(super) fn work(
    survey: &Survey,
    state: AgentState,
    offered: Option<&str>,
    replaces: bool,
) -> Result<Work, String> {
    let mut work = Work { installs: offered.is_some(), ..Work::default() };
    if let Some((installed, offered)) = survey.installed.as_ref().zip(offered) {
        let has = &installed.version;
        let order = compare(has, offered);
        let is_broken = has.is_empty() || installed.node.is_empty();
        let (kept, advice) = if installed.is_packaged {
            (format!("a package owns its etcd-manager {has}"), "Use the package manager")
        } else if order == Ordering::Greater {
            (format!("its etcd-manager {has} is newer"), "Pass --replace-programs")
        } else {
            (format!("its etcd-manager {has} is a different build"), "Pass --replace-programs")
        };
        let message = format!("{kept}, so it is kept. {advice} to install {offered}");
        work.installs = !installed.is_packaged
            && (replaces || order == Ordering::Less || is_broken && order == Ordering::Equal);
        if !work.installs {
            if replaces || is_broken {
                return Err(message);
            }
            if state == AgentState::New && !installed.can_join {
                return Err(format!("the installed programs cannot be enrolled: {message}"));
            }
            work.warning = (!installed.is_packaged || has != offered).then_some(message);
        }
    }
    let installed = survey.installed.as_ref().map(|installed| &installed.manager);
    let is_stale = survey.running.is_some() && survey.running.as_ref() != installed;
    work.restarts = match state {
        AgentState::New => false,
        AgentState::Stopped => true,
        AgentState::Running => {
            work.installs || is_stale || survey.is_unconfirmed || survey.needs_restart
        }
    };
    if work.restarts && !survey.has_service {
        return Err("its agent is not installed as a service, so --ssh cannot restart it. Install the service (docs/hosts/service.md), or run the command without --ssh".to_owned());
    }
    Ok(work)
}

/// The refusal of programs that read entries up to version `reads`, if the control log or the spec
/// needs a later one.
pub(super) fn too_old(reads: u32, log: Option<u32>, spec: u32) -> Option<&'static str> {
    if log > Some(reads) {
        return Some(
            "the programs to install cannot read the cluster's records, because it has used a newer feature (docs/guarantees/earlier-builds.md). Removing a feature does not help. Keep the installed programs, or pass `--programs DIR` with a newer build",
        );
    }
    (spec > reads).then_some(
        "the programs to install cannot read a key of the spec (docs/guarantees/earlier-builds.md). Run their `etcd-manager check` to find it, or pass `--programs DIR` with a newer build",
    )
}

/// Orders two versions. Builds of one version, and unknown versions, count as equal.
fn compare(installed: &str, offered: &str) -> Ordering {
    match (Version::parse(installed), Version::parse(offered)) {
        (Ok(installed), Ok(offered)) => installed.cmp_precedence(&offered),
        _ => Ordering::Equal,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        AgentState::{New, Running, Stopped},
        *,
    };
    use crate::provision::ssh::{programs::Glibc, survey::Installed};

    fn running(version: &str) -> Survey {
        let (manager, node, version) = ("m".to_owned(), "n".to_owned(), version.to_owned());
        Survey {
            installed: Some(Installed {
                manager,
                node,
                version,
                can_join: true,
                is_packaged: false,
            }),
            running: Some("m".to_owned()),
            has_service: true,
            configured_as: Some("a".to_owned()),
            is_enrolled: true,
            ..Survey::default()
        }
    }

    #[test]
    fn only_older_programs_are_replaced_without_the_flag() {
        for (has, is_older) in [
            ("0.9.0", true),
            ("0.10.0-rc.1", true),
            ("0.10.0+aaa", false),
            ("0.11.0", false),
            ("x", false),
        ] {
            let plain = work(&running(has), Running, Some("0.10.0+bbb"), false).unwrap();
            assert_eq!((plain.installs, plain.restarts), (is_older, is_older), "{has}");
            assert_eq!(plain.warning.is_none(), is_older, "{has}");
            assert!(work(&running(has), Running, Some("0.10.0+bbb"), true).unwrap().installs);
        }
        assert_eq!(work(&running("1.0.0"), Running, None, true), Ok(Work::default()));
    }

    #[test]
    fn programs_must_read_the_log_and_the_spec() {
        assert_eq!(too_old(20, Some(20), 20), None);
        assert!(too_old(20, Some(21), 1).is_some());
        assert!(too_old(20, None, 21).is_some());
    }

    #[test]
    fn a_package_is_never_overwritten() {
        let mut survey = running("0.1.0");
        survey.installed.as_mut().unwrap().is_packaged = true;
        let kept = work(&survey, Running, Some("0.2.0"), false).unwrap();
        assert!(!kept.installs && kept.warning.is_some());
        assert!(work(&survey, Running, Some("0.2.0"), true).is_err());
        survey.installed.as_mut().unwrap().can_join = false;
        assert!(work(&survey, New, Some("0.2.0"), false).is_err());
    }

    #[test]
    fn an_interrupted_upgrade_resumes_with_a_restart() {
        let stale = Survey { running: Some("old".to_owned()), ..running("1.0.0") };
        let unconfirmed = Survey { is_unconfirmed: true, ..running("1.0.0") };
        let reconfigured = Survey { needs_restart: true, ..running("1.0.0") };
        for survey in [stale, unconfirmed, reconfigured] {
            let resumed = work(&survey, Running, None, false).unwrap();
            assert!(resumed.restarts && !resumed.installs);
            assert!(work(&Survey { has_service: false, ..survey }, Running, None, false).is_err());
        }
    }

    #[test]
    fn only_empty_and_waiting_hosts_are_enrolled() {
        let state = |survey: &Survey, can_enrol| agent_state("a", survey, Err("down"), can_enrol);
        let (empty, enrolled) = (Survey::default(), running("1.0.0"));
        assert_eq!(state(&empty, true), Ok(New));
        assert!(state(&empty, false).is_err());
        assert_eq!(state(&Survey { is_enrolled: false, ..enrolled.clone() }, true), Ok(New));
        assert_eq!(state(&Survey { running: None, ..enrolled.clone() }, true), Ok(Stopped));
        assert!(state(&enrolled, true).is_err());
        assert!(state(&Survey { configured_as: None, ..enrolled.clone() }, true).is_err());
        assert_eq!(agent_state("a", &enrolled, Ok(()), false), Ok(Running));
        assert!(agent_state("b", &enrolled, Ok(()), true).is_err());
    }

    #[test]
    fn programs_are_selected_by_architecture_and_glibc() {
        let build = |machine, minor| Programs {
            machine,
            glibc: Some(Glibc(2, minor)),
            ..Programs::default()
        };
        let all = [build("x86_64", 34), build("aarch64", 17), build("x86_64", 17)];
        let selected = |machine: &str, glibc| {
            let survey = Survey { machine: machine.to_owned(), glibc, ..Survey::default() };
            let programs = select(&survey, &all).ok()?;
            all.iter().position(|it| std::ptr::eq(it, programs))
        };
        assert_eq!(selected("x86_64", Some(Glibc(2, 34))), Some(0));
        assert_eq!(selected("aarch64", Some(Glibc(2, 34))), Some(1));
        assert_eq!(selected("x86_64", Some(Glibc(2, 31))), Some(2));
        assert_eq!(selected("x86_64", Some(Glibc(2, 12))), None);
        assert_eq!(selected("x86_64", None), None);
        assert_eq!(selected("riscv64", Some(Glibc(2, 34))), None);
    }
}
