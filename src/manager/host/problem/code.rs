//! The table of problem codes. docs/operations/problems.md describes each one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// From least to most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// A difference from the spec, work in progress, or a possible cause that `doctor` has seen.
    Note,
    /// The cluster serves, but needs attention.
    Warning,
    /// Clients, data or changes are affected now.
    Critical,
}

/// The part of the cluster that a problem affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    /// The headline of each view states these problems.
    Quorum,
    Agents,
    Members,
    Network,
    Cluster,
    Clocks,
    Disks,
    Certificates,
    Backups,
}

macro_rules! codes {
    ($($variant:ident = $name:literal, $severity:ident, $area:ident;)*) => {
        /// The stable name of a kind of problem.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum ProblemCode {
            $($variant,)*
            /// A code that only a newer agent knows.
            Other(String),
        }

        impl ProblemCode {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            fn row(&self) -> (&str, Severity, Area) {
                match self {
                    $(Self::$variant => ($name, Severity::$severity, Area::$area),)*
                    Self::Other(name) => (name, Severity::Warning, Area::Cluster),
                }
            }
        }
    };
}

codes! {
    NoQuorum = "no-quorum", Critical, Quorum;
    QuorumUnknown = "quorum-unknown", Critical, Quorum;
    NoRedundancy = "no-redundancy", Warning, Quorum;
    AgentsLackQuorum = "agents-lack-quorum", Critical, Agents;
    AgentUnreachable = "agent-unreachable", Warning, Agents;
    HostLost = "host-lost", Warning, Agents;
    HostCutOff = "host-cut-off", Warning, Agents;
    MemberUnhealthy = "member-unhealthy", Warning, Members;
    MemberCutOff = "member-cut-off", Warning, Members;
    MemberHung = "member-hung", Warning, Members;
    MemberBusy = "member-busy", Warning, Members;
    MemberCrashing = "member-crashing", Warning, Members;
    MemberFailed = "member-failed", Warning, Members;
    PeerUrlWrong = "peer-url-wrong", Warning, Members;
    ReadOnlyDisk = "read-only-disk", Warning, Members;
    CertificateRejected = "certificate-rejected", Warning, Members;
    LinkDown = "link-down", Warning, Network;
    LinkUnstable = "link-unstable", Warning, Network;
    ClientPortBlocked = "client-port-blocked", Warning, Network;
    ClusterSplit = "cluster-split", Critical, Cluster;
    ClusterReplaced = "cluster-replaced", Critical, Cluster;
    ReplacedClusterRuns = "replaced-cluster-runs", Critical, Cluster;
    CorruptAlarm = "corrupt-alarm", Critical, Cluster;
    DataDisputed = "data-disputed", Critical, Cluster;
    MemberDivergent = "member-divergent", Critical, Cluster;
    ComparisonFailing = "comparison-failing", Warning, Cluster;
    MemberRestarted = "member-restarted", Warning, Cluster;
    MemberError = "member-error", Warning, Cluster;
    MemberUnmanaged = "member-unmanaged", Warning, Cluster;
    MemberAdopted = "member-adopted", Warning, Cluster;
    UnitOverwritten = "unit-overwritten", Warning, Cluster;
    EjectUnfinished = "eject-unfinished", Warning, Cluster;
    UnsoundVersion = "unsound-version", Warning, Cluster;
    VersionFault = "version-fault", Warning, Cluster;
    PossibleDataLoss = "possible-data-loss", Warning, Cluster;
    RestoreAborted = "restore-aborted", Warning, Cluster;
    AutoRecoveryUnavailable = "auto-recovery-unavailable", Warning, Cluster;
    AuthenticationOff = "authentication-off", Warning, Cluster;
    ClientsConfined = "clients-confined", Warning, Cluster;
    OpenWatches = "open-watches", Warning, Cluster;
    Plaintext = "plaintext", Warning, Cluster;
    OpenPeerPort = "open-peer-port", Warning, Cluster;
    TlsTransition = "tls-transition", Warning, Cluster;
    UrlChangeUnfinished = "url-change-unfinished", Warning, Cluster;
    DrainOverdue = "drain-overdue", Warning, Cluster;
    TaskFailing = "task-failing", Warning, Cluster;
    TaskStalled = "task-stalled", Warning, Cluster;
    HostWarning = "host-warning", Warning, Cluster;
    QuotaFull = "quota-full", Critical, Cluster;
    QuotaNearlyFull = "quota-nearly-full", Warning, Cluster;
    NoCompaction = "no-compaction", Warning, Cluster;
    Fragmented = "fragmented", Warning, Cluster;
    MixedVersions = "mixed-versions", Warning, Cluster;
    Unclassified = "unclassified", Warning, Cluster;
    LowDiskSpace = "low-disk-space", Warning, Disks;
    SlowDisk = "slow-disk", Warning, Disks;
    CertificateWarning = "certificate-warning", Warning, Certificates;
    ClientCertificateExpiring = "client-certificate-expiring", Warning, Certificates;
    CertificatesOutdated = "certificates-outdated", Warning, Certificates;
    CertificateLacksNames = "certificate-lacks-names", Warning, Certificates;
    OffboardingUnfinished = "offboarding-unfinished", Warning, Certificates;
    BackupFailed = "backup-failed", Warning, Backups;
    BackupOverdue = "backup-overdue", Warning, Backups;
    BackupUnverified = "backup-unverified", Warning, Backups;
    BackupDamaged = "backup-damaged", Warning, Backups;
    HistoryLost = "history-lost", Warning, Backups;
    BackupTaskFailing = "backup-task-failing", Warning, Backups;
    WritesNotRecorded = "writes-not-recorded", Warning, Backups;
    BackupSpaceLow = "backup-space-low", Warning, Backups;
    RetentionExceedsDisk = "retention-exceeds-disk", Warning, Backups;
    DeltasTrimmed = "deltas-trimmed", Warning, Backups;
    UploadFailing = "upload-failing", Warning, Backups;
    RebuildNotReady = "rebuild-not-ready", Warning, Backups;
    ClockSkew = "clock-skew", Warning, Clocks;
    DiskLatency = "disk-latency", Note, Disks;
    SlowPeer = "slow-peer", Note, Network;
    PeerPortClosed = "peer-port-closed", Note, Network;
    PeerCertificateDiffers = "peer-certificate-differs", Note, Certificates;
    LoopbackAdvertised = "loopback-advertised", Note, Network;
    GatewayOff = "gateway-off", Note, Cluster;
    ManyLogins = "many-logins", Note, Cluster;
    LoggedError = "logged-error", Note, Cluster;
    FrequentElections = "frequent-elections", Note, Cluster;
    MemberLagging = "member-lagging", Note, Cluster;
    LearnerWaiting = "learner-waiting", Note, Cluster;
    ManyWatchers = "many-watchers", Note, Cluster;
    ManyLeases = "many-leases", Note, Cluster;
    SpecUnreadable = "spec-unreadable", Note, Cluster;
    ChangePending = "change-pending", Note, Cluster;
    ChangeWaiting = "change-waiting", Note, Cluster;
    ChangeBlocked = "change-blocked", Note, Cluster;
    ChangeRefused = "change-refused", Note, Cluster;
    Drift = "drift", Note, Cluster;
    AwaitsRestore = "awaits-restore", Note, Cluster;
    RecoveryNeeded = "recovery-needed", Note, Cluster;
    RecoveryRunning = "recovery-running", Note, Cluster;
    AgentBehind = "agent-behind", Note, Cluster;
    HostLeaving = "host-leaving", Note, Cluster;
    HostRemoved = "host-removed", Note, Cluster;
}

impl ProblemCode {
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.row().0
    }

    #[must_use]
    pub fn severity(&self) -> Severity {
        self.row().1
    }

    #[must_use]
    pub fn area(&self) -> Area {
        self.row().2
    }

    /// Whether each agent reports this about itself.
    #[must_use]
    pub const fn is_of_agent(&self) -> bool {
        matches!(
            self,
            Self::HostWarning
                | Self::TaskFailing
                | Self::BackupTaskFailing
                | Self::CertificateLacksNames
                | Self::UnitOverwritten
                | Self::EjectUnfinished
        )
    }
}

impl From<String> for ProblemCode {
    fn from(name: String) -> Self {
        Self::ALL.iter().find(|code| code.as_str() == name).cloned().unwrap_or(Self::Other(name))
    }
}

impl From<ProblemCode> for String {
    fn from(code: ProblemCode) -> Self {
        code.as_str().to_owned()
    }
}

impl fmt::Display for ProblemCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
