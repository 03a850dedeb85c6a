//! Resolves `--id`, `--at`, `--revision` or their absence to a state that the catalog offers. A request that cannot be met exactly is
//! refused.

mod refusal;

use std::time::SystemTime;

use backup::{BackupId, Catalog, Certainty, ListedLocation, Manifest, Route, TimeError};
use base::{Clock, SystemClock};
use jiff::{Timestamp, ZonedDateTime, civil::DateTime, tz::TimeZone};

pub use self::refusal::fault_lines;
use self::refusal::{find_revision, refuse, refuse_time};
use crate::{
    catalog::{discover::ClusterBackups, history, jobs},
    outcome::{Failure, USAGE},
};

/// Selects a state in the backups. The default is the latest one.
#[derive(Debug, Clone, Default)]
pub struct RestorePointSelector {
    /// Use this backup, without later deltas.
    pub id: Option<String>,
    /// Use the state at this time.
    pub at: Option<SystemTime>,
    /// Use the state at this revision.
    pub revision: Option<i64>,
    /// Without an option: accept the latest restorable state even if later ones were recorded.
    pub accepts_loss: bool,
    pub options: OptionNames,
}

/// The options that a message may suggest for selecting another state.
#[derive(Debug, Clone, Copy)]
pub struct OptionNames {
    pub id: &'static str,
    pub revision: &'static str,
}

impl OptionNames {
    /// For a command that always uses the latest state.
    pub(crate) const OF_RESTORE: Self = Self { id: "restore --id", revision: "restore --revision" };
}

impl Default for OptionNames {
    fn default() -> Self {
        Self { id: "--id", revision: "--revision" }
    }
}

impl RestorePointSelector {
    /// The latest state that can be restored, whatever else was recorded.
    pub fn latest_restorable() -> Self {
        Self { accepts_loss: true, ..Self::default() }
    }

    /// Whether no option selects a state.
    pub const fn is_latest(&self) -> bool {
        self.id.is_none() && self.at.is_none() && self.revision.is_none()
    }
}

/// Why a text names no time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MomentError {
    #[error("expected a time such as \"10m ago\", 2026-12-23T03:15Z or 2026-12-23T04:15+01:00")]
    Invalid,
    #[error(
        "the time has no zone, and this machine is not on UTC. Write {local} for its local time, or {utc} for UTC"
    )]
    Ambiguous { local: String, utc: Timestamp },
}

/// Parses a date and time, or an age such as `10m ago`. A time needs an offset or a zone, unless this
/// machine is on UTC: the manager prints UTC, and system logs have local time.
pub fn moment(text: &str) -> Result<SystemTime, MomentError> {
    moment_from(text, SystemClock.wall(), &TimeZone::system())
}

fn moment_from(text: &str, now: SystemTime, zone: &TimeZone) -> Result<SystemTime, MomentError> {
    let time = if let Ok(time) = text.parse::<Timestamp>() {
        Some(time)
    } else if text.contains('[') {
        // The parser of `DateTime` would accept a zone in brackets, and ignore it.
        text.parse::<ZonedDateTime>().ok().map(|it| it.timestamp())
    } else if let Ok(time) = text.parse::<DateTime>() {
        let in_zone = |zone| time.to_zoned_datetime(zone).ok().ok_or(MomentError::Invalid);
        let (local, utc) = (in_zone(zone.clone())?, in_zone(TimeZone::UTC)?.timestamp());
        if local.timestamp() != utc {
            let local = local.timestamp().display_with_offset(local.offset()).to_string();
            return Err(MomentError::Ambiguous { local, utc });
        }
        Some(utc)
    } else {
        None
    };
    let relative = || {
        let age = humantime::parse_duration(text.strip_suffix("ago")?.trim()).ok()?;
        now.checked_sub(age).filter(|time| *time >= SystemTime::UNIX_EPOCH)
    };
    time.and_then(|it| SystemTime::try_from(it).ok()).or_else(relative).ok_or(MomentError::Invalid)
}

/// How to resolve a time that is later than the last delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeRule {
    /// Refuse it.
    Exact,
    /// The last earlier state, unless a recovery or restore may have replaced it by then.
    LastKnown,
    /// The last earlier state. The caller compares the time with that of the last recovery.
    LastOfAnyEpoch,
}

/// A request for a state.
#[derive(Debug, Clone, Copy)]
pub struct PointRequest<'a> {
    pub selector: &'a RestorePointSelector,
    /// Without an option, only verified backups count.
    pub needs_verified: bool,
    pub time: TimeRule,
    pub now: SystemTime,
}

/// A backup, and the state that it and the deltas after it lead to.
#[derive(Debug, Clone)]
pub struct RestorePoint<'a> {
    pub manifest: &'a Manifest,
    pub is_verified: bool,
    pub state: BackupId,
    /// Whether the time of that state is known. Otherwise it is only an upper bound.
    pub(crate) is_timed: bool,
    /// What the state may lack, compared with the request.
    pub note: Option<String>,
    /// The size of its snapshot. With deltas, it is only a guide until the snapshot has been built.
    pub bytes: u64,
}

impl<'a> RestorePoint<'a> {
    fn new(catalog: &Catalog, route: Route<'a>, note: Option<String>) -> Self {
        let Route { manifest, is_verified, state } = route;
        Self {
            manifest,
            is_verified,
            state,
            is_timed: true,
            note,
            bytes: catalog.snapshot_bytes(&route),
        }
    }

    pub const fn route(&self) -> Route<'a> {
        Route { manifest: self.manifest, is_verified: self.is_verified, state: self.state }
    }
}

/// Selects a state and calls `read` for it. If that finds unusable files, the selection is repeated without them.
pub fn choose_and_read<'a, T>(
    backups: &'a ClusterBackups,
    request: PointRequest<'_>,
    mut read: impl FnMut(&RestorePoint<'a>) -> Result<T, Failure>,
) -> Result<(RestorePoint<'a>, T), Failure> {
    loop {
        let point = choose(backups, request)?;
        let findings = backups.catalog.findings_count();
        match read(&point) {
            Err(_) if backups.catalog.findings_count() > findings => {}
            result => return result.map(|result| (point, result)),
        }
    }
}

const KEY_ADVICE: &str = "Pass the offline key or another of their private keys to --offline-key, or run the command as root on one of the cluster's hosts";

/// Selects a state by what the catalog knows so far, and checks that its key is there.
pub(crate) fn choose<'a>(
    backups: &'a ClusterBackups,
    request: PointRequest<'_>,
) -> Result<RestorePoint<'a>, Failure> {
    let (catalog, selector) = (&backups.catalog, request.selector);
    let options = selector.options;
    let point = match (&selector.id, selector.at, selector.revision) {
        (Some(name), ..) => by_name(backups, name, options),
        _ if catalog.sources().len() > 1 && jobs::are_unmanaged(catalog.sources()) => {
            among_jobs(catalog, request)
        }
        (_, Some(at), _) => by_time(backups, at, request),
        (.., Some(revision)) => {
            let epoch = catalog.epoch_of(revision).filter(|_| !catalog.routes().is_empty());
            let epoch = epoch.ok_or_else(|| nothing(catalog, options))?;
            exactly(catalog, BackupId { epoch, revision, at_s: 0 }, None, options)
        }
        _ => latest(catalog, request),
    };
    let point = point.map_err(|mut failure| {
        let has = |it: &&ListedLocation| {
            let other = Catalog::new(vec![(*it).clone()]);
            selector.revision.is_some_and(|at| {
                other.epoch_of(at).and_then(|epoch| other.route_to(epoch, at)).is_some()
            })
        };
        if let Some(name) =
            backups.of_other_clusters.iter().find(has).map(|it| it.store.directory_name())
        {
            failure.text += &format!(
                "\nAn earlier cluster of this name had that revision; add `--from {name}` to use it"
            );
        }
        missing_key(catalog).unwrap_or(failure)
    })?;
    let Manifest { id, recipients, .. } = point.manifest;
    if let Some(Err(why)) = catalog.sources().first().map(|it| it.store.keyring().opens(recipients))
    {
        return Err(Failure::new(USAGE, format!("backup {id} is encrypted: {why}. {KEY_ADVICE}")));
    }
    Ok(point)
}

/// The error for files that could not be decrypted, if there are any. They are not damaged, so no other state is offered instead.
pub fn missing_key(catalog: &Catalog) -> Option<Failure> {
    let fault = catalog.faults().into_iter().find(|fault| fault.needs_key)?;
    Some(Failure::new(USAGE, format!("{fault}. {KEY_ADVICE}")))
}

fn by_name<'a>(
    backups: &'a ClusterBackups,
    name: &str,
    options: OptionNames,
) -> Result<RestorePoint<'a>, Failure> {
    let catalog = &backups.catalog;
    let id = backup::find(catalog.listed_backups().map(|backup| backup.id), name);
    let id = id.map_err(|why| {
        let is_there = |source: &&ListedLocation| {
            backup::find(source.inventory.backups.iter().map(|backup| backup.id), name).is_ok()
        };
        let Some(other) = backups.of_other_clusters.iter().find(is_there) else {
            return with_hint(options, &why.to_string());
        };
        let directory = other.store.directory_name();
        Failure::new(
            USAGE,
            format!("backup {name} belongs to an earlier cluster; add `--from {directory}`"),
        )
    })?;
    let Some(route) = catalog.route_of(id) else {
        let mut copies = catalog.listed_backups().filter(|backup| backup.id == id);
        let damage = copies.find_map(|copy| copy.manifest.as_ref().err());
        let damage = damage.map_or_default(|why| format!(": {why}"));
        return Err(refuse(
            catalog,
            options,
            format!("backup {id} has no usable copy{damage}"),
            id,
        ));
    };
    Ok(RestorePoint::new(catalog, route, None))
}

/// Selects among the backups of several jobs. They have no deltas, and their epochs are unrelated.
fn among_jobs<'a>(
    catalog: &'a Catalog,
    request: PointRequest<'_>,
) -> Result<RestorePoint<'a>, Failure> {
    let (selector, options) = (request.selector, request.selector.options);
    if selector.at.is_some() && request.time == TimeRule::Exact {
        return Err(with_hint(options, "the state between two backups is not known exactly"));
    }
    let is_wanted = |id: &BackupId| {
        selector.revision.is_none_or(|it| it == id.revision)
            && selector.at.is_none_or(|at| id.taken() <= at)
    };
    let last = catalog.recorded_states().filter(is_wanted).max_by_key(|id| history::by_time(*id));
    let last = last.ok_or_else(|| with_hint(options, "no backup has that state"))?;
    let mut routes = catalog.routes();
    routes.retain(|it| is_wanted(&it.state));
    if !selector.accepts_loss && routes.iter().all(|it| it.state.revision != last.revision) {
        return Err(refuse(catalog, options, format!("backup {last} has no usable copy"), last));
    }
    routes.retain(|it| it.is_verified || !request.needs_verified || !selector.is_latest());
    let route = routes.into_iter().max_by_key(|it| history::by_time(it.state));
    let route = route.ok_or_else(|| with_hint(options, "no intact, verified backup was found"))?;
    let note = (route.state != last)
        .then(|| format!("a later backup, {last}, is damaged or not verified"));
    Ok(RestorePoint::new(catalog, route, note))
}

fn exactly(
    catalog: &Catalog,
    state: BackupId,
    note: Option<String>,
    options: OptionNames,
) -> Result<RestorePoint<'_>, Failure> {
    let BackupId { epoch, revision, .. } = state;
    if let Some(route) = catalog.route_to(epoch, revision) {
        return Ok(RestorePoint { is_timed: false, ..RestorePoint::new(catalog, route, note) });
    }
    let recorded = catalog.recorded_states().filter(|it| it.epoch == epoch).map(|it| it.revision);
    let mut before = catalog.ranges().into_iter().map(|range| range.last);
    let before = before.rfind(|last| last.epoch == epoch && last.revision < revision);
    let cause = match (recorded.max(), before) {
        (Some(last), _) if last < revision => {
            let next = catalog.ranges().into_iter().find(|it| it.first.epoch > epoch);
            let next = next.map(|it| {
                format!(
                    ", and the earliest remaining one of epoch {} is {}",
                    it.first.epoch, it.first.revision
                )
            });
            format!(
                "the last recorded revision of epoch {epoch} is {last}{}",
                next.unwrap_or_default()
            )
        }
        (_, Some(last)) => format!("the changes after revision {} are missing", last.revision),
        (_, None) => {
            format!("no intact backup of epoch {epoch} has that revision or an earlier one")
        }
    };
    Err(refuse(catalog, options, format!("revision {revision} cannot be reached: {cause}"), state))
}

fn by_time<'a>(
    backups: &'a ClusterBackups,
    at: SystemTime,
    request: PointRequest<'_>,
) -> Result<RestorePoint<'a>, Failure> {
    let (catalog, time) = (&backups.catalog, humantime::format_rfc3339_seconds);
    let options = request.selector.options;
    if at > request.now {
        let text =
            format!("{} is in the future; the current time is {}", time(at), time(request.now));
        return Err(Failure::new(USAGE, text));
    }
    let moment = catalog.state_at(base::unix_ms(at));
    let moment = moment.map_err(|error| refuse_time(catalog, options, at, &error))?;
    let (state, revision) = (moment.state, moment.state.revision);
    if let Some(warning) = backups.clock_warnings.first().filter(|_| moment.clocks < 2) {
        let reason = format!(
            "the state at {} is not known exactly, because no second host's deltas confirm it and {warning}. {}",
            time(at),
            find_revision(options)
        );
        return Err(Failure::new(USAGE, reason));
    }
    let note = match moment.certainty {
        Certainty::Exact => None,
        Certainty::Close(next) => Some(format!(
            "Not included: {next}, which may have been written before or after the requested time."
        )),
        Certainty::LastOfEpoch if request.time != TimeRule::LastOfAnyEpoch => {
            let reason = format!(
                "the state at {} is not known exactly: the cluster may have been recovered or restored by then",
                time(at)
            );
            return Err(refuse(catalog, options, reason, state));
        }
        Certainty::LastBackup
            if backups.keep_deltas.is_some_and(|keep| at + keep > request.now) =>
        {
            return Err(refuse_time(catalog, options, at, &TimeError::Gap(state)));
        }
        _ if request.time == TimeRule::Exact => {
            return Err(refuse_time(catalog, options, at, &TimeError::Gap(state)));
        }
        Certainty::LastRecorded | Certainty::LastOfEpoch => Some(format!(
            "Revision {revision} is the last one recorded in its epoch. Any later writes are not included."
        )),
        Certainty::LastBackup => Some(format!(
            "No deltas are kept for that time. Using the last earlier backup, taken at {}.",
            time(state.taken())
        )),
    };
    let mut point = exactly(catalog, state, note, options)?;
    if let Some(route) = catalog.route_with_v2_keys_of(point.route(), base::unix_ms(at)) {
        point = RestorePoint::new(catalog, route, point.note);
    }
    Ok(RestorePoint { state, is_timed: true, ..point })
}

fn latest<'a>(
    catalog: &'a Catalog,
    request: PointRequest<'_>,
) -> Result<RestorePoint<'a>, Failure> {
    let position = |state: BackupId| (state.epoch, state.revision);
    let rank = |route: &Route<'_>| (position(route.state), route.is_verified, route.manifest.id);
    let (routes, options) = (catalog.routes(), request.selector.options);
    let furthest =
        routes.iter().copied().max_by_key(rank).ok_or_else(|| nothing(catalog, options))?;
    let mut note = None;
    if let Some(last) =
        catalog.last_recorded().filter(|it| position(*it) > position(furthest.state))
    {
        let reason = format!(
            "the latest recorded state, revision {} of epoch {}, cannot be reached: files after revision {} are missing or damaged",
            last.revision, last.epoch, furthest.state.revision
        );
        if !request.selector.accepts_loss {
            return Err(refuse(catalog, options, reason, last));
        }
        note = Some(format!("warning: {reason}"));
    }
    let usable = routes.into_iter().filter(|route| route.is_verified || !request.needs_verified);
    let route = usable.max_by_key(rank);
    let route = route.ok_or_else(|| {
        let reason = "no intact, verified backup was found";
        if catalog.faults().is_empty() {
            return with_hint(options, reason);
        }
        refuse(catalog, options, reason.to_owned(), furthest.state)
    })?;
    if position(furthest.state) > position(route.state) {
        let (newer, revision) = (furthest.manifest.id, furthest.state.revision);
        let later = format!(
            "a later backup, {newer}, is not verified; `{} {revision}` uses it anyway",
            options.revision
        );
        note = Some(note.map_or_else(|| later.clone(), |note| format!("{note}\n{later}")));
    }
    Ok(RestorePoint::new(catalog, route, note))
}

fn nothing(catalog: &Catalog, options: OptionNames) -> Failure {
    if catalog.listed_backups().next().is_none() {
        return Failure::new(USAGE, "no backups found; use `--from` to search another location");
    }
    let reason = if catalog.faults().is_empty() {
        "all backups are damaged; run `etcd-manager backup list` for details"
    } else {
        "no backup could be read"
    };
    refuse(catalog, options, reason.to_owned(), BackupId { epoch: 0, revision: 0, at_s: 0 })
}

fn with_hint(options: OptionNames, why: &str) -> Failure {
    Failure::new(
        USAGE,
        format!("{why}; pass a name from `etcd-manager backup list` to `{}`", options.id),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_zone(text: &str, zone: &TimeZone) -> Result<String, MomentError> {
        // 2026-12-23T03:15Z
        let now = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1797995700);
        moment_from(text, now, zone).map(|time| humantime::format_rfc3339(time).to_string())
    }

    fn at(text: &str) -> Result<String, MomentError> {
        in_zone(text, &TimeZone::UTC)
    }

    #[test]
    fn times_parse_with_or_without_an_offset() {
        for text in [
            "2026-12-23 03:15",
            "2026-12-23T03:15:00",
            "2026-12-23T03:15Z",
            "2026-12-23T04:15+01:00",
            "2026-12-22 22:15[America/New_York]",
        ] {
            assert_eq!(at(text).as_deref(), Ok("2026-12-23T03:15:00Z"), "{text}");
        }
        for wrong in ["2026-12-22 22:15[America/Nowhere]", "yesterday"] {
            assert_eq!(at(wrong), Err(MomentError::Invalid));
        }
    }

    #[test]
    fn a_time_needs_a_zone_unless_the_local_one_is_utc_then() {
        let london = "2026-01-01[Europe/London]".parse::<ZonedDateTime>().unwrap();
        let at = |text: &str| in_zone(text, london.time_zone());
        assert_eq!(at("2026-12-23 03:15").as_deref(), Ok("2026-12-23T03:15:00Z"));
        let Err(MomentError::Ambiguous { local, utc }) = at("2026-07-01 03:15") else {
            panic!("summer time is not UTC");
        };
        assert_eq!(at(&local).as_deref(), Ok("2026-07-01T02:15:00Z"));
        assert_eq!(at(&utc.to_string()).as_deref(), Ok("2026-07-01T03:15:00Z"));
    }

    #[test]
    fn an_age_counts_back_from_now() {
        assert_eq!(at("10m ago"), at("2026-12-23 03:05"));
        assert_eq!(at("1d 2h ago"), at("2026-12-22 01:15"));
        for wrong in ["ago", "10m", "10 ago", "100years ago"] {
            assert_eq!(at(wrong), Err(MomentError::Invalid), "{wrong}");
        }
    }
}
