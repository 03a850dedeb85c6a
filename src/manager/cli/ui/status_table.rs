//! Renders the status document as text.

#[cfg(test)]
mod tests;

use std::time::{Duration, UNIX_EPOCH};

use agent::{Advice, BackupReport, StatusReport, UnconfirmedRestartReport, host_of, is_quota_full};
use base::{
    layout::{Page, Tone, WIDTH, duration, printable},
    shown_bytes,
};
use host::{
    MemberHealth, MemberReport, MemberState, RaftRole,
    problem::{Problem, ProblemCode, Remedy, Severity, capitalised},
};
use ops::invocation::Invocation;

/// The columns of the default layout. The last ones are dropped until the table fits.
const COLUMNS: [&str; 8] =
    ["MEMBER", "HOST", "STATE", "ROLE", "HEALTH", "DB SIZE", "VERSION", "RESTARTS"];
/// The number of columns that are never dropped.
const COLUMNS_MIN: usize = 5;
const WIDE_COLUMNS: [&str; 14] = [
    "MEMBER", "ID", "STATE", "ROLE", "HEALTH", "TERM", "INDEX", "LAG", "DB SIZE", "VERSION", "PID",
    "UPTIME", "RESTARTS", "HOST",
];
/// Hosts store their deltas at different moments. Within this distance they share a line.
const RECORDER_SPREAD_MS: u64 = 60_000;

/// How the status is shown.
#[derive(Debug, Clone, Default)]
pub(crate) struct StatusView {
    /// Show every column and note, and do not wrap lines.
    pub(crate) is_wide: bool,
    /// The width at which prose is wrapped, if not the default.
    pub(crate) width: Option<usize>,
    pub(crate) has_colour: bool,
    /// Show the details of these members instead of the table.
    pub(crate) members: Vec<String>,
    pub(crate) invocation: Invocation,
}

impl StatusView {
    /// The next step with which `status` ends.
    pub(crate) fn next_step(&self, report: &StatusReport) -> Option<Advice> {
        report.next_step().map(|remedy| self.present(&remedy))
    }

    /// Punctuates the text and completes the commands.
    fn present(&self, remedy: &Remedy) -> Advice {
        let end = if remedy.command.is_some() { ':' } else { '.' };
        let command = remedy.command.as_ref().map(|it| self.invocation.complete(it).to_string());
        Advice { text: format!("{}{end}", self.invocation.complete_quoted(&remedy.text)), command }
    }
}

/// Renders a summary, one row per member, the problems, and the next step.
pub(crate) fn status_table(report: &StatusReport, view: &StatusView) -> String {
    let width = if view.is_wide { usize::MAX } else { view.width.unwrap_or(WIDTH) };
    let mut page = Page::new(width, view.has_colour);
    let next = view.next_step(report);
    // An unmanaged cluster, a cloned machine, or a removed host.
    if let Some(advice) = next.as_ref().filter(|_| report.advice.is_some())
        && (report.members.is_empty() || report.removed)
    {
        add_advice(&mut page, None, advice);
        return page.finish();
    }
    add_summary(&mut page, report, view);
    page.gap();
    if view.members.is_empty() {
        add_table(&mut page, &report.members, view);
    }
    for member in report.members.iter().filter(|member| view.members.contains(&member.name)) {
        add_details(&mut page, member);
    }
    add_problems(&mut page, report, view);
    if let Some(advice) = &next {
        page.gap();
        add_advice(&mut page, Some("Next:"), advice);
    }
    format!("{}\n", page.finish().trim_end())
}

fn add_advice(page: &mut Page, label: Option<&str>, advice: &Advice) {
    match label {
        Some(label) => page.labelled(label, Tone::Strong, &advice.text),
        None => page.paragraph(&advice.text, Tone::Plain),
    }
    advice.command.iter().for_each(|command| page.command(command));
}

fn add_summary(page: &mut Page, report: &StatusReport, view: &StatusView) {
    if report.cluster.is_empty() {
        page.paragraph(&without_cluster(report), Tone::Plain);
        return;
    }
    let problems = report.problems();
    let tone =
        if is_quota_full(report) || problems.iter().any(|it| it.severity == Severity::Critical) {
            Tone::Bad
        } else if report.converged && !problems.iter().any(Problem::is_failure) {
            Tone::Good
        } else {
            Tone::Warning
        };
    page.paragraph(&heading(report, view), tone);
    for point in &report.weak_points {
        page.labelled("note:", Tone::Plain, &point.text);
    }
    let mut lines = vec![progress_line(report, view)];
    lines.extend(report.drain.as_ref().map(|drain| drain.text.clone()));
    lines.extend(report.paused.as_ref().map(|pause| pause.text.clone()));
    if let Some(last) = report.last.as_ref().filter(|_| !report.converged && report.goal.is_none())
        && last.rolled_back.is_some()
    {
        lines.push(format!("the last change was rolled back: {}", last.reason));
    }
    lines.extend(report.unconfirmed_restarts.iter().map(unconfirmed_line));
    lines.extend(report.backup.iter().flat_map(|it| backup_lines(it, report)));
    lines.extend(report.builds.clone());
    for line in lines {
        page.paragraph(&line, Tone::Plain);
    }
}

fn add_problems(page: &mut Page, report: &StatusReport, view: &StatusView) {
    let all = if view.is_wide { report.problems() } else { report.main_problems() };
    let (mut notes, problems): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|it| it.severity == Severity::Note);
    if view.is_wide {
        // `notes` also has those that a problem explains.
        let rest =
            report.all_notes().filter(|note| !problems.iter().any(|it| it.to_string() == **note));
        notes = rest.map(|note| Problem::of_cluster(ProblemCode::Drift, note)).collect();
    }
    let next = report.next_step();
    let add_remedy = |page: &mut Page, problem: &Problem| {
        let Some(remedy) = own_remedy(problem, next.as_ref()) else { return };
        let Advice { text, command } = view.present(&remedy);
        page.labelled(" ", Tone::Plain, &capitalised(&text));
        command.iter().for_each(|command| page.command(command));
    };
    page.gap();
    for problem in &problems {
        let (label, tone) = if problem.is_failure() {
            ("problem:", Tone::Bad)
        } else {
            ("warning:", Tone::Warning)
        };
        page.labelled(label, tone, &format!("{} [{}]", problem.text, problem.code));
        add_remedy(page, problem);
    }
    for member in report.members.iter().filter(|_| view.is_wide) {
        let is_stated = |reason: &&str| problems.iter().any(|it| it.text.contains(reason));
        if let Some(reason) = member.reason.as_deref().filter(|it| !is_stated(it)) {
            page.labelled("detail:", Tone::Plain, &format!("{}: {reason}", member.name));
        }
    }
    if !notes.is_empty() {
        page.gap();
        page.line("Differences from the spec:");
    }
    for note in &notes {
        page.labelled("-", Tone::Plain, &note.text);
        add_remedy(page, note);
    }
}

/// The problem's remedy, unless the output ends with it anyway.
fn own_remedy(problem: &Problem, next: Option<&Remedy>) -> Option<Remedy> {
    let is_next =
        |own: &Remedy| next.is_some_and(|it| it.text == own.text && it.command == own.command);
    let mut own = problem.remedy.clone().filter(|own| !is_next(own))?;
    // The planner's remedies are prose. Their clauses end at the first mention of the next command.
    let is_planners =
        problem.severity == Severity::Note || problem.code == ProblemCode::MemberUnhealthy;
    let verb = next
        .and_then(|it| it.command.as_ref()?.arguments().into_iter().next())
        .filter(|_| is_planners);
    if let Some(mention) = verb.map(|verb| format!("`etcd-manager {verb}")) {
        let clauses = own.text.split("; ").take_while(|clause| !clause.contains(&mention));
        own.text = clauses.collect::<Vec<_>>().join("; ");
    }
    Some(own).filter(|it| !it.text.is_empty())
}

fn add_table(page: &mut Page, members: &[MemberReport], view: &StatusView) {
    if members.is_empty() {
        return;
    }
    let width_of = |column: &&str| {
        let cells = members.iter().map(|member| marked_cell(member, column).chars().count());
        cells.fold(column.len(), usize::max)
    };
    let mut columns = if view.is_wide { WIDE_COLUMNS.to_vec() } else { COLUMNS.to_vec() };
    while !view.is_wide && columns.iter().map(|it| width_of(it) + 2).sum::<usize>() > WIDTH + 2 {
        if columns.len() == COLUMNS_MIN {
            // Names are never truncated, because operators copy them into commands.
            for member in members {
                let [name, host, state, role, health] =
                    [0, 1, 2, 3, 4].map(|at| cell(member, COLUMNS[at]));
                let text = format!("{name} on {host}: {state}, {role}, {health}");
                page.paragraph(&text.replace(", -,", ","), tone_of(member));
            }
            return;
        }
        columns.pop();
    }
    let padded = |text: &str, column: &&str| format!("{text:0$}", width_of(column));
    page.line(&columns.iter().map(|it| padded(it, it)).collect::<Vec<_>>().join("  "));
    for member in members {
        let cells = columns.iter().map(|column| {
            let text = marked_cell(member, column);
            let tone = if *column == "HEALTH" { tone_of(member) } else { Tone::Plain };
            padded(&text, column).replacen(&text, &page.paint(&text, tone), 1)
        });
        let row = cells.collect::<Vec<_>>().join("  ");
        page.line(&row);
    }
    if columns.contains(&"VERSION") && members.iter().any(MemberReport::is_etcd_node) {
        page.line("* etcd-node");
    }
}

/// A cell of the table. A footnote names `etcd-node`, because a longer cell would displace a column.
fn marked_cell(member: &MemberReport, column: &str) -> String {
    let mark = if column == "VERSION" && member.is_etcd_node() { "*" } else { "" };
    cell(member, column) + mark
}

fn add_details(page: &mut Page, member: &MemberReport) {
    let columns = WIDE_COLUMNS.iter().map(|it| (it.to_lowercase(), cell(member, it)));
    let more = [
        ("program", member.program.clone()),
        ("zone", member.zone.clone()),
        ("client urls", Some(member.client_urls.join(" "))),
        ("peer urls", Some(member.peer_urls.join(" "))),
        ("data dir", member.data_dir.clone()),
        ("disk free", member.disk_free_bytes.map(shown_bytes)),
        ("log", member.log.clone()),
        ("cert expiry", member.certificate.as_ref().and_then(|it| it.expires.clone())),
        ("last exit", member.last_exit.as_ref().map(|exit| exit.text.clone())),
    ];
    let more = more.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    page.gap();
    for (name, value) in columns.chain(more).filter(|(_, value)| !["", "-"].contains(&&**value)) {
        page.labelled(&format!("{:12}", name + ":"), Tone::Strong, &value);
    }
}

fn tone_of(member: &MemberReport) -> Tone {
    match member.health {
        MemberHealth::Healthy => Tone::Good,
        MemberHealth::Unhealthy => Tone::Bad,
        _ => Tone::Warning,
    }
}

fn cell(member: &MemberReport, column: &str) -> String {
    let number = |value: Option<u64>| value.map(|value| value.to_string());
    let text = match column {
        "MEMBER" => Some(member.name.clone()),
        "HOST" => host_of(member).map(str::to_owned),
        "ID" => member.id.clone(),
        "STATE" => Some(member.state.to_string()),
        "ROLE" => member.role.as_ref().map(ToString::to_string),
        "HEALTH" => Some(member.health.to_string()),
        "TERM" => number(member.term),
        "INDEX" => number(member.index),
        "LAG" => number(member.lag),
        "DB SIZE" => member.db_bytes.map(shown_bytes),
        "VERSION" => member.version.clone(),
        "PID" => member.pid.map(|pid| pid.to_string()),
        "UPTIME" => member.uptime_s.map(duration),
        "RESTARTS" => number((member.state != MemberState::Unknown).then_some(member.restarts)),
        _ => None,
    };
    printable(text.as_deref().unwrap_or("-"))
}

fn unconfirmed_line(unconfirmed: &UnconfirmedRestartReport) -> String {
    let since = UNIX_EPOCH + Duration::from_millis(unconfirmed.since_ms);
    let since = humantime::format_rfc3339_seconds(since);
    let node = &unconfirmed.node;
    unconfirmed.failure.as_ref().map_or_else(
        || format!("{node} has been running an unconfirmed change since {since}"),
        |failure| format!("{node} has an unfinished rollback: {failure}"),
    )
}

fn without_cluster(report: &StatusReport) -> String {
    let Some(destroyed) = &report.destroyed else { return "no cluster yet".to_owned() };
    let at = UNIX_EPOCH + Duration::from_millis(destroyed.at_ms);
    let at = humantime::format_rfc3339_seconds(at);
    let (cluster, uuid) = (&destroyed.cluster, &destroyed.uuid);
    if destroyed.released {
        format!("cluster {cluster} was released at {at} and is no longer managed")
    } else {
        format!(
            "cluster {cluster} (UUID {uuid}) was destroyed at {at}; its data is in the archives"
        )
    }
}

fn heading(report: &StatusReport, view: &StatusView) -> String {
    let id = report.cluster_id.as_ref().filter(|_| view.is_wide);
    let id = id.map_or_default(|id| format!(" ({id})"));
    let quorum = report.quorum;
    let survives = match quorum.tolerance {
        ..0 => report.no_quorum_label().to_owned(),
        _ if report.rebuilding.is_some() && !report.rebuilt_serves => "NOT SERVING".to_owned(),
        _ if is_quota_full(report) => "NO WRITES (space quota full)".to_owned(),
        0 if report.unknown_voters() > 0 => "may survive no failure".to_owned(),
        0 => "survives no further failure".to_owned(),
        1 => "survives 1 failure".to_owned(),
        more => format!("survives {more} failures"),
    };
    let (healthy, voters) = (quorum.healthy, quorum.voters);
    let unknown = report.unknown_voters_remark();
    let cluster = &report.cluster;
    format!("cluster {cluster}{id}: {healthy} of {voters} voters healthy{unknown}, {survives}")
}

fn progress_line(report: &StatusReport, view: &StatusView) -> String {
    let goal = report.goal.as_ref().map(spec::GoalKind::as_str);
    let converged = match (report.rebuilding.as_deref().or(goal), report.converged) {
        (Some(goal), _) => format!("{goal} in progress"),
        (None, true) => "converged".to_owned(),
        (None, false) => "not converged".to_owned(),
    };
    let mut line = format!("spec revision {}, {converged}", report.spec_revision);
    if !report.hosts.is_empty() {
        let reachable = report.hosts.iter().filter(|host| host.answers).count();
        line += &format!("; {reachable} of {} agents reachable", report.hosts.len());
    }
    // Without a quorum, the recorded leader is stale.
    let leader = report.hosts.iter().find(|host| host.role == RaftRole::Leader);
    let leader = leader.filter(|_| view.is_wide && !report.control_quorum_lost);
    line.extend(leader.map(|leader| format!("; leader: {}", leader.host)));
    line
}

/// Reports how far the hosts have recorded the writes. Hosts that lag get a further line.
fn recorded_lines(backup: &BackupReport, responding_host: &str) -> String {
    let line = |at_ms, scope: String| {
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
        format!("\nwrites recorded until {at}{scope}")
    };
    let hosts = backup.recorded_by_host.len();
    let mut times = Vec::from_iter(backup.recorded_by_host.values().flatten().copied());
    if times.is_empty() {
        let host = Some(responding_host).filter(|it| !it.is_empty());
        let scope = host.map_or_default(|it| format!(" on {it}"));
        return backup.recorded_ms.map_or_default(|at_ms| line(at_ms, scope));
    }
    times.sort_by_key(|it| std::cmp::Reverse(*it));
    let ends_group = |(count, at_ms): &(usize, &u64)| {
        times.get(*count).is_none_or(|next| **at_ms - next > RECORDER_SPREAD_MS)
    };
    let groups = (1..).zip(&times).filter(ends_group);
    groups
        .map(|(count, at_ms)| line(*at_ms, format!(", confirmed by {count} of {hosts} hosts")))
        .collect()
}

/// The lines about backups and uploads. The backup's ID includes its time.
fn backup_lines(backup: &BackupReport, report: &StatusReport) -> Vec<String> {
    let lacks_leader = report.lacks_leader_agent();
    let Some(id) = &backup.id else { return vec!["no backup yet".to_owned()] };
    let level = backup.verification_level.unwrap_or_default();
    let mut line = match &backup.verified {
        Some(verified) if verified == id => format!("last backup {id}, verified (level: {level})"),
        Some(verified) => format!("last backup {id}; last verified {verified} ({level})"),
        None if report.has(&ProblemCode::BackupDamaged) => {
            format!("last backup {id}; see the damage below")
        }
        None => format!("last backup {id}, not verified"),
    };
    line.push_str(&recorded_lines(backup, &report.agent.host));
    if let Some(range) = backup.restorable {
        let since = UNIX_EPOCH + Duration::from_millis(range.first_ms);
        let (first, last) = (range.first_revision, range.last_revision);
        let since = humantime::format_rfc3339_seconds(since);
        line.push_str(&format!("\nrestorable: revisions {first} ({since}) to {last}"));
    }
    for store in &backup.uploads {
        let has = store.backup.as_ref().zip(store.uploaded_ms).map(|(id, at_ms)| {
            let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
            format!("backup {id} and writes until {at}")
        });
        let unknown =
            if lacks_leader { "not checked while no agent leads" } else { "no confirmed upload" };
        let has = has.as_deref().unwrap_or(unknown);
        line.push_str(&format!("\n{}: {has}", store.url));
        line.extend(store.progress.as_ref().map(|progress| format!("; uploading {progress}")));
        line.extend(store.deletion_denied.then(|| format!("; {}", bucket::Caveat::DeletionDenied)));
    }
    line.extend(backup.rebuild.as_ref().map(|it| format!("\n{}", it.summary)));
    line.lines().map(str::to_owned).collect()
}
