//! etcd's versions and the capabilities of each. Code that depends on a version asks
//! [`Program::can`] instead of comparing numbers. The flags of each version are in
//! [`flags`](crate::flags).

use std::{fmt, ops::RangeInclusive, str::FromStr};

/// A major and minor version, which determine etcd's compatibility.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    pub major: u32,
    pub minor: u32,
}

/// A full version, such as 3.5.21.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    pub release: Release,
    pub patch: u32,
}

/// A version of etcd that `etcd-node` can report and follow: a value of `--etcd-version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeVersion {
    V3_5,
    V3_6,
    V3_7,
}

/// A server binary: stock etcd, or `etcd-node` with the version that it is compatible with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Program {
    pub version: Version,
    /// Whether it is `etcd-node`.
    pub is_ours: bool,
}

/// The environment variable of `--etcd-version`. etcd reserves `ETCD_VERSION`.
pub const VERSION_SETTING_VARIABLE: &str = "ETCD_ETCD_VERSION";

/// A feature that only some programs have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// Members can join as learners and be promoted.
    Learners,
    /// API v2 can be served.
    ApiV2,
    /// API v2 is served unless `--enable-v2=false` is set.
    ApiV2ByDefault,
    /// Starts on a v2 store that holds user keys.
    V2Keys,
    /// Applies the v2 log entries with which 3.5 publishes members and the cluster version.
    V2Entries,
    /// A cluster can be downgraded to the previous minor version by etcd's downgrade protocol.
    Downgrade,
    /// The backend records its schema in `meta/storageVersion`.
    StorageVersion,
    /// The backend records the term and the raft configuration.
    RaftStateInBackend,
    /// Membership is loaded from the backend, not from the v2 store.
    MembersFromBackend,
    /// `Status` reports the applied index, the database bytes in use and the alarms.
    DetailedStatus,
    /// The `AuthStatus` call exists.
    AuthStatus,
    /// `MemberList` can be linearizable.
    LinearizableMemberList,
    /// A watch stream answers progress requests and can fragment its responses.
    WatchProgress,
    /// The release includes `etcdutl`.
    Etcdutl,
    /// The server reads its member record, so it honours a fence without the agent.
    Fence,
    /// CA bundles are reloaded without a restart.
    ReloadsAuthorities,
}

impl Capability {
    /// The table: the minor versions of stock etcd that have the capability, and whether
    /// `etcd-node` has it as version 3.5.
    const fn support(self) -> (RangeInclusive<u32>, bool) {
        const NEVER: RangeInclusive<u32> = 0..=0;
        match self {
            Self::Learners | Self::DetailedStatus | Self::WatchProgress => (4..=7, true),
            Self::ApiV2 => (3..=5, false),
            Self::ApiV2ByDefault => (3..=3, false),
            Self::V2Keys => (3..=5, true),
            Self::V2Entries => (3..=6, true),
            Self::Downgrade | Self::StorageVersion | Self::MembersFromBackend => (6..=7, false),
            Self::RaftStateInBackend | Self::AuthStatus | Self::LinearizableMemberList => {
                (5..=7, true)
            }
            Self::Etcdutl => (5..=7, false),
            Self::Fence | Self::ReloadsAuthorities => (NEVER, true),
        }
    }
}

/// A fix in stock etcd that changed the result of applying a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyFix {
    /// Every operation of a transaction is checked against the caller's permissions, and alarms do
    /// not turn permission checks off.
    Permissions,
    /// Changing a learner's peer URLs leaves it a learner.
    LearnerUpdate,
    /// NOSPACE blocks puts in nested transactions.
    NestedQuota,
}

impl ApplyFix {
    /// Whether this version of stock etcd has the fix.
    #[must_use]
    pub fn is_in(self, version: Version) -> bool {
        // Minor versions, each with its first fixed patch release.
        let first: &[(u32, u32)] = match self {
            Self::Permissions => &[(5, 36), (6, 11), (7, 0)],
            Self::LearnerUpdate => &[(5, 31), (6, 12), (7, 0)],
            Self::NestedQuota => &[(5, 33), (6, 14), (7, 1)],
        };
        let is_fixed =
            |&(minor, patch)| version.release == Release::v3(minor) && version.patch >= patch;
        version.release > Release::V3_7 || first.iter().any(is_fixed)
    }
}

impl Release {
    pub const V3_3: Self = Self::v3(3);
    pub const V3_4: Self = Self::v3(4);
    pub const V3_5: Self = Self::v3(5);
    pub const V3_6: Self = Self::v3(6);
    pub const V3_7: Self = Self::v3(7);
    /// The releases that the tables describe, oldest first.
    pub const KNOWN: [Self; 5] = [Self::V3_3, Self::V3_4, Self::V3_5, Self::V3_6, Self::V3_7];

    /// Returns etcd 3.`minor`.
    #[must_use]
    pub const fn v3(minor: u32) -> Self {
        Self { major: 3, minor }
    }

    /// Parses `3.5`, or the release of a full version.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Version::parse(text).map(|version| version.release)
    }

    /// Whether stock etcd of this release has the capability.
    #[must_use]
    pub fn can(self, capability: Capability) -> bool {
        capability.support().0.contains(&self.table_minor())
    }

    /// The minor version under which the tables list this release. A release outside the tables
    /// counts as the nearest known one.
    pub(crate) fn table_minor(self) -> u32 {
        self.clamp(Self::V3_3, Self::V3_7).minor
    }
}

impl Version {
    /// Parses versions such as `3.5`, `3.5.1` and `3.6.0-rc.1`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['-', '+']).next()?.split('.');
        let mut next = || numbers.next()?.parse().ok();
        let release = Release { major: next()?, minor: next()? };
        Some(Self { release, patch: next().unwrap_or(0) })
    }
}

impl NodeVersion {
    /// Every version, oldest first.
    pub const ALL: [Self; 3] = [Self::V3_5, Self::V3_6, Self::V3_7];

    /// Returns `None` if `etcd-node` cannot follow `release`.
    #[must_use]
    pub fn of(release: Release) -> Option<Self> {
        Self::ALL.into_iter().find(|version| version.release() == release)
    }

    /// Like [`NodeVersion::of`], but an earlier release gives 3.5 and a later one gives 3.7.
    #[must_use]
    pub fn nearest(release: Release) -> Self {
        Self::ALL.into_iter().find(|version| version.release() >= release).unwrap_or(Self::V3_7)
    }

    #[must_use]
    pub const fn release(self) -> Release {
        self.version().release
    }

    /// The reported version. It is the reference release that the tests compare with.
    #[must_use]
    pub const fn version(self) -> Version {
        match self {
            Self::V3_5 => Version { release: Release::V3_5, patch: 37 },
            Self::V3_6 => Version { release: Release::V3_6, patch: 18 },
            Self::V3_7 => Version { release: Release::V3_7, patch: 5 },
        }
    }

    /// [`NodeVersion::version`] as text.
    #[must_use]
    pub const fn full(self) -> &'static str {
        match self {
            Self::V3_5 => "3.5.37",
            Self::V3_6 => "3.6.18",
            Self::V3_7 => "3.7.5",
        }
    }
}

impl FromStr for NodeVersion {
    type Err = &'static str;

    /// Accepts exactly `3.5`, `3.6` and `3.7`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|version| version.to_string() == text);
        found.ok_or("must be one of 3.5, 3.6, 3.7")
    }
}

impl Program {
    /// This build's `etcd-node`, as version 3.5.
    pub const OURS: Self = Self { version: NodeVersion::V3_5.version(), is_ours: true };

    /// This program when it follows `version`. Stock etcd is unchanged.
    #[must_use]
    pub const fn following(self, version: NodeVersion) -> Self {
        if self.is_ours { Self { version: version.version(), ..self } } else { self }
    }

    /// Returns stock etcd of this version.
    #[must_use]
    pub const fn stock(version: Version) -> Self {
        Self { version, is_ours: false }
    }

    /// Builds a program from a version such as `3.5.1`.
    #[must_use]
    pub fn parse(version: &str, is_ours: bool) -> Option<Self> {
        Some(Self { version: Version::parse(version)?, is_ours })
    }

    /// Parses the output of `--version`.
    #[must_use]
    pub fn from_version_output(text: &str) -> Option<Self> {
        let after = |mark: &str| text.lines().find_map(|line| line.trim().strip_prefix(mark));
        Self::parse(after("etcd Version:")?.trim(), after("etcd-node Version:").is_some())
    }

    #[must_use]
    pub const fn release(self) -> Release {
        self.version.release
    }

    #[must_use]
    pub fn can(self, capability: Capability) -> bool {
        let goes_by_release =
            matches!(capability, Capability::Downgrade | Capability::StorageVersion);
        if self.is_ours && !goes_by_release {
            capability.support().1
        } else {
            self.release().can(capability)
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.release, self.patch)
    }
}

/// `3.6`.
impl fmt::Display for NodeVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.release().fmt(f)
    }
}

/// `etcd 3.6.4` or `etcd-node`.
impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_ours { f.write_str("etcd-node") } else { write!(f, "etcd {}", self.version) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed_with_or_without_a_patch_and_suffix() {
        let shown = |text| Version::parse(text).map(|version| version.to_string());
        assert_eq!(shown("3.6.2-rc.1").as_deref(), Some("3.6.2"));
        assert_eq!(shown("3.3.10+git").as_deref(), Some("3.3.10"));
        assert_eq!(shown("3.5").as_deref(), Some("3.5.0"));
        assert_eq!([shown("3"), shown("unknown")], [None, None]);
        let ours = "etcd Version: 3.5.37\netcd-node Version: 2.0.0\n";
        assert_eq!(Program::from_version_output(ours), Some(Program::OURS));
        let stock = Program::from_version_output("etcd Version: 3.4.23\nGit SHA: x\n").unwrap();
        assert_eq!(stock.to_string(), "etcd 3.4.23");
        assert_eq!(Program::from_version_output("etcdctl version: 3.5.1"), None);
    }

    #[test]
    fn etcd_node_follows_three_versions() {
        for version in NodeVersion::ALL {
            assert_eq!(version.full(), version.version().to_string());
            assert_eq!(version.to_string().parse(), Ok(version));
            let can_downgrade = Program::OURS.following(version).can(Capability::Downgrade);
            assert_eq!(can_downgrade, version > NodeVersion::V3_5);
        }
        assert!(["3.4", "3.8", "3.6.0", ""].iter().all(|it| it.parse::<NodeVersion>().is_err()));
        let nearest = [0, 6, 8].map(|minor| NodeVersion::nearest(Release::v3(minor)));
        assert_eq!(nearest, NodeVersion::ALL);
    }

    #[test]
    fn a_release_outside_the_table_counts_as_the_nearest_one() {
        assert!(!Release::v3(2).can(Capability::Learners));
        assert!(Release::v3(2).can(Capability::ApiV2));
        assert!(Release::v3(8).can(Capability::Downgrade));
        assert!(!Release::v3(8).can(Capability::Fence));
        assert!(Program::OURS.can(Capability::Fence) && !Program::OURS.can(Capability::ApiV2));
    }
}
