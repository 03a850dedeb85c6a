//! Builds a [`BackupSpec`] from `[backup]`.

use std::{
    ops::Range,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use crate::{
    backup::{BackupSpec, BackupTimes, Jitter, Retention},
    diagnostic::{Code, Report},
    keys::Table,
    paths::{path, resolve},
    raw::{Located, RawSpec, Section},
    schedule::{next_time, spelled_out},
    secrets::AGE_KEY,
    store_url::StoreUrl,
};

/// The directory under `[cluster] dir` that is used if `to` names none.
const DEFAULT_DIR: &str = "backups";
const SCRATCH: &str = "backup-scratch";
const EVERY: Duration = Duration::from_secs(60 * 60);
const DELTA_EVERY: Duration = Duration::from_secs(10);
const KEEP_DELTAS: Duration = Duration::from_secs(24 * 60 * 60);

/// Reads the table, unless it turns backups off. Also returns its directories, for the collision
/// check.
pub(crate) fn read(
    raw: &RawSpec,
    cluster: &str,
    base: &Path,
    dir: &Located<PathBuf>,
    report: &mut Report<'_>,
) -> Option<(BackupSpec, Vec<Located<PathBuf>>)> {
    let section = raw.section(Table::Backup);
    if section.switch("enabled").is_some_and(|on| !*on.value) {
        return None;
    }
    let (mut dirs, stores) = destinations(section, base, report);
    let staging = store_span(section).filter(|_| dirs.is_empty());
    let is_staging = staging.is_some();
    let has_default_dir = section.given("to").is_none();
    let default = staging.or_else(|| has_default_dir.then(|| dir.span.clone()));
    let dir = &dir.value;
    dirs.extend(default.map(|span| Located::new(dir.join(DEFAULT_DIR), span)));
    let to: Vec<PathBuf> = dirs.iter().map(|directory| directory.value.clone()).collect();
    if let Some(span) = section.given("to").filter(|_| to.is_empty()) {
        let remedy = "add a directory, such as \"/var/backups/etcd\", or remove `to`";
        report.error(Code::MissingKey, span, "[backup] has no destination", remedy);
        return None;
    }
    check_encryption(section, report);
    let duration = |key: &str| section.duration(key).map(|given| *given.value);
    let whole = |key: &str| section.whole(key).and_then(|given| u64::try_from(*given.value).ok());
    let count = |key: &str, default: u32| {
        whole(key).and_then(|given| u32::try_from(given).ok()).unwrap_or(default)
    };
    // Scratch files are unencrypted, so they must not be in a destination of encrypted backups.
    let local = section.given("key-file").map(|span| Located::new(dir.join(SCRATCH), span.clone()));
    let scratch = path(section, "scratch", base).or(local);
    let spec = BackupSpec {
        times: times(section, own_number(cluster), report),
        jitter: Jitter { most: duration("jitter").unwrap_or_default(), seed: own_number(cluster) },
        verify: section.switch("verify").is_none_or(|on| *on.value),
        scratch: scratch.clone().map(|scratch| scratch.value),
        rate: whole("max-bytes-per-second"),
        copy_rate: whole("max-copy-bytes-per-second"),
        deltas: section
            .switch("deltas")
            .is_none_or(|on| *on.value)
            .then(|| duration("delta-every").unwrap_or(DELTA_EVERY)),
        keep: Retention {
            last: count("keep-last", 3),
            hourly: count("keep-hourly", 24),
            daily: count("keep-daily", 7),
            weekly: count("keep-weekly", 4),
            monthly: count("keep-monthly", 6),
            max_age: duration("max-age"),
            max_bytes: whole("max-bytes"),
            deltas: duration("keep-deltas").unwrap_or(KEEP_DELTAS),
        },
        max_local_bytes: whole("max-local-bytes")
            .filter(|local| whole("max-bytes").is_none_or(|all| *local < all)),
        fit_disk: section.switch("fit-disk").map_or(has_default_dir, |on| *on.value),
        is_implied: !raw.has(Table::Backup),
        to,
        is_staging,
        stores,
        credentials_file: path(section, "credentials-file", base).map(|file| file.value),
        key_file: path(section, "key-file", base).map(|file| file.value),
        declines_encryption: section.given("encryption").is_some(),
        recipients: recipients(section, report),
        include_ca: include_ca(section, report),
    };
    let is_apart = |scratch: &Located<PathBuf>| {
        !spec.to.iter().any(|directory| scratch.value.starts_with(directory))
    };
    dirs.extend(scratch.filter(is_apart));
    Some((spec, dirs))
}

/// The span of the first object store.
fn store_span(section: &Section) -> Option<Range<usize>> {
    let store = section.urls("to")?.value.iter().find(|it| StoreUrl::is_meant(&it.value))?;
    Some(store.span.clone())
}

fn destinations(
    section: &Section,
    base: &Path,
    report: &mut Report<'_>,
) -> (Vec<Located<PathBuf>>, Vec<StoreUrl>) {
    let (mut dirs, mut stores) = (Vec::new(), Vec::new());
    for Located { value, span } in section.urls("to").iter().flat_map(|given| given.value) {
        if !StoreUrl::is_meant(value) {
            dirs.push(Located::new(resolve(base, value), span.clone()));
            continue;
        }
        match value.parse() {
            Ok(url) if stores.contains(&url) => {
                report.error(
                    Code::OutOfRange,
                    span,
                    format!("{url} is listed twice"),
                    "remove the duplicate",
                );
            }
            Ok(url) => stores.push(url),
            Err(reason) => {
                let remedy =
                    "use a directory or \"s3://BUCKET/PREFIX\" (docs/backups/object-stores.md)";
                report.error(Code::OutOfRange, span, reason, remedy);
            }
        }
    }
    (dirs, stores)
}

fn check_encryption(section: &Section, report: &mut Report<'_>) {
    let Some(given) = section.text("encryption") else { return };
    if given.value != "none" {
        let reason = format!("unknown encryption {:?}", given.value);
        let remedy = "the only value is \"none\". To encrypt backups, remove the key and run `etcd-manager backup setup`";
        report.error(Code::OutOfRange, &given.span, reason, remedy);
    } else if section.given("key-file").is_some() {
        let reason = "`encryption = \"none\"` conflicts with `key-file`";
        report.error(Code::KeysConflict, &given.span, reason, "remove one of them");
    }
}

fn include_ca(section: &Section, report: &mut Report<'_>) -> bool {
    let Some(on) = section.switch("include-ca").filter(|on| *on.value) else { return false };
    if section.urls("recipients").is_none_or(|given| given.value.is_empty()) {
        report.error(
            Code::MissingKey,
            &on.span,
            "`include-ca` requires `recipients`: the CA is encrypted only to keys that the hosts lack",
            "create an offline key with `etcd-manager backup keygen FILE`, and add its public key to `recipients`",
        );
    }
    true
}

/// Reads `recipients` and checks their prefix. The encryption code validates them fully.
fn recipients(section: &Section, report: &mut Report<'_>) -> Vec<String> {
    let given = section.urls("recipients").map_or(&[][..], |given| given.value);
    for wrong in given.iter().filter(|it| !it.value.starts_with("age1")) {
        let remedy =
            "use a public key, which starts with `age1`; never put a private key in a spec";
        report.error(Code::OutOfRange, &wrong.span, "not an age public key", remedy);
    }
    if let Some(key) = section.text("key-file").filter(|it| it.value.contains(AGE_KEY)) {
        let remedy = "store the key in a file on each host, and set `key-file` to its path";
        report.error(Code::OutOfRange, &key.span, "a spec must not contain a private key", remedy);
    }
    match (section.given("key-file"), given.first()) {
        (Some(span), None) => report.warning(
            Code::KeyOnHostsOnly,
            span,
            "if this key file is lost with the hosts, the backups cannot be decrypted",
            "store a copy or a second key outside the cluster's hosts, and add its public key to `recipients`",
        ),
        (None, Some(first)) => report.error(
            Code::MissingKey,
            &first.span,
            "`recipients` requires `key-file`: the hosts need their own key to verify backups",
            "create one with `etcd-manager backup keygen FILE`, and set `key-file` to it",
        ),
        _ => {}
    }
    given.iter().map(|it| it.value.clone()).collect()
}

/// A stable hash of the cluster's name, for jitter and cron's `H`.
fn own_number(cluster: &str) -> u64 {
    let add = |hash: u64, byte| hash.wrapping_mul(31).wrapping_add(u64::from(byte));
    cluster.bytes().fold(0, add)
}

/// Reads `schedule`, or else `every`.
fn times(section: &Section, hash: u64, report: &mut Report<'_>) -> BackupTimes {
    let every = section.duration("every").map_or(EVERY, |given| *given.value);
    let Some(given) = section.text("schedule") else { return BackupTimes::Every(every) };
    if let Some(span) = section.given("every") {
        let reason = "`every` cannot be combined with `schedule`";
        report.error(Code::OutOfRange, span, reason, "remove one of them");
    }
    let expression = spelled_out(given.value);
    if let Err(reason) = next_time(&expression, hash, UNIX_EPOCH) {
        let reason = format!("invalid schedule {:?}: {reason}", given.value);
        let remedy = "use a cron expression with a time zone, such as \"30 2 * * * Europe/Berlin\"";
        report.error(Code::OutOfRange, &given.span, reason, remedy);
    }
    BackupTimes::Cron { expression, hash }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::parse;

    const SPEC: &str = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n";

    #[test]
    fn backup_settings_are_read() {
        let text = format!(
            "{SPEC}[backup]\nto = [\"backups\", \"/mnt/nas\"]\nevery = \"6h\"\nkeep-last = 9\n"
        );
        let spec = parse("/c/cluster.toml".as_ref(), &text).unwrap().spec;
        let backup = spec.backup.unwrap();
        assert_eq!(backup.to, ["/c/backups", "/mnt/nas"].map(PathBuf::from));
        assert_eq!(backup.scratch, None);
        assert_eq!(backup.times, BackupTimes::Every(Duration::from_secs(21_600)));
        assert_eq!((backup.keep.last, backup.keep.daily), (9, 7));
        assert!(backup.verify);
        assert_eq!(backup.deltas, Some(Duration::from_secs(10)));
        assert!(!backup.fit_disk && !backup.is_implied);
    }

    #[test]
    fn a_spec_has_local_backups_that_fit_the_disk_unless_it_turns_them_off() {
        let read = |table: &str| parse("/c/cluster.toml".as_ref(), &format!("{SPEC}{table}"));
        for (table, version) in [("", 20), ("[backup]\nevery = '2h'", 21)] {
            let spec = read(table).unwrap().spec;
            let backup = spec.backup.unwrap();
            assert_eq!(backup.to, [PathBuf::from("/c/data/backups")]);
            assert!(backup.fit_disk && backup.verify && !backup.is_staging);
            assert_eq!((backup.is_implied, spec.entry_version), (table.is_empty(), version));
        }
        let off = read("[backup]\nenabled = false").unwrap().spec;
        assert_eq!((off.backup, off.entry_version), (None, 21));
        for wrong in ["to = []", "encryption = 'age'", "encryption = 'none'\nkey-file = 'k'"] {
            read(&format!("[backup]\n{wrong}")).unwrap_err();
        }
    }

    #[test]
    fn object_stores_get_a_staging_directory() {
        let read = |lines: &str| {
            let text = format!("{SPEC}[backup]\n{lines}\n");
            let spec = parse("/c/cluster.toml".as_ref(), &text).unwrap().spec;
            spec.backup.unwrap()
        };
        let alone = read("to = \"s3://b/etcd\"");
        assert_eq!(alone.to, [PathBuf::from("/c/data/backups")]);
        assert_eq!((alone.keep.daily, alone.for_dirs().keep.daily), (7, 0));
        let both = read("to = [\"gs://b\", \"b\"]");
        assert_eq!((both.to.len(), both.stores.len(), both.for_dirs().keep.daily), (1, 1, 7));
        assert_eq!(
            read("to = \"b\"\nkey-file = \"k\"").scratch,
            Some("/c/data/backup-scratch".into())
        );
    }

    #[test]
    fn a_schedule_follows_cron_in_its_time_zone() {
        let times = |schedule: &str| {
            let text = format!("{SPEC}[backup]\nto = \"b\"\n{schedule}\n");
            parse("/c/cluster.toml".as_ref(), &text)
        };
        let next = |schedule: &str, last: &str| {
            let spec = times(&format!("schedule = \"{schedule}\"")).unwrap().spec;
            let last = humantime::parse_rfc3339(last).unwrap();
            let next = spec.backup.unwrap().times.next_after(last);
            humantime::format_rfc3339(next).to_string()
        };
        assert_eq!(next("30 2 * * *", "2026-12-23T02:30:00Z"), "2026-12-24T02:30:00Z");
        let berlin = "30 2 * * * Europe/Berlin";
        assert_eq!(next(berlin, "2026-12-23T01:00:00Z"), "2026-12-23T01:30:00Z");
        assert_eq!(next(berlin, "2026-07-23T01:00:00Z"), "2026-07-24T00:30:00Z", "summer");
        let hashed = next("H 3 * * Sun", "2026-12-23T01:00:00Z");
        assert!(hashed.starts_with("2026-12-27T03:"), "{hashed}");
        let daily = next("@daily Europe/Berlin", "2026-12-23T01:00:00Z");
        assert_eq!(daily, "2026-12-23T23:00:00Z");
        for wrong in [
            "schedule = \"daily\"",
            "schedule = \"30 2 * *\"",
            "schedule = \"30 2 31 2 *\"",
            "schedule = \"30 2 * * * Europe/Bärlin\"",
            "schedule = \"30 2 * * *\"\nevery = \"1h\"",
        ] {
            let errors = times(wrong).unwrap_err();
            assert_eq!(errors.diagnostics[0].code, Code::OutOfRange, "{wrong}: {errors}");
        }
    }

    #[test]
    fn jitter_varies_by_cluster_and_by_run() {
        let next = |cluster: &str, hour: u64| {
            let text = SPEC.replace("\"c\"", &format!("\"{cluster}\""))
                + "[backup]\nto = \"b\"\nschedule = \"0 * * * *\"\njitter = \"20m\"\n";
            let spec = parse("/c/cluster.toml".as_ref(), &text).unwrap().spec;
            let last = UNIX_EPOCH + EVERY * u32::try_from(hour).unwrap();
            spec.backup.unwrap().next_after(last).duration_since(last + EVERY).unwrap()
        };
        let late: Vec<Duration> = (0..50).map(|hour| next("c", hour)).collect();
        let most = Duration::from_secs(20 * 60);
        assert!(late.iter().all(|late| *late <= most), "{late:?}");
        assert!(late.iter().filter(|late| **late > most / 2).count() > 10, "{late:?}");
        assert!(late.iter().filter(|late| **late < most / 2).count() > 10, "{late:?}");
        assert_eq!(next("c", 7), next("c", 7));
        assert_ne!(next("c", 7), next("d", 7));
    }

    #[test]
    fn missing_invalid_and_overlapping_destinations_are_refused() {
        for (lines, code) in [
            ("to = []", Code::MissingKey),
            ("to = \"b\"\ninclude-ca = true", Code::MissingKey),
            ("to = \"ftp://host/etcd\"", Code::OutOfRange),
            ("to = [\"s3://b\", \"s3://b/\"]", Code::OutOfRange),
            ("to = \"b\"\nrecipients = \"age1x\"", Code::MissingKey),
            ("to = \"b\"\nkey-file = \"k\"\nrecipients = \"AGE-SECRET-KEY-1X\"", Code::OutOfRange),
            ("to = \"b\"\nkeep-last = 0", Code::OutOfRange),
            ("to = \"data/n1/backups\"", Code::DirsOverlap),
            ("to = \"data\"", Code::DirsOverlap),
            ("to = [\"b\", \"b/c\"]", Code::DirsOverlap),
        ] {
            let text = format!("{SPEC}[backup]\n{lines}\n");
            let errors = parse("/c/cluster.toml".as_ref(), &text).unwrap_err();
            let found = errors.diagnostics.iter().any(|found| found.code == code);
            assert!(found, "{lines}: {errors}");
        }
    }
}
