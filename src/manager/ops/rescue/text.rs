//! The report of a rescue for people, and its list of doubtful keys. Pure.

use std::{collections::BTreeSet, path::Path};

use base::{
    layout::{printable, wrap},
    shell::word,
    shown_bytes,
};
use rescue::{Access, DamageKind, Doubt, DoubtfulKey, Later, Report, Uncertainty, Verdict};

use super::{ASSUMED_VERSION, RescueRequest, Rescued};

const WIDTH: usize = 100;
const RANGES_SHOWN: usize = 5;
const KEYS_SHOWN: usize = 10;

/// The lines of the report.
#[must_use]
pub fn report(rescued: &Rescued, request: &RescueRequest) -> Vec<String> {
    let report = &rescued.report;
    let mut lines = Vec::new();
    let mut section = |title: &str, items: Vec<String>| {
        if !items.is_empty() {
            lines.push(title.to_owned());
            lines.extend(items.iter().flat_map(|it| wrap(it, "- ", WIDTH)));
            lines.push(String::new());
        }
    };
    section("Read this first", warnings(report));
    let damage = report.damage.iter().map(|it| format!("{}: {}.", it.path, damage(it.kind)));
    let none = "None was found. If etcd does not start, its log may show another cause.";
    section("Damage", damage.chain(report.damage.is_empty().then(|| none.to_owned())).collect());
    if report.verdict != Verdict::Failed {
        section("Can be saved", saved(report));
        section("Check these keys first", probably_wrong(report));
        let is_lossless =
            report.verdict == Verdict::Complete && report.later_writes == Later::NoSign;
        let nothing = || vec!["No loss was found. The log shows no later writes.".to_owned()];
        section("Lost or doubtful", if is_lossless { nothing() } else { losses(report) });
        section("Not checked", unchecked(report));
    }
    lines.extend(wrap(&verdict(report), "", WIDTH));
    if report.writes_after_gap > 0 && !request.merge_later {
        lines.push("Before you restore, see what the writes behind the gap add:".to_owned());
        lines.push(printable(&format!("  {} --merge-later", command(request))));
        lines.push(String::new());
    }
    if report.verdict != Verdict::Failed {
        lines.extend(next_steps(rescued, request).iter().map(|it| printable(it)));
    }
    lines
}

fn warnings(report: &Report) -> Vec<String> {
    let access = match report.access {
        _ if report.verdict == Verdict::Failed => None,
        Access::Lost if report.auth_enabled => Some(
            "Users and roles are unreadable, and were rebuilt from what is left. Some may be missing, and revoked access may work again. Check them before clients connect.",
        ),
        Access::Lost => Some(
            "Users, roles or the state of authentication are unreadable. Authentication is OFF in the rescued data. Keep clients away until you have checked the users and enabled it.",
        ),
        Access::Outdated => Some(
            "Recent changes to users, roles or authentication may be missing, so revoked access may work again. Check them before clients connect.",
        ),
        Access::Intact | Access::Unused => None,
    };
    let voters = report.voters.len();
    let quorum = (voters > 1).then(|| format!(
        "This cluster had {voters} voters. If {} of them still work, it needs no rescue: replace the damaged member instead. See docs/handbook/rescue.md.",
        voters / 2 + 1
    ));
    access.map(str::to_owned).into_iter().chain(quorum).collect()
}

fn damage(kind: DamageKind) -> String {
    match kind {
        DamageKind::DatabaseMissing => "the database is missing".to_owned(),
        DamageKind::DatabaseUnreadable => {
            "nothing in it can be read as an etcd database".to_owned()
        }
        DamageKind::DatabaseUnused => {
            "it is new, and has never held keys. etcd creates such a file if it finds none. If the member had data, check that its disk is mounted. Otherwise, replace the member".to_owned()
        }
        DamageKind::Checksum => "it does not match its checksum".to_owned(),
        DamageKind::Header => "its header is damaged".to_owned(),
        DamageKind::Truncated { bytes } => format!("the last {} are cut off", shown_bytes(bytes)),
        DamageKind::Pages { count: 1 } => "1 page is missing or has the wrong content".to_owned(),
        DamageKind::Pages { count } => {
            format!("{count} pages are missing or have the wrong content")
        }
        DamageKind::Values { count } => format!("it has {}", counted(count, "damaged value")),
        DamageKind::Diverged => {
            "its last entry is not the one in the log, as happens when etcd is started on a copy. It may have changes that the cluster never made".to_owned()
        }
        DamageKind::Inconsistent => {
            "parts of it contradict each other or the log, as happens when a disk loses writes"
                .to_owned()
        }
        DamageKind::DatabaseOld { index, expected } => {
            format!("it is outdated, and ends at log entry {index} instead of {expected} or later")
        }
        DamageKind::LogMissing => {
            "the log is missing. If etcd ran with --wal-dir, add that directory as a source"
                .to_owned()
        }
        DamageKind::LogRecords { offset } => {
            format!("records are damaged or missing, first at byte {offset}")
        }
        DamageKind::LogShort { index, expected } => {
            format!("the log ends at entry {index}, although the database has entry {expected}")
        }
        DamageKind::SnapFile => "a .snap file is damaged or missing".to_owned(),
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Whether the log's requests were numbered without proof. Fewer revisions may then be reported than
/// the cluster had, and as lost.
fn has_uncounted_revisions(report: &Report) -> bool {
    [Uncertainty::Merged, Uncertainty::End].iter().any(|it| report.uncertain.contains(it))
}

fn saved(report: &Report) -> Vec<String> {
    let mut items = vec![format!(
        "{}, {} and {} at revision {}{}. Authentication is {}.",
        counted(report.keys, "key"),
        counted(report.leases as u64, "lease"),
        counted(report.users as u64, "user"),
        report.revision,
        if has_uncounted_revisions(report) { " or later" } else { "" },
        if report.auth_enabled { "on" } else { "off" },
    )];
    items.extend(report.v2_keys.then(|| "The keys of API v2.".to_owned()));
    items.extend((report.uncommitted_entries > 0).then(|| {
        format!(
            "This includes {} from the end of the log, which may not have been committed.",
            counted(report.uncommitted_entries, "request")
        )
    }));
    items
}

fn range((first, last): (i64, i64)) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

fn is_probably_wrong(key: &DoubtfulKey) -> bool {
    key.reasons.iter().any(|it| it.is_probable())
}

/// Names the first keys that some evidence speaks against, and explains their reasons.
fn probably_wrong(report: &Report) -> Vec<String> {
    let keys: Vec<_> = report.doubtful.iter().filter(|it| is_probably_wrong(it)).collect();
    let line = |it: &&DoubtfulKey| {
        let reasons: Vec<_> = it.reasons.iter().map(host::serde_name).collect();
        format!("{} ({})", it.key.escape_ascii(), reasons.join(", "))
    };
    let mut items: Vec<_> = keys.iter().take(KEYS_SHOWN).map(line).collect();
    let more = (keys.len() - items.len()) as u64;
    items.extend(
        (more > 0).then(|| format!("{}, in the list that --to writes.", counted(more, "more key"))),
    );
    let reasons = BTreeSet::from_iter(keys.iter().flat_map(|it| &it.reasons));
    let meanings = reasons.into_iter().filter_map(|it| Some((host::serde_name(it), meaning(*it)?)));
    items.extend(meanings.map(|(name, meaning)| format!("\"{name}\" means that {meaning}.")));
    items
}

/// What no source could confirm, although nothing speaks against it.
fn unchecked(report: &Report) -> Vec<String> {
    let rest = report.doubtful.iter().filter(|it| !is_probably_wrong(it));
    let count = rest.filter(|it| it.reason() != Doubt::Inferred).count() as u64;
    let mut items = Vec::from_iter((count > 0).then(|| {
        format!(
            "{} could not be confirmed, and may be outdated, deleted or torn.",
            counted(count, "other key")
        )
    }));
    items.extend((report.verdict == Verdict::Complete && report.unchecked_values > 0).then(|| {
        format!(
            "etcd stores no checksums for values, and no other source covers {}. Changed bytes inside those would go unnoticed.",
            counted(report.unchecked_values, "value")
        )
    }));
    let is_short = report.damage.iter().any(|it| matches!(it.kind, DamageKind::LogShort { .. }));
    items.extend((report.verdict == Verdict::Complete && is_short).then(|| {
        "The log ends too early to confirm the database's last commit. If the disk has also lost writes to the database, users and leases may be older than the keys.".to_owned()
    }));
    items.extend(report.files_without_term.iter().map(|it| {
        format!("{it} has no raft term, as is normal before etcd 3.5. If it comes from a copy on which etcd was started, changes to users and leases on that copy would go unnoticed.")
    }));
    items
}

fn losses(report: &Report) -> Vec<String> {
    let mut items = Vec::new();
    let lost = &report.lost_revisions;
    if !lost.is_empty() {
        let shown: Vec<_> = lost.iter().take(RANGES_SHOWN).copied().map(range).collect();
        let more = (lost.len() - shown.len()) as u64;
        let more =
            if more > 0 { format!(" and {}", counted(more, "more range")) } else { String::new() };
        let uncounted = if has_uncounted_revisions(report) {
            " An unknown number of others may be lost too."
        } else {
            ""
        };
        items.push(format!(
            "Keys may be missing, and their names are unknown. Lost revisions: {}{more}.{uncounted}",
            shown.join(", ")
        ));
    }
    let inferred =
        report.doubtful.iter().filter(|it| it.reasons.contains(&Doubt::Inferred)).count();
    items.extend((inferred > 0).then(|| {
        format!(
            "{} (inferred): the log has a write or deletion, and its outcome had to be guessed.",
            counted(inferred as u64, "key")
        )
    }));
    let uncertain = report.uncertain.iter().map(|it| uncertainty(*it));
    let users = (report.access == Access::Unused).then_some(
        "Users and roles may be missing. Authentication was off at the last logged write.",
    );
    let later = match report.later_writes {
        Later::NoSign => "The log shows no later writes.",
        Later::Possible => {
            "Later writes may be lost: the log is missing, is damaged at its end, or cannot be connected to a database."
        }
        Later::OnOtherMembers => {
            "The other members may have later writes. Add their data directories as sources."
        }
        Later::Lost => {
            "Later writes are LOST: the log continues, but cannot be replayed from this revision."
        }
    };
    items.extend(uncertain.chain(users).chain([later]).map(str::to_owned));
    let is_merged = report.uncertain.contains(&Uncertainty::Merged);
    items.extend((report.writes_after_gap > 0 && !is_merged).then(|| {
        format!(
            "Behind the gap, the log still has {}, which --merge-later applies.",
            counted(report.writes_after_gap, "write request")
        )
    }));
    items
}

/// Explains the reasons for which a key is probably wrong.
const fn meaning(doubt: Doubt) -> Option<&'static str> {
    Some(match doubt {
        Doubt::Lost => {
            "the log names a version of the key that is lost, so the key is missing or outdated"
        }
        Doubt::Damaged => {
            "the value has a block of zeroes or of other data, or differs from the log or another copy"
        }
        Doubt::Disputed => {
            "etcd probably refused the last request for the key. It was applied only if no other value is known"
        }
        Doubt::LeaseLost => {
            "the key expires an hour after the restore, unless its new lease is renewed. If it is also inferred, etcd may have refused the write because the lease did not exist"
        }
        Doubt::Inferred | Doubt::MaybeDeleted | Doubt::MaybeTorn | Doubt::MaybeOutdated => {
            return None;
        }
    })
}

const fn uncertainty(it: Uncertainty) -> &'static str {
    match it {
        Uncertainty::OldPages => {
            "An outdated page may have gone unnoticed, so an old key may be missing or may have returned."
        }
        Uncertainty::Replay => {
            "The log and the database disagree about some writes. The database was preferred."
        }
        Uncertainty::End => {
            "The last writes could not be checked against the log. Keys and leases may be from different moments."
        }
        Uncertainty::Unlinked => {
            "Nothing shows that the snapshot or db file belongs to the log. Check that both are of this cluster. The outcome of the log's writes had to be guessed."
        }
        Uncertainty::Uncommitted => {
            "The cluster may have discarded the last requests in the log. The other members' data directories can settle that."
        }
        Uncertainty::Leases => "Leases may be missing, or may have returned.",
        Uncertainty::V2Keys => "The keys of API v2 may lack changes.",
        Uncertainty::Merged => {
            "The writes behind a gap in the log were merged. Keys are from different moments, and the cluster never had this state."
        }
        Uncertainty::Refused => {
            "The users and roles of the time are unknown, so writes that etcd refused may be among the inferred ones."
        }
        Uncertainty::Revision => {
            "No source shows the cluster's last revision. The restore commands add only 2,000,000,000. If earlier restores have raised the revision further, pass a --bump-revision above any revision that clients have seen."
        }
    }
}

fn verdict(report: &Report) -> String {
    match report.verdict {
        Verdict::Complete if report.writes_after_gap > 0 => format!("Verdict: complete up to revision {}, but WITHOUT {} behind a gap in the log.", report.revision, counted(report.writes_after_gap, "later write request")),
        Verdict::Complete if report.later_writes != Later::NoSign => format!("Verdict: complete up to revision {}, but later writes may be lost.", report.revision),
        Verdict::Complete => format!("Verdict: complete. This is the cluster's state at revision {}.", report.revision),
        Verdict::Partial => "Verdict: partial. Another member's data directory or an older snapshot, added as a source, may improve the result.".to_owned(),
        Verdict::Failed if report.writes_after_gap > 0 && !report.uncertain.contains(&Uncertainty::Merged) => format!("Verdict: failed. No key was found before a gap in the log, and no file was written. Behind the gap, the log still has {}.", counted(report.writes_after_gap, "write request")),
        Verdict::Failed => "Verdict: failed. No key was found, and no file was written. Add another member's data directory or an older snapshot as a source.".to_owned(),
    }
}

fn shown(path: &Path) -> String {
    word(&path.display().to_string())
}

/// The command for the same sources, without options.
fn command(request: &RescueRequest) -> String {
    let sources: Vec<_> = request.sources.iter().map(|it| shown(it)).collect();
    format!("etcd-manager rescue {}", sources.join(" "))
}

fn next_steps(rescued: &Rescued, request: &RescueRequest) -> Vec<String> {
    let Some(file) = &rescued.file else {
        let to = request.to.as_deref().map_or_else(|| "~/rescued.db".to_owned(), shown);
        let merge = if request.merge_later { " --merge-later" } else { "" };
        let flag = if rescued.report.access.may_be_weaker() { " --allow-weaker-auth" } else { "" };
        return vec![
            "No file was written. To write the snapshot, run:".to_owned(),
            format!("  {} --to {to}{merge}{flag}", command(request)),
        ];
    };
    let mut lines =
        vec![format!("Wrote {file}, which passed a test restore. Keep the damaged files.")];
    lines.extend(
        rescued
            .doubtful_file
            .iter()
            .map(|it| format!("{it} lists the lost revisions and doubtful keys.")),
    );
    lines.push(String::new());
    lines.push(format!(
        "# If etcd-manager runs this cluster, run only: etcd-manager restore --from-snapshot {}",
        word(file)
    ));
    lines.extend(rescued.report.etcd_version.is_none().then(|| {
        format!("# The version of etcd is unknown. Replace {ASSUMED_VERSION} below with yours.")
    }));
    lines.extend(rescued.commands.iter().cloned());
    lines
}

/// One line for each lost range, general doubt and reason of a key: the reason, a tab and the subject.
pub(super) fn list(report: &Report) -> String {
    let lost = report.lost_revisions.iter().map(|it| format!("lost-revisions\t{}\n", range(*it)));
    let general =
        report.uncertain.iter().map(|it| format!("uncertain\t{}\n", host::serde_name(it)));
    let keys = report.doubtful.iter().flat_map(|it| {
        it.reasons
            .iter()
            .map(|doubt| format!("{}\t{}\n", host::serde_name(doubt), it.key.escape_ascii()))
    });
    lost.chain(general).chain(keys).collect()
}
