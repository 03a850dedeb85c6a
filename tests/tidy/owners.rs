//! Each rule about data has one owner (docs/internals/architecture.md). These checks refuse the
//! copies that the compiler cannot.

use super::{code, files, none, read, short};

/// The crates of the manager.
const MANAGER: [&str; 7] = ["client", "backup", "plan", "host", "agent", "ops", "cli"];

/// A piece of code, the only files that may contain it, and what to use instead.
const OWNERS: &[(&str, &[&str], &str)] = &[
    (
        "HashKvRequest",
        &["src/manager/client/hashes.rs", "src/manager/client/health.rs"],
        "`Client::hash_at`",
    ),
    ("HashVerdict::of(", &["src/manager/client/hash_poll.rs"], "`HashPoll`"),
    ("Comparison::new(", &["src/manager/client/hash_poll.rs"], "`HashPoll`"),
    ("verdict::source(", &[], "`HashPoll::confirm`"),
    (
        "HashPoll::confirm(",
        &["src/manager/agent/member_snapshot.rs"],
        "`member_snapshot::describe`",
    ),
    (".remaining_bytes", &["src/manager/agent/member_snapshot.rs"], "`Reception`"),
    ("verdict::confirmed(", &["src/manager/backup/manifest.rs"], "`Manifest::confirmed`"),
    (".confirmed_by.", &["src/manager/backup/manifest.rs"], "`Manifest::confirmed`"),
    ("Verified::recorded(", &[], "`Verified::passed`, which needs a verdict"),
    (".remove_delta(", &["src/manager/backup/deletion.rs"], "`Store::delete_among`"),
    (
        "Directory::claim(",
        &[
            "src/manager/agent/backups/destination.rs",
            "src/manager/ops/unmanaged/destination.rs",
            "src/manager/ops/catalog/loss.rs",
            "src/manager/ops/migrate/workspace.rs",
            "src/manager/ops/prune.rs",
        ],
        "the agent's or the job's `Destination`",
    ),
    (
        "restores: true",
        &["src/manager/ops/restore/admission.rs", "src/manager/ops/restore/destination.rs"],
        "`restore::drive`",
    ),
    ("b\"storageVersion\"", &[], "`bolt::storage_version`"),
    (".extract(disk", &["src/manager/backup/snapshot.rs"], "`backup::unpacked`"),
    ("BackupEntry::Verified", &["src/manager/agent/backups/verify.rs"], "`verify::verify`"),
    (
        "VerificationLevel::Checksums",
        &["src/manager/agent/status/backups.rs"],
        "`verdict::Pass::level`",
    ),
    (
        "VerificationLevel::Data",
        &["src/manager/agent/backups/verify.rs", "src/manager/agent/status/backups.rs"],
        "`verdict::Pass::level`",
    ),
    ("VerificationLevel::Full", &["src/manager/agent/status/backups.rs"], "`verdict::Pass::level`"),
];

#[test]
fn rules_about_data_are_not_copied() {
    let all = MANAGER.iter().flat_map(|name| files(&super::crate_dir(name), ".rs"));
    let sources = all
        .map(|path| (short(&path), code(&read(&path)).to_owned()))
        .filter(|(name, _)| !["/tests", "fixture"].iter().any(|it| name.contains(it)));
    let sources = Vec::from_iter(sources);
    let mut faults = Vec::new();
    for (piece, owners, instead) in OWNERS {
        let users = sources.iter().filter(|(_, text)| text.contains(piece));
        let users = Vec::from_iter(users.map(|(name, _)| name.as_str()));
        for user in users.iter().filter(|it| !owners.contains(it)) {
            faults.push(format!("{user}: `{piece}` copies a rule about data; use {instead}"));
        }
        for owner in owners.iter().filter(|it| !users.contains(it)) {
            faults.push(format!("{owner} has no `{piece}`; update tests/tidy/owners.rs"));
        }
    }
    none(&faults);
}
