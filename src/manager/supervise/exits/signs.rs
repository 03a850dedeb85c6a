//! The phrases by which etcd's log shows why a member does not run or cannot join.

use super::Cause;
use crate::compat::node_log;

/// What a log shows. It is more specific than a [`Cause`], which only decides about restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Symptom {
    CannotExecute,
    Removed,
    DiskFull,
    PortInUse,
    ForeignAddress,
    DataDirInUse,
    NoLocks,
    DataDiffers,
    /// The cluster knows the member, but its data directory is empty or older.
    DataLost,
    DataDamaged,
    DataTooNew,
    V2Data,
    AccessDenied,
    UnknownFlag,
    ConflictingVariable,
    /// The member's name or peer URL contradicts its `--initial-cluster`.
    NotInInitialCluster,
    /// `--initial-cluster` contradicts the running cluster's member list.
    NotInMemberList,
    NoMemberList,
    Discovery,
    UnusableCertificate,
    MissingFile,
    InvalidSetting,
    UnsupportedCpu,
    OutOfMemory,
    OtherCluster,
    OtherMember,
    CertificateExpired,
    CertificateUntrusted,
    CertificateLacksName,
    CertificateUsage,
    SchemeMismatch,
    CertificateRejected,
    UnknownHost,
    PeerUnreachable,
    PeerHangsUp,
    NoLeader,
    QuotaFull,
}

/// When a phrase counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weight {
    /// It ends the run.
    Fatal,
    /// It ends a run before that has logged its start.
    Early,
    /// Healthy members log it too, so it counts only in a fatal message.
    Common,
    /// The member keeps running, and may serve.
    Lasting,
}

#[derive(Debug)]
pub(crate) struct Sign {
    pub(crate) symptom: Symptom,
    pub(crate) weight: Weight,
    /// The row of the exit table that these phrases select. Without one, the exit status decides.
    pub(super) cause: Option<Cause>,
    /// Lower-case fragments of the messages of etcd, `etcd-node` and systemd.
    pub(crate) phrases: &'static [&'static str],
}

const fn sign(symptom: Symptom, weight: Weight, phrases: &'static [&'static str]) -> Sign {
    Sign { symptom, weight, cause: None, phrases }
}

impl Sign {
    const fn of(self, cause: Cause) -> Self {
        Self { cause: Some(cause), ..self }
    }
}

pub(super) const REMOVED: &str = "permanently removed from the cluster";
pub(super) const PORT_IN_USE: [&str; 2] = ["address already in use", "address in use"];

/// A cause comes before the errors that can follow from it.
#[rustfmt::skip]
pub(crate) const SIGNS: &[Sign] = {
    use Symptom as S;
    use Weight::{Common, Early, Fatal, Lasting};
    &[
        sign(S::CannotExecute, Early, &[
            "failed at step ", "status=203/exec", "status=200/chdir", "status=217/user",
            "exec format error", "failed to load environment files",
        ]),
        sign(S::Removed, Fatal, &[REMOVED]),
        sign(S::DiskFull, Fatal, &["no space left on device", "disk quota exceeded"]).of(Cause::DiskFull),
        sign(S::PortInUse, Fatal, &PORT_IN_USE).of(Cause::PortInUse),
        sign(S::ForeignAddress, Fatal, &["bind: cannot assign requested address"]),
        sign(S::DataDirInUse, Fatal, &[
            "file already locked", "holds the file lock", node_log::DATA_DIR_IN_USE,
        ]).of(Cause::DataDirInUse),
        sign(S::DataDirInUse, Fatal, &["is flocked by another process"]),
        sign(S::NoLocks, Common, &["no locks"]),
        sign(S::DataDiffers, Fatal, &["data inconsistency"]).of(Cause::DataDiffers),
        sign(S::DataLost, Fatal, &["is out of range [lastindex"]).of(Cause::DataDirDamaged),
        sign(S::DataLost, Fatal, &[
            "has already been bootstrapped", "has previously registered with discovery", node_log::LOG_LOST,
        ]),
        sign(S::DataDamaged, Fatal, &[
            "crc mismatch", "invalid database", "failed to recover v3 backend", "found bad file",
            "file corrupt", node_log::WAL_CORRUPT,
            // The panics of bbolt on a page with the wrong content.
            "page expected to be", "has unexpected type/flags", "invalid page type",
            "invalid freelist page", "failed to get all reachable pages",
        ]).of(Cause::DataDirDamaged),
        sign(S::DataDamaged, Fatal, &[
            "recovering backend from snapshot error", "wal: file not found", "wal: snapshot not found",
            "read wal error", "wal: max entry size limit exceeded", "wal: slice bounds out of range",
            "is out of range [", "already freed", "is less than snapshot index",
            // Go's message for an access beyond the end of a mapped database.
            "unexpected fault address",
        ]),
        sign(S::DataTooNew, Fatal, &["cluster cannot be downgraded", "invalid downgrade"]),
        sign(S::V2Data, Fatal, &["detected disallowed custom content in v2store", "illegal v2store content"]),
        sign(S::AccessDenied, Fatal, &["permission denied", "read-only file system"]).of(Cause::DataDirRefused),
        sign(S::AccessDenied, Fatal, &["error listing data dir", "cannot access data directory"]),
        sign(S::UnknownFlag, Early, &["flag provided but not defined"]).of(Cause::BadConfiguration),
        sign(S::UnknownFlag, Common, &["unknown flag"]).of(Cause::BadConfiguration),
        sign(S::ConflictingVariable, Early, &["conflicting environment variable"]).of(Cause::BadConfiguration),
        sign(S::NotInInitialCluster, Fatal, &["couldn't find local name"]).of(Cause::BadConfiguration),
        sign(S::NotInInitialCluster, Fatal, &[
            "but missing from --initial-", "--initial-cluster must include", "has duplicate url",
            "to match --initial-cluster",
        ]),
        sign(S::NotInMemberList, Fatal, &[
            "member count is unequal", "unmatched member while checking peerurls",
        ]).of(Cause::BadConfiguration),
        sign(S::NotInMemberList, Fatal, &["error validating peerurls"]),
        sign(S::NoMemberList, Fatal, &["cannot fetch cluster info from peer urls"]),
        sign(S::Discovery, Fatal, &[
            "in srv records", "error querying dns srv", "failed to join discovery cluster",
            "discovery: cluster is full", "bad discovery",
        ]),
        sign(S::UnusableCertificate, Fatal, &[
            "private key does not match public key", "failed to find any pem data", "must be provided for client url",
            "keyfile and certfile must both be present", "keyfile and certfile are not presented",
        ]),
        sign(S::MissingFile, Common, &["no such file or directory"]),
        sign(S::InvalidSetting, Early, &["error verifying flags"]).of(Cause::BadConfiguration),
        sign(S::InvalidSetting, Common, &["invalid value", "not supported"]).of(Cause::BadConfiguration),
        sign(S::InvalidSetting, Early, &["failed to verify flags", " for flag -", "error setting up initial cluster"]),
        sign(S::UnsupportedCpu, Fatal, &["without etcd_unsupported_arch", "refusing to run etcd on unsupported"]),
        sign(S::OutOfMemory, Fatal, &["runtime: out of memory", "oom-kill", "killed by the oom killer"]),
        sign(S::OtherCluster, Lasting, &["cluster id mismatch"]),
        sign(S::OtherMember, Lasting, &[
            "(id mismatch", "streaming request; id mismatch", "failed to find member ", "failed to find remote peer in cluster",
            "remote peer because it was removed",
        ]),
        sign(S::CertificateExpired, Lasting, &["has expired or is not yet valid", "tls: expired certificate"]),
        sign(S::CertificateUntrusted, Lasting, &["signed by unknown authority", "unknown certificate authority"]),
        sign(S::CertificateLacksName, Lasting, &[
            "x509: certificate is valid for", "does not match any of dnsnames", "contain any ip sans",
            "not valid for any names", "relies on legacy common name",
        ]),
        sign(S::CertificateUsage, Lasting, &["incompatible key usage"]),
        sign(S::SchemeMismatch, Lasting, &[
            "does not look like a tls handshake", "http response to https client", "malformed http response",
            "oversized record received",
        ]),
        // A connection without any certificate is no sign, because monitoring and `doctor` make those.
        sign(S::CertificateRejected, Lasting, &["tls: bad certificate", "tls: certificate required"]),
        sign(S::UnknownHost, Lasting, &["no such host", "server misbehaving", "failed to resolve"]),
        sign(S::PeerUnreachable, Lasting, &["dial tcp"]),
        sign(S::PeerHangsUp, Lasting, &["could not connect: ", "prober detected unhealthy status"]),
        sign(S::NoLeader, Lasting, &[
            "publish error", "failed to publish local member", "starting a new election", "no leader at term",
            " lost leader ",
        ]),
        sign(S::QuotaFull, Lasting, &["database space exceeded", "exceeds backend quota", "alarm nospace raised"]),
    ]
};

/// The phrases that select this row of the exit table.
pub(super) fn phrases_of(cause: Cause) -> Vec<&'static str> {
    let signs = SIGNS.iter().filter(|it| it.cause == Some(cause));
    signs.flat_map(|it| it.phrases).copied().collect()
}
