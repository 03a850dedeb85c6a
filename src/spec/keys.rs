//! Every key of `cluster.toml` and `agent.toml`. This table drives the parser and generates the
//! reference pages.

/// A table of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Table {
    Cluster,
    Defaults,
    Node,
    Supervise,
    Update,
    Log,
    Agent,
    Tls,
    Auth,
    Maintenance,
    Apply,
    Hooks,
    Recovery,
    Backup,
    Space,
    /// `[agent]` of `agent.toml`.
    HostAgent,
    /// `[tls]` of `agent.toml`.
    HostTls,
    /// `[allow]` of `agent.toml`.
    HostAllow,
}

impl Table {
    pub(crate) const ALL: [Self; 15] = [
        Self::Cluster,
        Self::Defaults,
        Self::Node,
        Self::Tls,
        Self::Auth,
        Self::Supervise,
        Self::Maintenance,
        Self::Apply,
        Self::Hooks,
        Self::Update,
        Self::Recovery,
        Self::Backup,
        Self::Space,
        Self::Log,
        Self::Agent,
    ];

    /// The tables of `agent.toml`.
    pub(crate) const OF_AGENT: [Self; 3] = [Self::HostAgent, Self::HostTls, Self::HostAllow];

    /// Its name in the file.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Defaults => "defaults",
            Self::Node => "node",
            Self::Supervise => "supervise",
            Self::Update => "update",
            Self::Log => "log",
            Self::Agent | Self::HostAgent => "agent",
            Self::HostAllow => "allow",
            Self::Tls | Self::HostTls => "tls",
            Self::Auth => "auth",
            Self::Maintenance => "maintenance",
            Self::Apply => "apply",
            Self::Hooks => "hooks",
            Self::Recovery => "recovery",
            Self::Backup => "backup",
            Self::Space => "space",
        }
    }

    /// The table's TOML header.
    pub(crate) const fn header(self) -> &'static str {
        match self {
            Self::Cluster => "[cluster]",
            Self::Defaults => "[defaults]",
            Self::Node => "[[node]]",
            Self::Supervise => "[supervise]",
            Self::Update => "[update]",
            Self::Log => "[log]",
            Self::Agent | Self::HostAgent => "[agent]",
            Self::HostAllow => "[allow]",
            Self::Tls | Self::HostTls => "[tls]",
            Self::Auth => "[auth]",
            Self::Maintenance => "[maintenance]",
            Self::Apply => "[apply]",
            Self::Hooks => "[hooks]",
            Self::Recovery => "[recovery]",
            Self::Backup => "[backup]",
            Self::Space => "[space]",
        }
    }

    /// The keys it may hold.
    pub(crate) fn keys(self) -> impl Iterator<Item = &'static Key> {
        KEYS.iter().filter(move |key| key.table == self)
    }
}

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A string.
    Text,
    /// A string: absolute, or relative to the spec file.
    Path,
    /// An integer from 1 to 65535.
    Port,
    /// An integer in this range.
    Whole { min: i64, max: i64, unit: &'static str },
    /// A number of bytes in this range: an integer, or a string with a unit.
    Size { min: i64, max: i64 },
    /// A boolean.
    Switch,
    /// A positive duration such as `"1m30s"`.
    Duration,
    /// A string or an array of strings.
    Urls,
    /// A path or an array of paths.
    Paths,
    /// A name or an array of names.
    Words,
    /// A maintenance window or an array of them.
    Windows,
    /// A table of etcd flags.
    Flags,
    /// A table of environment variables.
    Environment,
}

impl Kind {
    /// The type and unit, for the reference page.
    #[cfg(test)]
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Text => "string".to_owned(),
            Self::Path => "path (string)".to_owned(),
            Self::Port => "port: integer from 1 to 65535".to_owned(),
            Self::Whole { min, max, unit } => format!("{unit}: integer from {min} to {max}"),
            Self::Size { min, max } => {
                format!("size (integer, or string such as \"8GiB\") from {min} to {max} bytes")
            }
            Self::Switch => "boolean".to_owned(),
            Self::Duration => "duration (string such as \"1m30s\" or \"7d\")".to_owned(),
            Self::Urls => "URL or array of URLs (strings)".to_owned(),
            Self::Paths => "path or array of paths (strings)".to_owned(),
            Self::Words => "string or array of strings".to_owned(),
            Self::Windows => "window or array of windows (strings)".to_owned(),
            Self::Flags => "table: etcd flag = value".to_owned(),
            Self::Environment => "table: variable = string".to_owned(),
        }
    }
}

impl Kind {
    /// Describes the expected value, for a diagnostic.
    pub(crate) fn desired(self) -> String {
        match self {
            Self::Text => "a string, in quotes".to_owned(),
            Self::Path => "a path, in quotes".to_owned(),
            Self::Port => "an integer from 1 to 65535".to_owned(),
            Self::Whole { min, max, unit } => {
                format!("a number of {unit}: an integer from {min} to {max}")
            }
            Self::Size { min, max } => {
                format!("a size such as \"512MiB\" or \"8GB\", from {min} to {max} bytes")
            }
            Self::Switch => "true or false".to_owned(),
            Self::Duration => "a duration in quotes, such as \"1m30s\"".to_owned(),
            Self::Urls => "a URL in quotes, or an array of them".to_owned(),
            Self::Paths => "a path in quotes, or an array of them".to_owned(),
            Self::Words => "a name in quotes, or an array of them".to_owned(),
            Self::Windows => {
                "a window such as \"Sat 02:00-04:00 UTC\", or an array of them".to_owned()
            }
            Self::Flags => "a table of etcd flags: { snapshot-count = 10000 }".to_owned(),
            Self::Environment => "a table of variables: { GOGC = \"50\" }".to_owned(),
        }
    }
}

#[derive(Debug)]
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "a test compares the pages with default and meaning")
)]
pub(crate) struct Key {
    pub(crate) table: Table,
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// The default as shown in the reference page, or "required".
    pub(crate) default: &'static str,
    pub(crate) meaning: &'static str,
}

const fn key(
    table: Table,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    meaning: &'static str,
) -> Key {
    Key { table, name, kind, default, meaning }
}

const RESTARTS: Kind = Kind::Whole { min: 1, max: 1000, unit: "restarts" };
const LOG_BYTES: Kind = Kind::Size { min: 65_536, max: 1 << 40 };
const COUNTED: Kind = Kind::Whole { min: 1, max: 1_000_000, unit: "incarnation" };
/// The value of `max-loss` that accepts a loss without a known bound.
pub(crate) const ANY_LOSS: &str = "any";
const ENTRIES: Kind = Kind::Whole { min: 0, max: 1 << 40, unit: "log entries" };
const PER_DAY: Kind = Kind::Whole { min: 1, max: 24, unit: "recoveries" };
const BACKUPS: Kind = Kind::Whole { min: 0, max: 100_000, unit: "backups" };
const BACKUPS_LAST: Kind = Kind::Whole { min: 1, max: 100_000, unit: "backups" };
const BACKUP_RATE: Kind = Kind::Size { min: 1 << 16, max: 1 << 50 };
const BACKUP_BYTES: Kind = Kind::Size { min: 1, max: 1 << 50 };
const SPACE_BYTES: Kind = Kind::Size { min: 0, max: 1 << 50 };
const PERCENT: Kind = Kind::Whole { min: 1, max: 99, unit: "percent" };
const LOG_FILES: Kind = Kind::Whole { min: 0, max: 1000, unit: "files" };

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    key(Table::Cluster, "name", Kind::Text, "required",
        "Name of the cluster. Letters, digits, `.`, `_` and `-`."),
    key(Table::Cluster, "token", Kind::Text, "the cluster's name",
        "Initial cluster token. etcd derives the cluster and member IDs from it, so clusters that could reach each other need different tokens. A recovered cluster gets a new token automatically, and this key is then ignored."),
    key(Table::Cluster, "dir", Kind::Path, "`\"data\"`",
        "Root directory for the manager's files on each host, unless other keys override it."),
    key(Table::Cluster, "etcd-version", Kind::Text, "the cluster's version; 3.5 for a new cluster",
        "The version of etcd that `etcd-node` reports and behaves as: `\"3.5\"`, `\"3.6\"` or `\"3.7\"`. Changing it upgrades or downgrades the cluster by one minor version. A stock `binary` must have this version. See docs/guides/change/upgrades.md."),
    key(Table::Defaults, "binary", Kind::Path, "`\"in-tree\"`",
        "The node's executable: `in-tree` for the `etcd-node` in the same directory as `etcd-manager`, or the path of any etcd, such as `/usr/bin/etcd`."),
    key(Table::Defaults, "user", Kind::Text, "the agent's user",
        "User name that nodes run as."),
    key(Table::Defaults, "client-port", Kind::Port, "`2379`",
        "Default client port of all nodes."),
    key(Table::Defaults, "peer-port", Kind::Port, "`2380`",
        "Default peer port of all nodes."),
    key(Table::Defaults, "environment", Kind::Environment, "empty",
        "Additional environment variables for all nodes, such as `GOGC`. Set etcd's own options (`ETCD_*`) in `[defaults.flags]` instead."),
    key(Table::Defaults, "flags", Kind::Flags, "see below",
        "etcd flags for all nodes, without the leading dashes."),
    key(Table::Node, "name", Kind::Text, "required",
        "Name of the node and of its etcd member."),
    key(Table::Node, "host", Kind::Text, "required",
        "IP address or host name of the node's machine."),
    key(Table::Node, "client-port", Kind::Port, "`[defaults] client-port`",
        "Client port. Cannot be combined with `listen-client-urls`."),
    key(Table::Node, "peer-port", Kind::Port, "`[defaults] peer-port`",
        "Peer port. Cannot be combined with `listen-peer-urls`."),
    key(Table::Node, "listen-client-urls", Kind::Urls, "`http://HOST:CLIENT-PORT` (https with `[tls]`), and the same port on 127.0.0.1 unless `host` is a loopback address",
        "URLs to listen on for clients, with IP addresses or `localhost`. If `host` is a name, the default is all addresses (0.0.0.0)."),
    key(Table::Node, "advertise-client-urls", Kind::Urls, "`http://HOST:CLIENT-PORT`",
        "URLs to advertise to clients."),
    key(Table::Node, "listen-peer-urls", Kind::Urls, "`http://HOST:PEER-PORT`",
        "URLs to listen on for peers, with IP addresses or `localhost`. If `host` is a name, the default is all addresses (0.0.0.0)."),
    key(Table::Node, "advertise-peer-urls", Kind::Urls, "`http://HOST:PEER-PORT`",
        "URLs to advertise to peers. They are stored in the cluster's member list."),
    key(Table::Node, "data-dir", Kind::Path, "`DIR/NAME`",
        "Data directory. It must not be shared."),
    key(Table::Node, "wal-dir", Kind::Path, "inside the data directory",
        "Directory of the write-ahead log, for example on a faster disk. Upstream etcd needs a directory under a mount point, not the mount point itself."),
    key(Table::Node, "zone", Kind::Text, "none",
        "Failure domain: nodes of one zone are expected to fail together."),
    key(Table::Node, "incarnation", COUNTED, "`1`",
        "Increment this to replace the member: it is removed, its data directory is archived, and it rejoins empty. `etcd-manager member replace` does this for you."),
    key(Table::Node, "binary", Kind::Path, "`[defaults] binary`",
        "The node's executable."),
    key(Table::Node, "environment", Kind::Environment, "`[defaults.environment]`",
        "Additional environment variables. They override `[defaults.environment]`."),
    key(Table::Node, "flags", Kind::Flags, "`[defaults.flags]`",
        "etcd flags. They override `[defaults.flags]`."),
    key(Table::Tls, "mode", Kind::Text, "`\"off\"`",
        "`off`: plaintext. `managed`: TLS for clients and peers, with the files that `etcd-manager pki` issued for each host. `files`: TLS with the files set below. With TLS, default URLs use https."),
    key(Table::Tls, "dir", Kind::Path, "`\"pki\"`",
        "With `managed`: the PKI directory, relative to the spec file. Each host reads its own files from `hosts/HOST` under it."),
    key(Table::Tls, "renew", Kind::Switch, "`false`",
        "With `managed`: each agent renews its host's certificates from the host's own issuer, and the certificates of removed hosts are revoked. See docs/guides/change/certificates.md."),
    key(Table::Tls, "lifetime", Kind::Duration, "with `renew`: `\"90d\"`",
        "With `renew`: the lifetime of the hosts' certificates, at least 10 s. They are renewed when half of it has passed."),
    key(Table::Tls, "restrict-peers", Kind::Switch, "`false`",
        "With `managed`: the peer port admits only the hosts' certificates, and not those of users and applications. It needs etcd 3.4 or later. `status` warns until this key or a peer allow-list is set."),
    key(Table::Tls, "transition", Kind::Switch, "`false`",
        "The step between plaintext and TLS in a running cluster: client ports serve both, and default peer URLs use http. `status` warns until it ends. See docs/guides/change/tls.md."),
    key(Table::Tls, "cert-file", Kind::Path, "required with `files`",
        "The node's certificate, followed by any intermediates. In all paths of this table, `{node}` is replaced by the node's name and `{host}` by its host."),
    key(Table::Tls, "key-file", Kind::Path, "required with `files`",
        "Private key of `cert-file`."),
    key(Table::Tls, "trusted-ca-file", Kind::Path, "required with `files`",
        "CA bundle that verifies node and client certificates."),
    key(Table::Tls, "client-cert-auth", Kind::Switch, "`true`",
        "Whether clients must present a certificate."),
    key(Table::Tls, "client-cert-user", Kind::Switch, "`true`",
        "With `client-cert-auth`: whether a certificate's common name is the client's etcd user. With `false`, etcd gets `--trusted-ca-file` without `--client-cert-auth`, and clients and the manager log in with passwords. etcd 3.3 then requires no certificate."),
    key(Table::Tls, "client-cert-file", Kind::Path, "`cert-file`",
        "Certificate that the manager presents to the nodes. Without this key, `cert-file` must also be valid for clients (clientAuth)."),
    key(Table::Tls, "client-key-file", Kind::Path, "`key-file`",
        "Private key of `client-cert-file`."),
    key(Table::Tls, "peer-cert-file", Kind::Path, "`cert-file`",
        "The node's certificate for peer connections in both directions (serverAuth and clientAuth). Peers must always present one."),
    key(Table::Tls, "peer-key-file", Kind::Path, "`key-file`",
        "Private key of `peer-cert-file`."),
    key(Table::Tls, "peer-trusted-ca-file", Kind::Path, "`trusted-ca-file`",
        "CA bundle that verifies peer certificates."),
    key(Table::Node, "cert-file", Kind::Path, "`[tls] cert-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Node, "key-file", Kind::Path, "`[tls] key-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Node, "trusted-ca-file", Kind::Path, "`[tls] trusted-ca-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Node, "client-cert-file", Kind::Path, "`[tls] client-cert-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Node, "client-key-file", Kind::Path, "`[tls] client-key-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Node, "peer-cert-file", Kind::Path, "`[tls] peer-cert-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Node, "peer-key-file", Kind::Path, "`[tls] peer-key-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Node, "peer-trusted-ca-file", Kind::Path, "`[tls] peer-trusted-ca-file`",
        "Overrides that key for this node. Requires `[tls] mode = \"files\"`."),
    key(Table::Auth, "user", Kind::Text, "none",
        "etcd user that the manager logs in as when authentication is enabled. It needs the `root` role. Not needed with client certificates (`[tls]`), where the manager's certificate names the user."),
    key(Table::Auth, "password-file", Kind::Path, "required with `user`",
        "File on each host with that user's password. Only its owner may have access (mode 0600). A trailing newline is ignored. The file is read again for each login."),
    key(Table::Supervise, "backoff-min", Kind::Duration, "`\"500ms\"`",
        "First delay before restarting a node that exited unexpectedly. It doubles each time, with jitter."),
    key(Table::Supervise, "backoff-max", Kind::Duration, "`\"30s\"`",
        "Maximum restart delay."),
    key(Table::Supervise, "restart-limit", RESTARTS, "`5`",
        "This many unexpected exits within `restart-window` are a crash loop. The node is then left stopped, and `status` shows the reason."),
    key(Table::Supervise, "restart-window", Kind::Duration, "`\"10m\"`",
        "The period over which `restart-limit` counts exits."),
    key(Table::Supervise, "stop-timeout", Kind::Duration, "`\"30s\"`",
        "Time between SIGTERM and SIGKILL when a node is stopped."),
    key(Table::Supervise, "ready-timeout", Kind::Duration, "`\"60s\"`",
        "How long a started node may take to answer a linearizable read."),
    key(Table::Maintenance, "windows", Kind::Windows, "any time",
        "When disruptive steps may start, as `DAYS HH:MM-HH:MM UTC`. DAYS is `daily`, a list such as `Sat` or `Mon,Wed`, or a range such as `Mon-Fri`. An end time before the start time means the next day."),
    key(Table::Apply, "deadline", Kind::Duration, "none",
        "An apply starts no new steps after this duration; the current step still finishes. `apply --deadline` overrides it."),
    key(Table::Hooks, "before", Kind::Path, "none",
        "Program to run before each step, on the host of that step. If it fails or times out, the step is not run and the apply stops."),
    key(Table::Hooks, "before-timeout", Kind::Duration, "`\"60s\"`",
        "Time limit of the `before` hook."),
    key(Table::Hooks, "after", Kind::Path, "none",
        "Program to run after each step, whether the step succeeded or failed. A failure of this hook is reported and otherwise ignored."),
    key(Table::Hooks, "after-timeout", Kind::Duration, "`\"60s\"`",
        "Time limit of the `after` hook."),
    key(Table::Update, "canary", Kind::Text, "none",
        "Node to restart first in a rolling restart."),
    key(Table::Update, "soak", Kind::Duration, "none",
        "How long the first node of a rolling restart must stay healthy before the next one is restarted."),
    key(Table::Update, "learner-steady", Kind::Duration, "`\"1s\"`",
        "How long a learner must keep up with the leader before it is promoted."),
    key(Table::Update, "learner-limit", Kind::Duration, "`\"10m\"`",
        "A learner that has not caught up within this time is removed and its data archived, so that it does not block other changes."),
    key(Table::Update, "skip-patch-check", Kind::Switch, "`false`",
        "Allows an upgrade to 3.6 from below 3.5.32, or to 3.7 from below 3.6.11. See docs/guides/change/upgrades.md for the risks."),
    key(Table::Recovery, "mode", Kind::Text, "`\"ask\"`",
        "Response to permanent loss of quorum. `auto` recovers from the best remaining log, within the limits below, and also replaces a single member that has lost its data. `ask` reports the loss and waits for `etcd-manager recover`. `off` does not report it. See docs/reference/recovery.md."),
    key(Table::Recovery, "after", Kind::Duration, "`\"2m\"`",
        "How long the quorum must stay lost, despite normal restarts, before `mode` takes effect."),
    key(Table::Recovery, "max-loss", ENTRIES, "`10000`",
        "With `auto`: the maximum number of log entries that may be lost. Each node reserves 10,000 entries ahead, so a lower value rarely allows automatic recovery after most disks are lost. `0` allows only recoveries that provably lose nothing. `\"any\"` also accepts an unknown loss, which stock etcd requires."),
    key(Table::Recovery, "cool-down", Kind::Duration, "`\"1h\"`",
        "With `auto`: the minimum time between automatic recoveries."),
    key(Table::Recovery, "per-day", PER_DAY, "`1`",
        "With `auto`: the maximum number of automatic recoveries per day."),
    key(Table::Recovery, "fence", Kind::Path, "none",
        "With `auto`: program that powers off an unreachable host, if that host could still form a quorum and so blocks the recovery. It receives `ETCD_MANAGER_HOST` and `ETCD_MANAGER_CLUSTER`, and must exit with status 0 only once the host is off and cannot boot with its old data. Each host must allow it under `hooks` in its agent.toml. See docs/reference/recovery.md."),
    key(Table::Recovery, "fence-timeout", Kind::Duration, "`\"60s\"`",
        "Time limit of the `fence` program."),
    key(Table::Recovery, "boot-check", Kind::Switch, "`false`",
        "After a boot, start nodes only once a quorum is serving or enough other agents answer to rule out a missed recovery (both others, in a cluster of three). This protects against machines that are rolled back to a snapshot. After a power failure on all hosts, the cluster then waits for the last one. See docs/reference/recovery.md."),
    key(Table::Backup, "to", Kind::Paths, "required",
        "Backup destinations: directories, and object stores such as `s3://BUCKET/PREFIX`. Each host keeps a copy in its own directory; a directory shared by all hosts gets one copy. Adding this table enables backups. See docs/reference/backups.md."),
    key(Table::Backup, "credentials-file", Kind::Path, "the agent's environment",
        "File on each host with the object stores' credentials, region and endpoint. See docs/guides/backup/object-stores.md."),
    key(Table::Backup, "key-file", Kind::Path, "none",
        "File on each host with age private keys. Backups and deltas are encrypted to the last key; the others decrypt older backups."),
    key(Table::Backup, "recipients", Kind::Words, "none",
        "age public keys (`age1…`) whose private keys are stored outside the cluster's hosts. Any one of them can decrypt a backup."),
    key(Table::Backup, "every", Kind::Duration, "`\"1h\"`",
        "Interval between backups."),
    key(Table::Backup, "schedule", Kind::Text, "none",
        "Alternative to `every`: a cron expression with an optional time zone (default UTC), such as `\"30 2 * * * Europe/Berlin\"`. `H` is a value derived from the cluster's name, so clusters with `\"H 2 * * *\"` are spread over the hour. Shorthands such as `\"@daily\"` are accepted. When daylight saving time starts or ends, a skipped time is due at the change and a repeated time is due once; a schedule whose hour field starts with `*` follows the clock."),
    key(Table::Backup, "jitter", Kind::Duration, "none",
        "Delays each backup by a varying time up to this duration, so that many clusters do not start backups at once."),
    key(Table::Backup, "deltas", Kind::Switch, "`true`",
        "Whether to record changes between backups. This allows point-in-time restores and limits the loss in a disaster to seconds."),
    key(Table::Backup, "delta-every", Kind::Duration, "`\"10s\"`",
        "How often new changes are written to the backup directories."),
    key(Table::Backup, "verify", Kind::Switch, "`true`",
        "Whether to verify each backup with a test restore: an isolated member is started from it and must serve the state that the cluster had. This needs space for four copies in `scratch`, and about as much work as starting a node."),
    key(Table::Backup, "scratch", Kind::Path, "`scratch` in the first usable directory of `to`; with `key-file`, `DIR/backup-scratch`",
        "Directory for uncompressed snapshots and test restores. Preferably not on the disk that holds etcd's data."),
    key(Table::Backup, "max-bytes-per-second", BACKUP_RATE, "no limit",
        "Rate limit for reading a snapshot from a member, and for the upload to each object store."),
    key(Table::Backup, "keep-last", BACKUPS_LAST, "`3`",
        "Number of latest backups to keep, regardless of the other rules. The latest verified backup is also always kept."),
    key(Table::Backup, "keep-hourly", BACKUPS, "`24`",
        "Number of hours for which to keep the newest backup. Hours without a backup do not count. All periods are in UTC."),
    key(Table::Backup, "keep-daily", BACKUPS, "`7`",
        "Number of days for which to keep the newest backup."),
    key(Table::Backup, "keep-weekly", BACKUPS, "`4`",
        "Number of weeks for which to keep the newest backup. Weeks start on Monday."),
    key(Table::Backup, "keep-monthly", BACKUPS, "`6`",
        "Number of months for which to keep the newest backup."),
    key(Table::Backup, "keep-deltas", Kind::Duration, "`\"24h\"`",
        "How far back a point-in-time restore can go. Changes since the last verified backup are always kept, as are the backups that the kept deltas need."),
    key(Table::Backup, "max-age", Kind::Duration, "none",
        "Delete older backups, even if the hourly, daily, weekly or monthly rule would keep them. For example, `\"30d\"`."),
    key(Table::Backup, "max-bytes", BACKUP_BYTES, "none",
        "Size limit for the cluster's backups in each directory. The oldest are deleted first."),
    key(Table::Space, "auto", Kind::Switch, "`false`",
        "Whether the agents manage disk space: they defragment members, clear an exhausted space quota and keep a ballast file. See docs/guides/repair/full-quota.md."),
    key(Table::Space, "defrag-percent", PERCENT, "`45`",
        "With `auto`: defragment a member when this share of its database is free. Members are handled one at a time, the leader last, and within a maintenance window if any is set."),
    key(Table::Space, "defrag-bytes", SPACE_BYTES, "`104857600` (100 MiB)",
        "With `auto`: the minimum free space in a database before it is defragmented."),
    key(Table::Space, "ballast", SPACE_BYTES, "`0`; with `auto` `268435456` (256 MiB)",
        "Size of a reserve file on each disk that the nodes and agent write to. It is deleted when less than 64 MiB is free, which keeps them running while you free space, and is recreated afterwards. `0` disables it. See docs/guides/change/disks.md."),
    key(Table::Log, "dir", Kind::Path, "`DIR/log`",
        "Directory of the nodes' log files, each named `NAME.log`."),
    key(Table::Log, "max-bytes", LOG_BYTES, "`16777216` (16 MiB)",
        "A log file is rotated at this size."),
    key(Table::Log, "keep", LOG_FILES, "`5`",
        "Rotated log files kept per node."),
    key(Table::Agent, "auto-apply", Kind::Switch, "`false`",
        "Whether to apply valid edits of this file immediately. An edit that removes members is applied once the file has been unchanged for 10 s. If disabled, the agent only logs the plan. On several hosts, an edit of a file that is older than the applied spec is not applied (docs/guides/change/spec-files.md)."),
    key(Table::Agent, "state-dir", Kind::Path, "`DIR/agent`",
        "Directory of the agent's state and socket. Use a different disk from etcd's data if possible."),
    key(Table::Agent, "port", Kind::Port, "`2378`",
        "In a cluster on several hosts: the port on which each agent serves the other agents and the command line. See docs/agent-toml.md."),
    key(Table::Agent, "metrics", Kind::Text, "none",
        "IP address and port for `/metrics` and `/health` over plain HTTP, such as `127.0.0.1:2377` (docs/reference/metrics.md). Every agent serves them, unless its `agent.toml` sets another address. `\":2377\"` means the agent's own listen address, or loopback on a single machine."),
    key(Table::HostAgent, "host", Kind::Text, "required",
        "This host's name in the spec. The agent manages the nodes with this `host`."),
    key(Table::HostAgent, "listen", Kind::Text, "`HOST:2378`",
        "IP address and port for the other agents and the command line, which connect to `host`. If `host` is a name, the default is all addresses (0.0.0.0). The port must match `[agent] port` in the spec."),
    key(Table::HostAgent, "state-dir", Kind::Path, "required",
        "Directory of the agent's state and socket. It must not be shared. Use a different disk from etcd's data if possible."),
    key(Table::HostAgent, "record-dir", Kind::Path, "`STATE_DIR-records`",
        "Directory of this host's member records (docs/on-disk.md). Use a different disk from etcd's data, and keep it when replacing a data disk. A node stops if its record cannot be written. Change this only while no node on this host has a record."),
    key(Table::HostAgent, "spec", Kind::Path, "none",
        "Spec file to watch on this host. An edit is relative to the revision that the file held before, and is not applied over a newer revision (docs/guides/change/spec-files.md). Without this key, no file is watched."),
    key(Table::HostAgent, "metrics", Kind::Text, "none",
        "IP address and port for `/metrics` and `/health` over plain HTTP, such as `127.0.0.1:2377` (docs/reference/metrics.md)."),
    key(Table::HostAgent, "insecure", Kind::Switch, "`false`",
        "Allows plaintext on addresses other than loopback. Anyone who can reach the port can then control the cluster. The agent warns at each start."),
    key(Table::HostTls, "dir", Kind::Path, "none",
        "PKI directory created by `etcd-manager pki`. Its `hosts/HOST/` holds `agent.pem`, `agent-key.pem` and `ca.pem`. See docs/pki.md."),
    key(Table::HostTls, "cert-file", Kind::Path, "`agent.pem` under `dir`",
        "The agent's server and client certificate. It needs the role `agent` and this host's name."),
    key(Table::HostTls, "key-file", Kind::Path, "`agent-key.pem` under `dir`",
        "Private key of `cert-file`."),
    key(Table::HostTls, "trusted-ca-file", Kind::Path, "`ca.pem` under `dir`",
        "CA bundle that verifies the certificates of other agents and of operators."),
    key(Table::HostTls, "crl-file", Kind::Path, "none",
        "Certificate revocation list (PEM); its signer is not checked. Connections with a listed serial number are rejected, and open ones are closed."),
    key(Table::HostAllow, "cluster", Kind::Text, "any cluster",
        "Name of the only cluster that this host may serve. Set it if several clusters share a CA."),
    key(Table::HostAllow, "binaries", Kind::Paths, "only `etcd-node`",
        "Executables that a spec may use as `binary` on this host, as exact paths or directories."),
    key(Table::HostAllow, "hooks", Kind::Paths, "none",
        "Executables that a spec may use in `[hooks]` and as `[recovery] fence`, as exact paths or directories. They run as the agent's user."),
    key(Table::HostAllow, "data-roots", Kind::Paths, "any directory",
        "Directories under which a spec may put data, WAL and log directories and `log-outputs` files on this host. Links are resolved first. The agent's own directories are never allowed."),
    key(Table::HostAllow, "users", Kind::Words, "any user",
        "Users that nodes may run as. This applies to the spec's `user` or, without one, to the agent's user."),
    key(Table::HostAllow, "environment", Kind::Words, "any variable",
        "Variables that a spec may set in addition to `GOGC`, `GOMAXPROCS`, `GOMEMLIMIT`, `GOTRACEBACK`, `LANG` and `RUST_BACKTRACE`; `[]` allows only these. Without this key, a spec may also set variables that load other code into the node (docs/reference/errors/E-SPEC-19.md)."),
    key(Table::HostAllow, "files", Kind::Paths, "any file",
        "Files, or directories of them, that a spec may configure a node to read: certificates, keys, revocation lists and token keys. The agent's own key is never allowed."),
];
