//! `backup diff`: compares the keys at two points, and lists the revisions between them. It reads keys from backups only.

mod print;

use std::{
    collections::VecDeque,
    time::{Duration, SystemTime},
};

use backup::{Activity, BackupId, Certainty, Window};
use clap::Args;
use ops::{
    catalog::{
        deletions::Deletions,
        discover::{ClusterBackups, list_cluster_backups, spec_of},
        key_text::Prefix,
        net_change::{self, NetChange},
        read_keys::{self, ExactState},
        restore_point::{MomentError, OptionNames, RestorePointSelector, moment},
    },
    connect,
    outcome::{Failure, Outcome, USAGE},
    reporter::{Output, Reporter},
    scratch,
};
use spec::ClusterSpec;

use crate::{
    options::{BackupSourceArgs, output_format, parsed::Parsed},
    revisions::{self, RECENT_REVISIONS, RevisionSource, Timeline},
    ui::Session,
};

/// Without `--since`, the comparison starts at least this far back if backups do. It is the default of `keep-deltas`.
const DEFAULT_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Args)]
pub(crate) struct Diff {
    /// The earlier point: a revision, a time such as 2026-12-23T03:15Z, an age such as 30m, or the name of a backup [default: the
    /// last backup that is a day older than --until, else the oldest]
    #[arg(long, value_name = "POINT", value_parser = Point::parse)]
    since: Option<Point>,
    /// The later point [default: the latest recorded state]
    #[arg(long, value_name = "POINT", value_parser = Point::parse)]
    until: Option<Point>,
    /// Only keys with this prefix. Write a byte as \xNN and a backslash as \\
    #[arg(long, value_name = "PREFIX", value_parser = Prefix::parse)]
    prefix: Option<Prefix>,
    /// List every revision, not only the last 20
    #[arg(long)]
    all: bool,
    /// List every key that differs: + created, ~ changed, - deleted
    #[arg(long)]
    keys: bool,
    /// Output format; docs/backups/undo.md describes the JSON lines
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    pub(super) source: Parsed<BackupSourceArgs>,
}

impl Diff {
    /// Describes the command for the audit log.
    pub(super) fn details(&self) -> String {
        let scope =
            self.prefix.as_ref().map_or_else(|| "all keys".to_owned(), |it| format!("prefix {it}"));
        if self.keys { format!("--keys, {scope}") } else { scope }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Point {
    Revision(i64),
    Time(SystemTime),
    Age(Duration),
    Backup(BackupId),
}

#[derive(Debug, thiserror::Error)]
enum InvalidPoint {
    #[error(
        "expected a revision, a time such as 2026-12-23T03:15Z, an age such as 30m, or the full name of a backup"
    )]
    Form,
    #[error(transparent)]
    Time(MomentError),
}

impl Point {
    fn parse(text: &str) -> Result<Self, InvalidPoint> {
        let point = text.parse().map(Self::Revision).ok();
        let point = point.or_else(|| text.parse().map(Self::Backup).ok());
        let point = point.or_else(|| humantime::parse_duration(text).map(Self::Age).ok());
        point.map_or_else(|| moment(text).map(Self::Time), Ok).map_err(|error| match error {
            MomentError::Invalid => InvalidPoint::Form,
            MomentError::Ambiguous { .. } => InvalidPoint::Time(error),
        })
    }

    fn selection(self, now: SystemTime) -> RestorePointSelector {
        match self {
            Self::Revision(revision) => {
                RestorePointSelector { revision: Some(revision), ..RestorePointSelector::default() }
            }
            Self::Time(at) => {
                RestorePointSelector { at: Some(at), ..RestorePointSelector::default() }
            }
            Self::Age(age) => {
                Self::Time(now.checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH)).selection(now)
            }
            Self::Backup(id) => {
                RestorePointSelector { id: Some(id.to_string()), ..RestorePointSelector::default() }
            }
        }
    }
}

/// The two states and the files that they come from.
struct Comparison<'a> {
    arguments: &'a Diff,
    cluster_backups: &'a ClusterBackups,
    prefix: &'a [u8],
    since: ExactState<'a>,
    until: ExactState<'a>,
    /// Whether `--since` is a time before the earliest recorded state.
    starts_later: bool,
    /// Whether a requested time is after the last recorded write.
    ends_earlier: bool,
}

pub(crate) async fn diff(arguments: &Diff, session: &mut Session) -> Result<Outcome, Failure> {
    let spec = spec_of(&arguments.source).await.ok();
    // Ask before the listing, which has the agent store all earlier writes.
    let running = Box::pin(running_cluster(arguments, spec.as_ref())).await;
    let mut cluster_backups = list_cluster_backups(&arguments.source, session).await?;
    cluster_backups.catalog.spare_object_stores();
    let mut comparison =
        Comparison::locate(arguments, &cluster_backups, session.environment.clock.wall())?;
    let Comparison { since, until, prefix, starts_later, ends_earlier, .. } = &mut comparison;
    let scratch = scratch::choose(spec.as_ref(), since.bytes + until.bytes, &session.environment)?;
    session.start_progress(arguments.output);
    let mut old = since.read(prefix, &scratch, session).map_err(|it| for_option("--since", it))?;
    let differs = (since.epoch, since.revision) != (until.epoch, until.revision);
    let new = differs.then(|| until.read(prefix, &scratch, session));
    let new = new.transpose().map_err(|it| for_option("--until", it))?;
    print::range(since, until, prefix, &mut session.reporter);
    if *starts_later {
        session.aside("The backups do not reach back to --since, so this starts at the earliest recorded state.");
    }
    if *ends_earlier {
        session.aside(&format!("No writes are recorded after revision {}.", until.revision));
    }
    let unrecorded = running.and_then(|running| running.unrecorded_after(until.revision));
    since.note.iter().filter(|_| since.note != until.note).for_each(|note| session.aside(note));
    match until.note.clone().or(unrecorded) {
        Some(note) if arguments.until.is_none() => session.aside(&format!(
            "{note}. Run `etcd-manager backup create` to include the current state."
        )),
        Some(note) => session.aside(&note),
        None => {}
    }
    if !arguments.keys {
        session.step("Comparing keys".to_owned());
    }
    let mut compared = 0_u64;
    let mut visit = |change, key: &[u8]| {
        compared += 1;
        if arguments.keys {
            print::key(change, key, &mut session.reporter);
        } else {
            session.update(&|| format!("{compared} keys"));
        }
    };
    let net = match new {
        Some(mut new) => {
            net_change::compare(&mut || old.next_pair(), &mut || new.next_pair(), &mut visit)
        }
        None => net_change::unchanged(&mut || old.next_pair(), &mut visit),
    };
    let net = net.map_err(|error| scratch::failed(&scratch, &error))?;
    print::net(&net, &mut session.reporter);
    let history = comparison.list_revisions(&mut session.reporter);
    comparison.suggest_restores(history, &net, &mut session.reporter);
    revisions::end(&mut session.reporter);
    Ok(Outcome::Done)
}

/// An agent's view of the running cluster.
struct RunningCluster {
    /// From the members' last health check, so it may lack the latest writes.
    revision: i64,
    is_recorded: bool,
}

impl RunningCluster {
    /// A note if the cluster has, or may have, writes after the last recorded revision.
    fn unrecorded_after(&self, last: i64) -> Option<String> {
        let current = self.revision;
        if current > last {
            return Some(format!(
                "The cluster has reached revision {current}; writes after revision {last} are not recorded and are not shown"
            ));
        }
        (!self.is_recorded).then(|| {
            format!(
                "Deltas are not being recorded, so any writes after revision {last} are not shown"
            )
        })
    }
}

/// Asks an agent, if the comparison should end at the cluster's latest state.
async fn running_cluster(arguments: &Diff, spec: Option<&ClusterSpec>) -> Option<RunningCluster> {
    let spec = spec.filter(|_| arguments.until.is_none() && arguments.source.from.is_none())?;
    let mut agent = connect::find_agent(spec, &arguments.source.agent_options).await?;
    let status = connect::status(&mut agent).await.ok()?;
    let revision = status.members.iter().filter_map(|member| member.revision).max()?;
    let is_recorded = status.backup.is_some_and(|backup| backup.recorded_ms.is_some());
    Some(RunningCluster { revision, is_recorded })
}

/// The last recorded revision, if `point` is a past time after it, as on an idle cluster.
fn last_recorded_by(backups: &ClusterBackups, point: Point, now: SystemTime) -> Option<Point> {
    let at = point.selection(now).at.filter(|at| *at <= now)?;
    let found = backups.catalog.state_at(base::unix_ms(at)).ok()?;
    let is_trusted = backups.clock_warnings.is_empty() || found.clocks > 1;
    (is_trusted && found.certainty == Certainty::LastRecorded)
        .then_some(Point::Revision(found.state.revision))
}

/// The result of reading the deltas between the two states.
#[derive(Default)]
struct History {
    deletions: Deletions,
    gaps: usize,
}

impl<'a> Comparison<'a> {
    fn locate(
        arguments: &'a Diff,
        cluster_backups: &'a ClusterBackups,
        now: SystemTime,
    ) -> Result<Self, Failure> {
        let locate = |option, point: Option<Point>| {
            let selector = point
                .map_or_else(RestorePointSelector::latest_restorable, |point| point.selection(now));
            let options = OptionNames { id: option, revision: option };
            read_keys::locate(cluster_backups, &RestorePointSelector { options, ..selector }, now)
                .map_err(|it| if point.is_some() { for_option(option, it) } else { it })
        };
        let [late_since, late_until] = [arguments.since, arguments.until]
            .map(|it| last_recorded_by(cluster_backups, it?, now));
        let ends_earlier = late_since.or(late_until).is_some();
        let until = locate("--until", late_until.or(arguments.until))?;
        let start =
            late_since.or(arguments.since).or_else(|| default_start(cluster_backups, &until));
        let (since, starts_later) = match locate("--since", start) {
            Ok(since) => (since, false),
            Err(failure) => {
                let at = start.and_then(|point| point.selection(now).at);
                let earliest =
                    at.and_then(|at| earliest_after(cluster_backups, at)).ok_or(failure)?;
                (locate("--since", Some(earliest))?, true)
            }
        };
        if (since.epoch, since.revision) > (until.epoch, until.revision) {
            let (since, until) = (since.describe(), until.describe());
            let text = format!(
                "--since selects {since}, which is later than {until} of --until. Swap them."
            );
            return Err(Failure::new(USAGE, text));
        }
        let prefix = arguments.prefix.as_ref().map_or(&[][..], |prefix| &prefix.0);
        Ok(Self { arguments, cluster_backups, prefix, since, until, starts_later, ends_earlier })
    }

    fn list_revisions(&self, reporter: &mut dyn Reporter) -> History {
        let mut history = History::default();
        if self.since.epoch != self.until.epoch {
            reporter.aside("Revisions are not listed: the two points are in different epochs, as after a restore, a recovery or a mass deletion.");
            return history;
        }
        let (after, until) = (self.since.revision, self.until.revision);
        let window = Window { epoch: self.until.epoch, after, until, prefix: self.prefix };
        let (mut recent, mut omitted, mut table) =
            (VecDeque::new(), 0, Timeline::new(RevisionSource::Backups, until));
        let catalog = &self.cluster_backups.catalog;
        let mut observe = |entry: &Activity| {
            match entry {
                Activity::Revision(revision) => history.deletions.observe(revision),
                Activity::Gap { .. } => history.gaps += 1,
            }
            history.gaps
        };
        if self.arguments.all {
            catalog.activity(window, &mut |entry| {
                observe(&entry);
                table.entry(&entry, reporter);
            });
        } else {
            let mut keep = |entry| {
                // Gaps are always shown.
                let limit = RECENT_REVISIONS + observe(&entry);
                recent.push_back(entry);
                let is_revision = |entry: &Activity| matches!(entry, Activity::Revision(_));
                if recent.len() > limit {
                    recent.iter().position(is_revision).and_then(|oldest| recent.remove(oldest));
                    omitted += 1;
                }
            };
            reporter.step("Reading revisions".to_owned());
            reporter.metered(catalog.meter(), |_| catalog.activity(window, &mut keep));
        }
        recent.iter().for_each(|entry| table.entry(entry, reporter));
        revisions::omitted(omitted, reporter);
        history
    }

    fn suggest_restores(&self, history: History, net: &NetChange, reporter: &mut dyn Reporter) {
        let largest = history.deletions.largest();
        for (rank, deletion) in largest.iter().enumerate() {
            let before = deletion.first_revision - 1;
            let command = self.is_restorable(before).then(|| {
                self.restore_command(&deletion.keys.prefix, &["--revision", &before.to_string()])
            });
            revisions::deletion(
                RevisionSource::Backups,
                rank,
                deletion,
                command.as_deref(),
                reporter,
            );
        }
        // Deletions in a gap, or scattered ones, are only visible in the net change.
        if net.deleted.count > largest.iter().map(|it| it.keys.count).sum::<u64>() {
            let (revision, backup) = (self.since.revision, self.since.route.manifest.id);
            let point = if revision == backup.revision {
                Some(("--id", backup.to_string()))
            } else {
                self.is_restorable(revision).then(|| ("--revision", revision.to_string()))
            };
            if let Some((option, value)) = point {
                print::undo_all(
                    &net.deleted,
                    &self.restore_command(&net.deleted.prefix, &[option, &value]),
                    reporter,
                );
            }
        }
    }

    /// Whether `restore --revision` selects this revision.
    fn is_restorable(&self, revision: i64) -> bool {
        let (catalog, epoch) = (&self.cluster_backups.catalog, self.since.epoch);
        catalog.epoch_of(revision) == Some(epoch) && catalog.route_to(epoch, revision).is_some()
    }

    fn restore_command(&self, prefix: &[u8], point: &[&str]) -> String {
        let mut options = Vec::from_iter(point.iter().map(|it| (*it).to_owned()));
        options.extend(self.arguments.source.arguments());
        let job = self.until.route.manifest.unmanaged.as_ref().and_then(|it| it.job.as_ref());
        if let Some(job) = job.filter(|it| !it.endpoints.is_empty()) {
            options.extend(["--endpoints".to_owned(), job.endpoints.join(",")]);
        }
        revisions::restore_command(prefix, &options)
    }
}

fn default_start(cluster_backups: &ClusterBackups, until: &ExactState<'_>) -> Option<Point> {
    let backups = cluster_backups.catalog.routes().into_iter().map(|route| route.manifest.id);
    let earlier: Vec<BackupId> =
        backups.filter(|id| id.epoch == until.epoch && id.revision <= until.revision).collect();
    let is_old = |id: &&BackupId| Some(base::unix_ms(id.taken() + DEFAULT_PERIOD)) <= until.at_ms;
    earlier.iter().filter(is_old).max().or_else(|| earlier.iter().min()).copied().map(Point::Backup)
}

/// The earliest backup, if it was taken after this time.
fn earliest_after(cluster_backups: &ClusterBackups, at: SystemTime) -> Option<Point> {
    let backups = cluster_backups.catalog.routes().into_iter().map(|route| route.manifest.id);
    backups.min().filter(|id| at < id.taken()).map(Point::Backup)
}

fn for_option(option: &str, mut failure: Failure) -> Failure {
    failure.text = format!("{option}: {}", failure.text);
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_is_a_revision_a_backup_an_age_or_a_time() {
        let point = |text| Point::parse(text).ok();
        assert_eq!(point("20261223"), Some(Point::Revision(20_261_223)));
        assert_eq!(point("30m"), Some(Point::Age(Duration::from_secs(1800))));
        assert!(matches!(point("20261223T035400Z-e1-r31"), Some(Point::Backup(_))));
        assert!(matches!(point("2026-12-23 03:15"), Some(Point::Time(_))));
        assert_eq!(point("yesterday"), None);
    }
}
