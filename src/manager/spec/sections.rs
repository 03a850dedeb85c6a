//! Builds a [`ClusterSpec`] from the parsed sections: applies defaults and validates the
//! cluster-wide settings.

mod accounts;
mod backup;

use std::{
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    cluster::{
        AgentSpec, AuthSpec, Binary, ClusterSpec, HookSpec, LogSpec, NodeSpec, RecoveryMode,
        RecoverySpec, Running, SpaceSpec, Supervise, Update,
    },
    collisions,
    diagnostic::{Code, Report, nearest},
    etcd_version, flags,
    keys::Table,
    metrics,
    nodes::{self, Context, Draft},
    paths::{self, AGENT_PORT, binary, legal_name, path},
    raw::{Located, RawSpec, Section},
    tls,
};

/// A hard limit. etcd recommends at most seven members.
const NODES_MAX: usize = 31;
const NODES_ADVISED: usize = 7;
/// The default time limit of a hook.
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
const RECOVERY_MODES: [(&str, RecoveryMode); 3] =
    [("off", RecoveryMode::Off), ("ask", RecoveryMode::Ask), ("auto", RecoveryMode::Auto)];
const RECOVERY_AFTER: Duration = Duration::from_secs(2 * 60);
/// The limit of a stored spec that names none: the entries that a node reserves ahead of its
/// acknowledgements. A lower limit would rarely allow recovery after most disks are lost.
pub(crate) const RECOVERY_LOSS_MAX: u64 = base::limits::RESERVED_ENTRIES;
const FENCE_TIMEOUT: Duration = Duration::from_secs(60);
const RECOVERY_COOL_DOWN: Duration = Duration::from_secs(60 * 60);

/// Enough for several WAL segments of 64 MiB.
const BALLAST: u64 = 256 << 20;

/// Builds as much of the spec as possible. Returns `None` without a valid cluster name and token.
pub(crate) fn build(raw: &RawSpec, source: &Path, report: &mut Report<'_>) -> Option<ClusterSpec> {
    let base = source.parent().unwrap_or_else(|| Path::new("."));
    let cluster = raw.section(Table::Cluster);
    let name = required_name(raw, cluster, report);
    let token = cluster
        .text("token")
        .map_or_else(|| name.clone(), |token| legal_name("token", &token, report));
    let dir = path(cluster, "dir", base)
        .unwrap_or_else(|| Located::new(paths::resolve(base, "data"), cluster.span.clone()));
    let defaults = raw.section(Table::Defaults);
    let binary = binary(defaults, base).unwrap_or(Binary::InTree);
    let tls = tls::read(raw.section(Table::Tls), &raw.nodes, base, report);
    let etcd_version = etcd_version::read(cluster, report);
    let context =
        Context { base, dir: &dir.value, defaults, binary: &binary, tls: &tls, etcd_version };
    let agent = agent(raw.section(Table::Agent), &context, &dir.span);
    let log = path(raw.section(Table::Log), "dir", base)
        .unwrap_or_else(|| Located::new(dir.value.join("log"), dir.span.clone()));
    paths::check_socket(&agent.1, report);
    let user = user(defaults, report);
    let running = read_running(raw, base, report);
    let supervise = supervise(raw.section(Table::Supervise), report);
    flags::check_defaults(defaults, report);
    check_count(raw, cluster, report);
    let drafts: Vec<Draft> = raw
        .nodes
        .iter()
        .take(NODES_MAX)
        .map(|section| nodes::draft(section, &context, raw.broken, report))
        .collect();
    let cluster_name = name.as_deref().unwrap_or_default();
    // A stored spec without [backup] must load even if it uses the default directory otherwise.
    let is_taken = |dir: &Located<PathBuf>| collisions::is_taken(dir, &drafts, &agent.1, &log);
    let backup = backup::read(raw, cluster_name, base, &dir, report)
        .filter(|(backup, dirs)| !(backup.is_implied && dirs.iter().any(is_taken)));
    let dirs = backup.as_ref().map_or(&[][..], |(_, dirs)| dirs);
    collisions::check(&drafts, &agent.1, &log, dirs, report);
    collisions::check_equal(&drafts, report);
    let has_several_hosts = drafts.windows(2).any(|pair| pair[0].machine != pair[1].machine);
    metrics::check(raw.section(Table::Agent), has_several_hosts, report);
    let nodes: Vec<_> = drafts.iter().map(|draft| &draft.spec).collect();
    check_update(raw.section(Table::Update), raw, &nodes, report);
    tls::transition::check_gateway(&tls, raw.section(Table::Tls), &nodes, report);
    let entry_version = entry_version(raw);
    let has_open_peer_port = tls.leaves_peer_port_open(&nodes);
    let spec = ClusterSpec {
        name: name?,
        token: token?,
        dir: dir.value,
        etcd_version,
        nodes: drafts.into_iter().map(|draft| draft.spec).collect(),
        agent: agent.0,
        supervise,
        running,
        update: read_update(raw.section(Table::Update)),
        recovery: read_recovery(raw.section(Table::Recovery), base, report),
        backup: backup.map(|(backup, _)| backup),
        space: read_space(raw.section(Table::Space)),
        log: log_spec(raw.section(Table::Log), log.value),
        user,
        auth: read_auth(raw.section(Table::Auth), base, report),
        accounts: accounts::read(raw, base, report),
        pki: tls.managed,
        renewal: tls.renewal,
        has_open_peer_port,
        is_tls_transition: tls.is_transition,
        source: source.to_owned(),
        entry_version,
    };
    crate::auto_recovery::check(&spec, raw.section(Table::Recovery), report);
    accounts::check_names(&spec, raw, report);
    Some(spec)
}

/// The entry version that an agent needs to parse the file.
fn entry_version(raw: &RawSpec) -> u32 {
    // Release 1.3 requires `to` in a [backup] table.
    let omits_to = raw.has(Table::Backup) && raw.section(Table::Backup).given("to").is_none();
    raw.newest_key().max(omits_to.then_some(21)).unwrap_or(crate::ENTRY_VERSION_LEAST)
}

fn required_name(raw: &RawSpec, cluster: &Section, report: &mut Report<'_>) -> Option<String> {
    if let Some(name) = cluster.text("name") {
        return legal_name("name", &name, report);
    }
    if !raw.broken && cluster.given("name").is_none() {
        let reason = "the cluster has no name";
        let remedy = "add `name = \"...\"` under [cluster]";
        report.error(Code::MissingKey, &cluster.span, reason, remedy);
    }
    None
}

fn agent(
    section: &Section,
    context: &Context<'_>,
    dir: &Range<usize>,
) -> (AgentSpec, Located<PathBuf>) {
    let state_dir = path(section, "state-dir", context.base)
        .unwrap_or_else(|| Located::new(context.dir.join("agent"), dir.clone()));
    let agent = AgentSpec {
        auto_apply: section.switch("auto-apply").is_some_and(|on| *on.value),
        port: section
            .whole("port")
            .and_then(|given| u16::try_from(*given.value).ok())
            .unwrap_or(AGENT_PORT),
        socket: state_dir.value.join("agent.sock"),
        state_dir: state_dir.value.clone(),
    };
    (agent, state_dir)
}

fn user(defaults: &Section, report: &mut Report<'_>) -> Option<String> {
    let user = defaults.text("user")?;
    let legal = user.value.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && user.value.chars().all(|c| c.is_ascii_alphanumeric() || ['.', '_', '-'].contains(&c))
        && user.value.len() <= 32;
    if !legal {
        let reason = format!("invalid user name {:?}", user.value);
        let remedy = "use the name, not the numeric ID, of a user on the nodes' machines";
        report.error(Code::IllegalUser, &user.span, reason, remedy);
    }
    legal.then(|| user.value.to_owned())
}

fn supervise(section: &Section, report: &mut Report<'_>) -> Supervise {
    let duration =
        |key: &str, default: Duration| section.duration(key).map_or(default, |given| *given.value);
    let supervise = Supervise {
        backoff_min: duration("backoff-min", Duration::from_millis(500)),
        backoff_max: duration("backoff-max", Duration::from_secs(30)),
        restart_limit: count(section, "restart-limit", 5),
        restart_window: duration("restart-window", Duration::from_secs(600)),
        stop_timeout: duration("stop-timeout", Duration::from_secs(30)),
        ready_timeout: duration("ready-timeout", Duration::from_secs(60)),
        restart_hung_after: section.duration("restart-hung-after").map(|given| *given.value),
    };
    if supervise.backoff_min > supervise.backoff_max {
        let location = section.given("backoff-min").or_else(|| section.given("backoff-max"));
        let reason = format!(
            "`backoff-min` ({:?}) is greater than `backoff-max` ({:?})",
            supervise.backoff_min, supervise.backoff_max
        );
        let remedy = "lower `backoff-min` or raise `backoff-max`";
        report.error(Code::OutOfRange, location.unwrap_or(&section.span), reason, remedy);
    }
    supervise
}

fn count(section: &Section, key: &str, default: u32) -> u32 {
    section.whole(key).and_then(|given| u32::try_from(*given.value).ok()).unwrap_or(default)
}

fn log_spec(section: &Section, dir: PathBuf) -> LogSpec {
    let max_bytes = section.whole("max-bytes").and_then(|given| u64::try_from(*given.value).ok());
    LogSpec { dir, max_bytes: max_bytes.unwrap_or(16 << 20), keep: count(section, "keep", 5) }
}

fn check_count(raw: &RawSpec, cluster: &Section, report: &mut Report<'_>) {
    let count = raw.nodes.len();
    let Some(last) = raw.nodes.last() else {
        if !raw.broken {
            let remedy =
                "add a `[[node]]` with `name` and `host` for each node; three is the usual number";
            report.error(Code::NoNodes, &cluster.span, "the spec has no nodes", remedy);
        }
        return;
    };
    let survives = (count - 1) / 2;
    if count > NODES_MAX {
        let reason = format!("{count} nodes exceed the limit of {NODES_MAX}");
        report.error(Code::MemberCount, &last.span, reason, "use three, five or seven nodes");
    } else if count.is_multiple_of(2) {
        let reason = format!(
            "even number of nodes: a cluster of {count} tolerates {survives} failure(s), the same as a cluster of {}",
            count - 1
        );
        let remedy = format!("use {} or {} nodes", count - 1, count + 1);
        report.warning(Code::MemberCount, &last.span, reason, remedy);
    } else if count > NODES_ADVISED {
        let reason = format!(
            "{count} nodes slow down writes, because each write waits for {} of them",
            count / 2 + 1
        );
        report.warning(Code::MemberCount, &last.span, reason, "use three, five or seven nodes");
    }
}

/// `[maintenance]`, `[apply]` and `[hooks]`.
fn read_running(raw: &RawSpec, base: &Path, report: &mut Report<'_>) -> Running {
    let mut windows = Vec::new();
    let given = raw.section(Table::Maintenance).urls("windows");
    for window in given.iter().flat_map(|given| given.value) {
        match window.value.parse() {
            Ok(window) => windows.push(window),
            Err(reason) => {
                let reason = format!("invalid maintenance window {:?}: {reason}", window.value);
                let remedy = "use the form \"Sat 02:00-04:00 UTC\", \"Mon-Fri 01:00-02:30 UTC\", \"Sat,Sun \
                    22:00-02:00 UTC\" or \"daily 03:00-04:00 UTC\"";
                report.error(Code::OutOfRange, &window.span, reason, remedy);
            }
        }
    }
    let deadline = raw.section(Table::Apply).duration("deadline").map(|given| *given.value);
    let hooks = raw.section(Table::Hooks);
    let hook = |program: &str, timeout: &str| {
        let timeout = hooks.duration(timeout).map_or(HOOK_TIMEOUT, |given| *given.value);
        path(hooks, program, base).map(|program| HookSpec { program: program.value, timeout })
    };
    let (before, after) = (hook("before", "before-timeout"), hook("after", "after-timeout"));
    let metrics = metrics::read(raw.section(Table::Agent), report);
    let protect = raw.section(Table::Apply).switch("protect").is_some_and(|on| *on.value);
    Running { windows, deadline, protect, metrics, before, after }
}

/// `[update]`
fn read_update(section: &Section) -> Update {
    let duration = |key: &str| section.duration(key).map(|given| *given.value);
    Update {
        canary: section.text("canary").map(|name| name.value.to_owned()),
        soak: duration("soak"),
        learner_steady: duration("learner-steady").unwrap_or(Duration::from_secs(1)),
        skip_patch_check: section.switch("skip-patch-check").is_some_and(|on| *on.value),
        learner_limit: duration("learner-limit").unwrap_or(Duration::from_secs(600)),
    }
}

/// Checks that the canary is one of the nodes.
fn check_update(section: &Section, raw: &RawSpec, nodes: &[&NodeSpec], report: &mut Report<'_>) {
    let Some(canary) = section.text("canary") else { return };
    if raw.broken || nodes.iter().any(|node| node.name == canary.value) {
        return;
    }
    let reason = format!("the spec has no node {:?}", canary.value);
    let remedy = match nearest(canary.value, nodes.iter().map(|node| node.name.as_str())) {
        Some(near) => format!("did you mean `{near}`?"),
        None => "set `canary` to the name of a node, or remove it".to_owned(),
    };
    report.error(Code::IllegalName, &canary.span, reason, remedy);
}

/// `[recovery]`
fn read_recovery(section: &Section, base: &Path, report: &mut Report<'_>) -> RecoverySpec {
    let duration = |key: &str| section.duration(key).map(|given| *given.value);
    let whole = |key: &str| section.whole(key).map(|given| *given.value);
    let timeout = duration("fence-timeout").unwrap_or(FENCE_TIMEOUT);
    let fence = path(section, "fence", base);
    RecoverySpec {
        mode: recovery_mode(section, report),
        after: duration("after").unwrap_or(RECOVERY_AFTER),
        loss_max: whole("max-loss")
            .and_then(|it| u64::try_from(it).ok())
            .or_else(|| crate::auto_recovery::unlimited_loss(section))
            .unwrap_or(RECOVERY_LOSS_MAX),
        cool_down: duration("cool-down").unwrap_or(RECOVERY_COOL_DOWN),
        per_day: whole("per-day").and_then(|it| u32::try_from(it).ok()).unwrap_or(1),
        boot_check: section.switch("boot-check").is_some_and(|on| *on.value),
        fence: fence.map(|program| HookSpec { program: program.value, timeout }),
    }
}

fn recovery_mode(section: &Section, report: &mut Report<'_>) -> RecoveryMode {
    // Automatic recovery can lose acknowledged writes, so it must be enabled explicitly.
    let Some(given) = section.text("mode") else { return RecoveryMode::Ask };
    if let Some((_, mode)) = RECOVERY_MODES.iter().find(|(word, _)| *word == given.value) {
        return *mode;
    }
    let reason = format!("unknown recovery mode {:?}", given.value);
    let remedy = match nearest(given.value, RECOVERY_MODES.iter().map(|(word, _)| *word)) {
        Some(near) => format!("did you mean `{near}`?"),
        None => "use `off`, `ask` or `auto`".to_owned(),
    };
    report.error(Code::OutOfRange, &given.span, reason, remedy);
    RecoveryMode::Ask
}

/// `[space]`
fn read_space(section: &Section) -> SpaceSpec {
    let auto = section.switch("auto").map(|on| *on.value);
    let whole = |key: &str| section.whole(key).and_then(|given| u64::try_from(*given.value).ok());
    let ballast = if auto == Some(true) { BALLAST } else { 0 };
    SpaceSpec {
        auto: auto == Some(true),
        compact_percent: whole("compact-percent").filter(|_| auto == Some(true)),
        defrag_percent: whole("defrag-percent").unwrap_or(45),
        defrag_bytes: whole("defrag-bytes").unwrap_or(100 << 20),
        ballast: whole("ballast").unwrap_or(ballast),
    }
}

/// `[auth]`
fn read_auth(section: &Section, base: &Path, report: &mut Report<'_>) -> Option<AuthSpec> {
    for (key, other) in [("user", "password-file"), ("password-file", "user")] {
        if let (Some(span), None) = (section.given(key), section.given(other)) {
            let reason = format!("`{key}` needs `{other}`");
            let remedy = format!("add `{other} = \"...\"` under [auth]");
            report.error(Code::MissingKey, span, reason, remedy);
        }
    }
    let user = section.text("user")?;
    if user.value.is_empty() {
        let reason = "`user` is empty".to_owned();
        report.error(Code::IllegalName, &user.span, reason, "set it to an etcd user");
    }
    let password_file = path(section, "password-file", base)?.value;
    Some(AuthSpec { user: user.value.to_owned(), password_file })
}

#[cfg(test)]
mod tests {
    use super::HOOK_TIMEOUT;
    use crate::{diagnostic::Code, load::parse};

    const SPEC: &str = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n";

    #[test]
    fn windows_and_a_deadline_are_read() {
        let text = format!(
            "{SPEC}[maintenance]\nwindows = [\"Sat 02:00-04:00 UTC\", \"daily 12:00-12:30 UTC\"]\n\
             [apply]\ndeadline = \"10m\"\n"
        );
        let spec = parse("/c/cluster.toml".as_ref(), &text).unwrap().spec;
        assert_eq!(spec.running.windows.len(), 2);
        assert_eq!(spec.running.deadline, Some(std::time::Duration::from_secs(600)));
        let plain = parse("/c/cluster.toml".as_ref(), SPEC).unwrap().spec;
        assert!(plain.running.windows.is_empty() && plain.running.deadline.is_none());
    }

    #[test]
    fn hooks_are_paths_with_a_time_each() {
        let text = format!(
            "{SPEC}[hooks]\nbefore = \"hooks/b\"\nbefore-timeout = \"5s\"\nafter = \"/h/a\"\n"
        );
        let running = parse("/c/cluster.toml".as_ref(), &text).unwrap().spec.running;
        let before = running.before.unwrap();
        assert_eq!(before.program, std::path::Path::new("/c/hooks/b"));
        assert_eq!(before.timeout, std::time::Duration::from_secs(5));
        let after = running.after.unwrap();
        assert_eq!((after.program.to_str(), after.timeout), (Some("/h/a"), HOOK_TIMEOUT));
    }

    #[test]
    fn an_invalid_window_is_reported_with_its_line() {
        let text = format!("{SPEC}[maintenance]\nwindows = \"weekends\"\n");
        let errors = parse("/c/cluster.toml".as_ref(), &text).unwrap_err();
        let found = &errors.diagnostics[0];
        assert_eq!((found.code, found.line), (Code::OutOfRange, 7), "{errors}");
        assert!(errors.to_string().contains("DAYS HH:MM-HH:MM UTC"), "{errors}");
    }

    #[test]
    fn a_user_comes_with_the_file_of_its_password() {
        let text = format!("{SPEC}[auth]\nuser = \"root\"\npassword-file = \"secret/root\"\n");
        let spec = parse("/c/cluster.toml".as_ref(), &text).unwrap().spec;
        let auth = spec.auth.unwrap();
        assert_eq!(
            (auth.user.as_str(), auth.password_file.to_str()),
            ("root", Some("/c/secret/root"))
        );
        let plain = parse("/c/cluster.toml".as_ref(), SPEC).unwrap().spec;
        assert_eq!(plain.auth, None);
        for half in ["user = \"root\"", "password-file = \"x\""] {
            let text = format!("{SPEC}[auth]\n{half}\n");
            let errors = parse("/c/cluster.toml".as_ref(), &text).unwrap_err();
            assert!(errors.to_string().contains("needs `"), "{errors}");
        }
    }
}
