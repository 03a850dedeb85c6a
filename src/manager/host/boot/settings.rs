//! Decides which settings of an adopted etcd's systemd unit carry over to the units that replace it.

use std::path::{Path, PathBuf};

/// Dependencies on other units. They apply to the agent's unit too, because it starts the nodes.
const DEPENDENCIES: [&str; 5] = ["After", "BindsTo", "Requires", "Requisite", "Wants"];
const MOUNTS: [&str; 2] = ["RequiresMountsFor", "WantsMountsFor"];
/// Relations that concern only the unit that stands for the nodes.
const RELATIONS: [&str; 4] = ["Before", "Conflicts", "OnFailure", "PartOf"];
/// Priorities and placement, which nodes inherit from the agent.
const INHERITED: [&str; 17] = [
    "AllowedCPUs",
    "BlockIOWeight",
    "CPUAffinity",
    "CPUSchedulingPolicy",
    "CPUSchedulingPriority",
    "CPUShares",
    "CPUWeight",
    "IOSchedulingClass",
    "IOSchedulingPriority",
    "IOWeight",
    "MemoryLow",
    "MemoryMin",
    "NUMAMask",
    "NUMAPolicy",
    "Nice",
    "OOMScoreAdjust",
    "Slice",
];
/// Prefixes of settings whose purpose the spec and the agent take over.
const SUPERSEDED: [&str; 15] = [
    "Environment",
    "ExecReload",
    "GuessMainPID",
    "IgnoreSIGPIPE",
    "KillMode",
    "NotifyAccess",
    "PIDFile",
    "RemainAfterExit",
    "Restart",
    "SourcePath",
    "StartLimit",
    "SuccessExitStatus",
    "Timeout",
    "Type",
    "User",
];
/// Programs in `ExecStart=` that change how etcd runs.
const WRAPPERS: [&str; 5] = ["chrt", "ionice", "nice", "numactl", "taskset"];
/// The agent's own `LimitNOFILE`.
const FILES_MIN: u64 = 65_536;
const HEADER: &str = "# Written by etcd-manager: settings of the adopted etcd's original unit.\n";

#[derive(Debug, Clone, PartialEq, Eq)]
struct Setting {
    file: PathBuf,
    section: String,
    key: String,
    value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SettingDisposition {
    BothUnits,
    NodesUnit,
    AgentUnit,
    Superseded,
    Dropped,
}

/// The settings of a unit and its drop-ins, in the order in which systemd applies them.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnitSettings {
    unit: String,
    all: Vec<Setting>,
}

impl UnitSettings {
    /// Parses `files`, each a path and its text. `[Install]` is skipped, because its links stay.
    pub(crate) fn parse(unit: &str, files: &[(PathBuf, String)]) -> Self {
        let mut all = Vec::new();
        for (file, text) in files {
            let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
            let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
            let mut section = "";
            for line in text.lines() {
                if let Some(name) = line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
                    section = name;
                } else if let Some((key, value)) = line.split_once('=')
                    && ["Unit", "Service"].contains(&section)
                    && !["Description", "Documentation"].contains(&key.trim())
                {
                    let (key, value) = (key.trim().to_owned(), expanded(value.trim(), unit));
                    all.push(Setting { file: file.clone(), section: section.into(), key, value });
                }
            }
        }
        Self { unit: unit.to_owned(), all }
    }

    /// The effective value of a single-valued setting.
    pub(crate) fn last(&self, key: &str) -> Option<&str> {
        let setting = self.all.iter().rfind(|setting| setting.key == key);
        setting.map(|setting| setting.value.as_str()).filter(|value| !value.is_empty())
    }

    /// The values of a setting that may be repeated. An empty one discards those before it.
    pub(crate) fn list(&self, key: &str) -> Vec<&str> {
        let values =
            Vec::from_iter(self.all.iter().filter(|it| it.key == key).map(|it| &*it.value));
        values.rsplit(|it| it.is_empty()).next().unwrap_or_default().to_vec()
    }

    /// Whether the unit is a service that runs with `data_dir`, as opposed to a backup job or
    /// another cluster's unit. `names` checks a value for that path.
    pub(crate) fn may_start_member(&self, names: impl Fn(&str) -> bool) -> bool {
        let is_passed = |it: &&Setting| ["ExecStart", "Environment"].contains(&it.key.as_str());
        let command = self.last("ExecStart").unwrap_or_default();
        let is_job = self.last("Type") == Some("oneshot") && self.last("RemainAfterExit").is_none();
        !is_job
            && !["etcdctl", "etcdutl"].iter().any(|tool| command.contains(tool))
            && self.all.iter().filter(is_passed).any(|setting| names(&setting.value))
    }

    /// Whether dependent units waited until etcd served clients.
    fn awaits_service(&self) -> bool {
        self.last("Type") == Some("notify")
    }

    fn disposition(&self, Setting { section, key, value, .. }: &Setting) -> SettingDisposition {
        let key = key.as_str();
        let is_condition = key.starts_with("Condition") || key.starts_with("Assert");
        let is_early = matches!(self.last("DefaultDependencies"), Some("no" | "false" | "0"));
        let is_low = value.split(':').any(|it| it.parse().is_ok_and(|it: u64| it <= FILES_MIN));
        match key {
            // The agent checks a member's data itself, and must run to replace it.
            _ if is_condition && Path::new(value).ends_with("member") => {
                SettingDisposition::Superseded
            }
            _ if DEPENDENCIES.contains(&key) || MOUNTS.contains(&key) || is_condition => {
                SettingDisposition::BothUnits
            }
            // The replacement has default dependencies, so this could form a cycle.
            "Before" if is_early => SettingDisposition::Dropped,
            _ if RELATIONS.contains(&key) => SettingDisposition::NodesUnit,
            "LimitNOFILE" if is_low => SettingDisposition::Superseded,
            _ if section == "Service" && (INHERITED.contains(&key) || key.starts_with("Limit")) => {
                SettingDisposition::AgentUnit
            }
            "TimeoutStartSec" if self.awaits_service() => SettingDisposition::NodesUnit,
            "Group" if self.last("User") == Some(value.as_str()) => SettingDisposition::Superseded,
            // systemd generates these for an init script.
            "ExecStop" if self.last("SourcePath").is_some() => SettingDisposition::Superseded,
            "ExecStart" | "WorkingDirectory" => SettingDisposition::Superseded,
            _ if SUPERSEDED.iter().any(|prefix| key.starts_with(prefix)) => {
                SettingDisposition::Superseded
            }
            _ => SettingDisposition::Dropped,
        }
    }

    fn with_fate<'a>(
        &'a self,
        fates: &'a [SettingDisposition],
    ) -> impl Iterator<Item = &'a Setting> {
        self.all.iter().filter(move |setting| fates.contains(&self.disposition(setting)))
    }

    /// The drop-in for the agent's unit. `own_units` are ordered after the agent, so it must not
    /// depend on them.
    pub(crate) fn for_agent(&self, own_units: &[String]) -> Option<String> {
        let kept = self
            .with_fate(&[SettingDisposition::BothUnits, SettingDisposition::AgentUnit])
            .filter_map(|setting| {
                if !DEPENDENCIES.contains(&setting.key.as_str()) {
                    return Some(setting.clone());
                }
                let units = setting.value.split_whitespace();
                let units: Vec<&str> =
                    units.filter(|it| !own_units.iter().any(|own| own == it)).collect();
                (!units.is_empty()).then(|| Setting { value: units.join(" "), ..setting.clone() })
            });
        // systemd implies this dependency for a working directory.
        let directory =
            self.last("WorkingDirectory").filter(|it| it.starts_with('/') && *it != "/");
        let mount = directory.map(|it| format!("[Unit]\nRequiresMountsFor={it}\n"));
        drop_in(&kept.collect::<Vec<_>>(), &mount.unwrap_or_default())
    }

    /// The drop-in for the unit that stands for the nodes. `manager` is the path of `etcd-manager`.
    pub(crate) fn for_nodes(&self, manager: &Path) -> Option<String> {
        let wait = format!(
            "[Service]\n\
             # Units that are ordered after this one start once the nodes serve clients.\n\
             # If no unit is waiting to start, this one does not wait for a quorum.\n\
             ExecStartPost=/bin/sh -c '! systemctl list-jobs | grep -q \"start  *waiting\" || \
             exec {} agent $$DAEMON_ARGS --await-nodes'\n\
             # After a timeout, the nodes keep running and this unit starts again.\n\
             Restart=always\nRestartSec=1\nTimeoutStartSec={}\n",
            manager.display(),
            // The replacement has no timeout of its own, and must not block the boot forever.
            self.last("TimeoutStartSec").unwrap_or("90")
        );
        let kept: Vec<Setting> = self
            .with_fate(&[SettingDisposition::BothUnits, SettingDisposition::NodesUnit])
            .cloned()
            .collect();
        drop_in(&kept, if self.awaits_service() { &wait } else { "" })
    }

    /// Describes the fate of every setting. Values that are not kept may hold secrets, and are omitted.
    pub(crate) fn describe(&self) -> Vec<String> {
        let kept = self.with_fate(&[
            SettingDisposition::BothUnits,
            SettingDisposition::NodesUnit,
            SettingDisposition::AgentUnit,
        ]);
        let mut kept: Vec<String> = kept.map(|it| format!("{}={}", it.key, it.value)).collect();
        if self.awaits_service() {
            kept.push("dependent units wait until etcd serves".to_owned());
        }
        let superseded =
            self.with_fate(&[SettingDisposition::Superseded]).map(|it| it.key.clone()).collect();
        let dropped = self.with_fate(&[SettingDisposition::Dropped]);
        let dropped = dropped.map(|it| format!("{} ({})", it.key, it.file.display()));
        let words = self.last("ExecStart").unwrap_or_default().split([' ', '"', '\'', '/']);
        let wrappers = words.filter(|word| WRAPPERS.contains(word));
        let dropped = dropped.chain(wrappers.map(|it| format!("`{it}` in ExecStart"))).collect();
        let lists: [(&str, Vec<String>); 3] = [
            ("kept", kept),
            ("replaced by the spec and the agent", superseded),
            ("dropped", dropped),
        ];
        let lines = lists.into_iter().filter(|(_, list)| !list.is_empty()).map(
            |(disposition, mut list)| {
                list.sort();
                list.dedup();
                format!("{}, {disposition}: {}", self.unit, list.join(", "))
            },
        );
        lines.collect()
    }
}

fn drop_in(settings: &[Setting], more: &str) -> Option<String> {
    let mut text = String::new();
    for section in ["Unit", "Service"] {
        let lines = settings.iter().filter(|setting| setting.section == section);
        let lines: String = lines.map(|it| format!("{}={}\n", it.key, it.value)).collect();
        if !lines.is_empty() {
            text.push_str(&format!("[{section}]\n{lines}"));
        }
    }
    text.push_str(more);
    (!text.is_empty()).then(|| format!("{HEADER}{text}"))
}

/// Expands the specifiers of the unit's name, which would mean something else in the agent's unit.
fn expanded(value: &str, unit: &str) -> String {
    let stem = unit.trim_end_matches(".service");
    let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
    let unescaped = instance.replace('-', "/");
    let names =
        [("%n", unit), ("%N", stem), ("%p", prefix), ("%i", instance), ("%I", unescaped.as_str())];
    let expand = |part: &str| {
        names.iter().fold(part.to_owned(), |part, (specifier, name)| part.replace(specifier, name))
    };
    value.split("%%").map(expand).collect::<Vec<_>>().join("%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(texts: &[&str]) -> UnitSettings {
        let file = |(at, text): (usize, &&str)| (format!("/u/{at}").into(), (*text).to_owned());
        UnitSettings::parse(
            "etcd@a.service",
            &texts.iter().enumerate().map(file).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn the_agent_starts_without_the_members_data() {
        let settings =
            parse(&["[Unit]\nAssertDirectoryNotEmpty=/d/member\nAssertPathIsMountPoint=/d\n"]);
        let kept = Some(format!("{HEADER}[Unit]\nAssertPathIsMountPoint=/d\n"));
        assert_eq!(settings.for_agent(&[]), kept);
        assert_eq!(settings.for_nodes(Path::new("/m")), kept);
    }

    #[test]
    fn each_setting_is_kept_or_listed() {
        let settings = parse(&[
            "[Unit]\nDescription=x\nAfter=time-sync.target \\\n# note\n etcd@b.service\nBefore=app.service\n\
             [Service]\nType=notify\nExecStart=/usr/bin/ionice -c2 /usr/bin/etcd\nLimitNOFILE=40000\n\
             [Install]\nWantedBy=multi-user.target\n",
            "[Unit]\nRequiresMountsFor=/srv/%i\n[Service]\nNice = -10\nExecStartPre=/bin/login secret\n",
        ]);
        let agent = settings.for_agent(&["etcd@b.service".to_owned()]).unwrap();
        let expected =
            "[Unit]\nAfter=time-sync.target\nRequiresMountsFor=/srv/a\n[Service]\nNice=-10\n";
        assert_eq!(agent, format!("{HEADER}{expected}"));
        let nodes = settings.for_nodes(Path::new("/m")).unwrap();
        assert!(nodes.contains("\nBefore=app.service\n") && !nodes.contains("Nice"), "{nodes}");
        assert!(nodes.contains("exec /m agent $$DAEMON_ARGS --await-nodes"), "{nodes}");
        assert!(nodes.ends_with("\nTimeoutStartSec=90\n"), "{nodes}");
        let lines = settings.describe();
        assert!(lines[0].contains("Nice=-10, RequiresMountsFor=/srv/a"), "{lines:?}");
        assert!(lines[1].ends_with(": ExecStart, LimitNOFILE, Type"), "{lines:?}");
        assert!(lines[2].ends_with(": ExecStartPre (/u/1), `ionice` in ExecStart"), "{lines:?}");
    }

    #[test]
    fn a_unit_that_did_not_wait_for_etcd_still_does_not() {
        let settings = parse(&["[Service]\nType=notify\n", "[Service]\nType=simple\n"]);
        assert_eq!((settings.for_nodes(Path::new("/m")), settings.for_agent(&[])), (None, None));
    }

    #[test]
    fn other_units_that_mention_the_data_directory_do_not_start_the_member() {
        let starts = |text| parse(&[text]).may_start_member(|value| value.contains("/data"));
        assert!(starts("[Service]\nExecStart=/bin/etcd --data-dir /data"));
        assert!(!starts(
            "[Service]\nWorkingDirectory=/data\nExecStart=/bin/etcd --data-dir /events"
        ));
        assert!(!starts("[Service]\nExecStart=/bin/etcdctl backup --data-dir /data"));
        assert!(!starts("[Service]\nType=oneshot\nExecStart=/bin/tar cf /b.tar /data"));
    }
}
