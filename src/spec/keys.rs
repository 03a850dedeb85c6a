//! Every key of `cluster.toml`: the one table from which the reader works and docs/spec.md is generated.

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

    /// Those of `agent.toml`.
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

    /// As its header is written.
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

/// What a key's value is.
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
    /// A boolean.
    Switch,
    /// A string such as `"1m30s"`, more than zero.
    Duration,
    /// A string or an array of strings.
    Urls,
    /// The same, of paths.
    Paths,
    /// Names, one or several.
    Words,
    /// The same, of maintenance windows.
    Windows,
    /// A table of etcd flags.
    Flags,
    /// A table of environment variables.
    Environment,
}

impl Kind {
    /// For people: the type and its unit.
    #[cfg(test)]
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Text => "string".to_owned(),
            Self::Path => "path (string)".to_owned(),
            Self::Port => "port: integer from 1 to 65535".to_owned(),
            Self::Whole { min, max, unit } => format!("{unit}: integer from {min} to {max}"),
            Self::Switch => "boolean".to_owned(),
            Self::Duration => "duration (string such as \"1m30s\")".to_owned(),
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
    /// For a remedy: `give …`.
    pub(crate) fn wanted(self) -> String {
        match self {
            Self::Text => "a string, in quotes".to_owned(),
            Self::Path => "a path, in quotes".to_owned(),
            Self::Port => "an integer from 1 to 65535".to_owned(),
            Self::Whole { min, max, unit } => {
                format!("a number of {unit}: an integer from {min} to {max}")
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

/// One key.
#[derive(Debug)]
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "a test compares the pages with default and meaning")
)]
pub(crate) struct Key {
    pub(crate) table: Table,
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// For people; "required" where there is none.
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
const LOG_BYTES: Kind = Kind::Whole { min: 65_536, max: 1 << 40, unit: "bytes" };
const COUNTED: Kind = Kind::Whole { min: 1, max: 1_000_000, unit: "lives" };
const ENTRIES: Kind = Kind::Whole { min: 0, max: 1 << 40, unit: "log entries" };
const PER_DAY: Kind = Kind::Whole { min: 1, max: 24, unit: "recoveries" };
const BACKUPS: Kind = Kind::Whole { min: 0, max: 100_000, unit: "backups" };
const BACKUPS_LAST: Kind = Kind::Whole { min: 1, max: 100_000, unit: "backups" };
const BACKUP_RATE: Kind = Kind::Whole { min: 1 << 16, max: 1 << 50, unit: "bytes" };
const BACKUP_BYTES: Kind = Kind::Whole { min: 1, max: 1 << 50, unit: "bytes" };
const SPACE_BYTES: Kind = Kind::Whole { min: 0, max: 1 << 50, unit: "bytes" };
const PERCENT: Kind = Kind::Whole { min: 1, max: 99, unit: "percent" };
const LOG_FILES: Kind = Kind::Whole { min: 0, max: 1000, unit: "files" };

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    key(Table::Cluster, "name", Kind::Text, "required",
        "Name of the cluster. Letters, digits, `.`, `_` and `-`."),
    key(Table::Cluster, "token", Kind::Text, "the cluster's name",
        "Token of the first lineage: etcd derives the cluster's and the members' ids from it, so two clusters that might ever meet need different ones. A recovered cluster gets a new token by itself; this key then no longer counts."),
    key(Table::Cluster, "dir", Kind::Path, "`\"data\"`",
        "Root of what the manager puts on disk on each host, where no other key says otherwise."),
    key(Table::Defaults, "binary", Kind::Path, "`\"in-tree\"`",
        "The node's program: `in-tree` is the `etcd-node` that lies beside `etcd-manager`; a path names any etcd, such as `/usr/bin/etcd`."),
    key(Table::Defaults, "user", Kind::Text, "the agent's user",
        "User name that nodes run as."),
    key(Table::Defaults, "client-port", Kind::Port, "`2379`",
        "Port for clients of every node that names none."),
    key(Table::Defaults, "peer-port", Kind::Port, "`2380`",
        "Port for peers of every node that names none."),
    key(Table::Defaults, "environment", Kind::Environment, "empty",
        "Further environment variables of every node, for instance `GOGC`. etcd's own (`ETCD_*`) are flags: see `[defaults.flags]`."),
    key(Table::Defaults, "flags", Kind::Flags, "see below",
        "etcd flags of every node, without dashes."),
    key(Table::Node, "name", Kind::Text, "required",
        "Name of the node and of its etcd member."),
    key(Table::Node, "host", Kind::Text, "required",
        "IP address or host name of its machine."),
    key(Table::Node, "client-port", Kind::Port, "`[defaults] client-port`",
        "Port for clients. Not together with the client URLs."),
    key(Table::Node, "peer-port", Kind::Port, "`[defaults] peer-port`",
        "Port for peers. Not together with the peer URLs."),
    key(Table::Node, "listen-client-urls", Kind::Urls, "`http://HOST:CLIENT-PORT` (https with `[tls]`), and the same port on 127.0.0.1",
        "Where it serves clients: IP addresses or `localhost`. If `host` is a name, the default is all addresses (0.0.0.0)."),
    key(Table::Node, "advertise-client-urls", Kind::Urls, "`http://HOST:CLIENT-PORT`",
        "What it tells clients to use."),
    key(Table::Node, "listen-peer-urls", Kind::Urls, "`http://HOST:PEER-PORT`",
        "Where it serves its peers: IP addresses or `localhost`. If `host` is a name, the default is all addresses (0.0.0.0)."),
    key(Table::Node, "advertise-peer-urls", Kind::Urls, "`http://HOST:PEER-PORT`",
        "What its peers use. Part of the cluster's membership."),
    key(Table::Node, "data-dir", Kind::Path, "`DIR/NAME`",
        "Its data directory, its own alone."),
    key(Table::Node, "wal-dir", Kind::Path, "inside the data dir",
        "Its write-ahead log, for instance on a faster disk. A real etcd needs a folder below a mount point, not the mount point itself."),
    key(Table::Node, "zone", Kind::Text, "none",
        "Failure domain: nodes of one zone are expected to fail together."),
    key(Table::Node, "incarnation", COUNTED, "`1`",
        "Which life of the member this is. Counted up, the member is given up: it leaves the cluster, its data dir goes into the archive, and it joins anew without data. `etcd-manager member replace` does it."),
    key(Table::Node, "binary", Kind::Path, "`[defaults] binary`",
        "The node's program."),
    key(Table::Node, "environment", Kind::Environment, "`[defaults.environment]`",
        "Further environment variables; each overrides the one of `[defaults.environment]`."),
    key(Table::Node, "flags", Kind::Flags, "`[defaults.flags]`",
        "etcd flags; each overrides the one of `[defaults.flags]`."),
    key(Table::Tls, "mode", Kind::Text, "`\"off\"`",
        "`off`: plain text. `managed`: nodes use TLS towards clients and peers, with the files that `etcd-manager pki` issued for their host. `files`: the same with the files below. URLs that are not given become https."),
    key(Table::Tls, "dir", Kind::Path, "`\"pki\"`",
        "With `managed`: the folder of certificates; those of a host lie in `hosts/HOST` below it, on that host. Relative to the spec file."),
    key(Table::Tls, "cert-file", Kind::Path, "required with `files`",
        "Certificate of a node, its issuers after it. In this and all paths of the table, `{node}` stands for the node's name and `{host}` for its host."),
    key(Table::Tls, "key-file", Kind::Path, "required with `files`",
        "Key of `cert-file`."),
    key(Table::Tls, "trusted-ca-file", Kind::Path, "required with `files`",
        "Bundle of the authorities that sign nodes' and clients' certificates."),
    key(Table::Tls, "client-cert-auth", Kind::Switch, "`true`",
        "Whether clients must show a certificate."),
    key(Table::Tls, "client-cert-file", Kind::Path, "`cert-file`",
        "What the manager shows to nodes as their client. `cert-file` must then be good for clients too (clientAuth)."),
    key(Table::Tls, "client-key-file", Kind::Path, "`key-file`",
        "Key of `client-cert-file`."),
    key(Table::Tls, "peer-cert-file", Kind::Path, "`cert-file`",
        "Certificate of a node among its peers, as listener and as client (serverAuth and clientAuth). Peers always show one."),
    key(Table::Tls, "peer-key-file", Kind::Path, "`key-file`",
        "Key of `peer-cert-file`."),
    key(Table::Tls, "peer-trusted-ca-file", Kind::Path, "`trusted-ca-file`",
        "Bundle of the authorities that sign peers' certificates."),
    key(Table::Auth, "user", Kind::Text, "none",
        "User of the cluster that the manager is once authentication is on; with the role `root`. Not needed where clients show certificates (`[tls]`): then it is whoever the manager's certificate names."),
    key(Table::Auth, "password-file", Kind::Path, "required with `user`",
        "File with that user's password, on each host; nobody but its owner may have any right to it (0600). A newline at its end does not count. It is read anew for each token."),
    key(Table::Supervise, "backoff-min", Kind::Duration, "`\"500ms\"`",
        "First pause before a node that ended by itself is started again; it doubles each time, with jitter."),
    key(Table::Supervise, "backoff-max", Kind::Duration, "`\"30s\"`",
        "Longest such pause."),
    key(Table::Supervise, "restart-limit", RESTARTS, "`5`",
        "Ending by itself this often within the window is a crash loop: the node is left stopped and the reason shown."),
    key(Table::Supervise, "restart-window", Kind::Duration, "`\"10m\"`",
        "The window of `restart-limit`."),
    key(Table::Supervise, "stop-timeout", Kind::Duration, "`\"30s\"`",
        "From SIGTERM to SIGKILL when a node is stopped."),
    key(Table::Supervise, "ready-timeout", Kind::Duration, "`\"60s\"`",
        "How long a started node may take to answer a linearizable read."),
    key(Table::Maintenance, "windows", Kind::Windows, "any time",
        "When disruptive steps may begin: `DAYS HH:MM-HH:MM UTC`, where DAYS is `daily`, days such as `Sat` or `Mon,Wed`, or from one to another, `Mon-Fri`. One that ends before it begins ends on the next day."),
    key(Table::Apply, "deadline", Kind::Duration, "none",
        "So long after an apply was asked for no further step of it begins; the one under way is finished. `apply --deadline` overrides it."),
    key(Table::Hooks, "before", Kind::Path, "none",
        "Program that is run before each step, on the host where the step is done. If it fails or takes too long the step is not done, and the apply ends."),
    key(Table::Hooks, "before-timeout", Kind::Duration, "`\"60s\"`",
        "How long it may take."),
    key(Table::Hooks, "after", Kind::Path, "none",
        "Program that is run after each step, done or failed. That it fails is told and changes nothing."),
    key(Table::Hooks, "after-timeout", Kind::Duration, "`\"60s\"`",
        "How long it may take."),
    key(Table::Update, "canary", Kind::Text, "none",
        "Node that a rolling restart begins with."),
    key(Table::Update, "soak", Kind::Duration, "none",
        "How long the first node of a rolling restart is watched before the next one is touched: it must stay up and healthy."),
    key(Table::Update, "learner-steady", Kind::Duration, "`\"1s\"`",
        "How long a new member must have kept up with its leader before it gets its vote."),
    key(Table::Update, "learner-limit", Kind::Duration, "`\"10m\"`",
        "A new member that has not kept up within this time is taken out again, its data archived, so that it holds up no other change."),
    key(Table::Recovery, "mode", Kind::Text, "`\"ask\"`",
        "What is done when the data of so many voters is lost that no quorum can come back: `auto` recovers the cluster from the best log that is left, within the limits below, and also replaces a single member whose data is lost; `ask` tells so and waits for `etcd-manager recover`; `off` does not even tell. docs/recovery.md"),
    key(Table::Recovery, "after", Kind::Duration, "`\"2m\"`",
        "How long that must have been so, while the ordinary restarts were tried."),
    key(Table::Recovery, "max-loss", ENTRIES, "`10000`",
        "With `auto`: the most log entries that may be lost. So many does each node reserve ahead, so with less the loss of most disks is hardly ever recovered by itself; `0` allows only what is proved to lose nothing."),
    key(Table::Recovery, "cool-down", Kind::Duration, "`\"1h\"`",
        "With `auto`: so long after a recovery of its own the cluster does not recover itself again."),
    key(Table::Recovery, "per-day", PER_DAY, "`1`",
        "With `auto`: how often within a day it recovers itself."),
    key(Table::Recovery, "fence", Kind::Path, "none",
        "Program that switches a host off: with `auto`, where the cluster cannot recover itself because a host does not answer that could still make a quorum. It gets `ETCD_MANAGER_HOST` and `ETCD_MANAGER_CLUSTER`, and must end with 0 only once that host is off and cannot boot its old data. Each host must allow it (`hooks` in its agent.toml). docs/recovery.md"),
    key(Table::Recovery, "fence-timeout", Kind::Duration, "`\"60s\"`",
        "How long it may take."),
    key(Table::Recovery, "boot-check", Kind::Switch, "`false`",
        "Whether an agent starts its nodes after a boot of its host only once a quorum serves, or so many other agents answer that no recovery can have been missed: of three both others. It guards against machines that are put back to an earlier snapshot as a whole. After a power cut of all hosts the cluster then waits for the last one. docs/recovery.md"),
    key(Table::Backup, "to", Kind::Paths, "required",
        "Where backups go: folders, and object stores such as `s3://BUCKET/PREFIX`. Each host gets a copy in its own folder; one that all hosts have mounted gets one. With this table backups are taken: docs/backups.md"),
    key(Table::Backup, "credentials-file", Kind::Path, "the agent's environment",
        "File on each host with credentials, region and endpoint of the object stores: docs/object-stores.md"),
    key(Table::Backup, "key-file", Kind::Path, "none",
        "File on each host with private keys of age. Backups and deltas are encrypted to the last one; the others read older backups."),
    key(Table::Backup, "recipients", Kind::Words, "none",
        "Public keys of age (`age1…`) whose private keys are kept away from the hosts. Each of them alone decrypts a backup."),
    key(Table::Backup, "every", Kind::Duration, "`\"1h\"`",
        "From one backup to the next."),
    key(Table::Backup, "schedule", Kind::Text, "none",
        "In the place of `every`: when a backup is taken, as a cron expression with a time zone, such as `\"30 2 * * * Europe/Berlin\"`; without a zone it is UTC. `H` is a value of the cluster's own: clusters with `\"H 2 * * *\"` spread over the hour. Cron's short words, such as `\"@daily\"`, are read too. When daylight saving time starts or ends, a skipped time is due at the change and a repeated time is due once; a schedule whose hour field starts with `*` follows the clock."),
    key(Table::Backup, "jitter", Kind::Duration, "none",
        "Each backup begins up to so much later, each time by another while, so that those of many clusters do not begin at once."),
    key(Table::Backup, "deltas", Kind::Switch, "`true`",
        "Whether what is written between two backups is recorded too, so that a restore goes back to any moment, and a disaster costs seconds."),
    key(Table::Backup, "delta-every", Kind::Duration, "`\"10s\"`",
        "How often the folders get what was written since."),
    key(Table::Backup, "verify", Kind::Switch, "`true`",
        "Whether each backup is restored once: a member that no client reaches is made of it, and must serve what the cluster had. It takes room for four copies in `scratch`, and about as much work as a start."),
    key(Table::Backup, "scratch", Kind::Path, "`scratch` in the first folder of `to` that can be used; with `key-file` `DIR/backup-scratch`",
        "Where a snapshot lies before it is compressed, and the member that verifies it. Better not on the disk of etcd's data."),
    key(Table::Backup, "max-bytes-per-second", BACKUP_RATE, "no limit",
        "The most that a member is asked for while it sends its snapshot. It limits the upload to each object store too."),
    key(Table::Backup, "keep-last", BACKUPS_LAST, "`3`",
        "The latest so many backups stay, whatever the other rules say. So does the latest one that was verified."),
    key(Table::Backup, "keep-hourly", BACKUPS, "`24`",
        "The newest backup of each of so many hours stays; hours without one do not count. All spans are in UTC."),
    key(Table::Backup, "keep-daily", BACKUPS, "`7`",
        "The same of days."),
    key(Table::Backup, "keep-weekly", BACKUPS, "`4`",
        "The same of weeks, which begin on Monday."),
    key(Table::Backup, "keep-monthly", BACKUPS, "`6`",
        "The same of months."),
    key(Table::Backup, "keep-deltas", Kind::Duration, "`\"24h\"`",
        "For so long back a restore can go to any moment. What was written since the last verified backup always stays, and so do the backups that are needed for it."),
    key(Table::Backup, "max-age", Kind::Duration, "none",
        "Older backups go, whatever the four rules above say, such as `\"720h\"` (30 days)."),
    key(Table::Backup, "max-bytes", BACKUP_BYTES, "none",
        "What the backups of the cluster may take in a folder; the oldest go first."),
    key(Table::Space, "auto", Kind::Switch, "`false`",
        "Whether agents look after the room that databases take: they defragment members, cure a full space quota, and keep a ballast. docs/operations/full-quota.md"),
    key(Table::Space, "defrag-percent", PERCENT, "`45`",
        "With `auto`: a member is defragmented when so much of its database is free, followers first and the leader last, one at a time, in a maintenance window if there are any."),
    key(Table::Space, "defrag-bytes", SPACE_BYTES, "`104857600` (100 MiB)",
        "... and at least so many bytes."),
    key(Table::Space, "ballast", SPACE_BYTES, "`0`; with `auto` `268435456` (256 MiB)",
        "Size of a file on each disk that nodes and their agent write to. It is deleted when less than 64 MiB are free, so that they go on while somebody makes room, and comes back afterwards. `0`: none. docs/operations/disks.md"),
    key(Table::Log, "dir", Kind::Path, "`DIR/log`",
        "Folder of the nodes' log files, `NAME.log` each."),
    key(Table::Log, "max-bytes", LOG_BYTES, "`16777216` (16 MiB)",
        "A log file is rotated at this size."),
    key(Table::Log, "keep", LOG_FILES, "`5`",
        "Rotated log files kept per node."),
    key(Table::Agent, "auto-apply", Kind::Switch, "`false`",
        "Whether a valid edit of this file is applied at once; one that takes members out when the file has stayed as it is for 10 s. Otherwise it is only shown as a plan in the agent's log. Among several hosts an edit of a file that is older than what is in force is not applied (docs/operations/spec-files.md)."),
    key(Table::Agent, "state-dir", Kind::Path, "`DIR/agent`",
        "The agent's own state and its socket; on another disk than etcd's data where there is one."),
    key(Table::Agent, "port", Kind::Port, "`2378`",
        "Port on which each host's agent serves the other agents and the command line, where agents run on several hosts. docs/agent-toml.md"),
    key(Table::Agent, "metrics", Kind::Text, "none",
        "IP address and port on which the agent serves `/metrics` and `/health` over plain HTTP, such as `127.0.0.1:2377` (docs/metrics.md). Only of an agent that has all nodes: others have it in their `agent.toml`."),
    key(Table::HostAgent, "host", Kind::Text, "required",
        "This host as the spec names it: the agent keeps the nodes with this `host`."),
    key(Table::HostAgent, "listen", Kind::Text, "`HOST:2378`",
        "IP address and port on which it serves the other agents and the command line, who dial `host`. If that is a name, the default is all addresses (0.0.0.0). The port is the spec's `[agent] port`."),
    key(Table::HostAgent, "state-dir", Kind::Path, "required",
        "Its own state and its socket, not shared with anything; on another disk than etcd's data where there is one."),
    key(Table::HostAgent, "record-dir", Kind::Path, "`STATE_DIR-records`",
        "Records of this host's nodes (docs/on-disk.md). On another disk than etcd's data, and kept when a data disk is exchanged. A node whose record cannot be written stops. Changed only while no node of this host has one."),
    key(Table::HostAgent, "spec", Kind::Path, "none",
        "The spec file on this host. An edit of it is a change against the revision that it said before, and is not applied over a newer one (docs/operations/spec-files.md); without this key no file is watched."),
    key(Table::HostAgent, "metrics", Kind::Text, "none",
        "IP address and port on which it serves `/metrics` and `/health` over plain HTTP, such as `127.0.0.1:2377` (docs/metrics.md)."),
    key(Table::HostAgent, "insecure", Kind::Switch, "`false`",
        "Whether it may serve without TLS on an address that is not loopback. Whoever reaches the port then commands the cluster; each start warns."),
    key(Table::HostTls, "dir", Kind::Path, "none",
        "Folder of certificates as `pki` made it: `hosts/HOST/` below it holds `agent.pem`, `agent-key.pem` and `ca.pem`. docs/pki.md"),
    key(Table::HostTls, "cert-file", Kind::Path, "`agent.pem` there",
        "Certificate of this agent, for listening and dialling; role `agent`, and this host's name."),
    key(Table::HostTls, "key-file", Kind::Path, "`agent-key.pem` there",
        "Its key."),
    key(Table::HostTls, "trusted-ca-file", Kind::Path, "`ca.pem` there",
        "Authorities that the certificates of other agents and of operators are signed by."),
    key(Table::HostTls, "crl-file", Kind::Path, "none",
        "Revoked certificates (a PEM list), whoever signed it: who shows one of these serial numbers gets no connection, and open ones are closed."),
    key(Table::HostAllow, "binaries", Kind::Paths, "the in-tree node only",
        "Programs that a spec may name as `binary` on this host, by their exact path, or whole folders."),
    key(Table::HostAllow, "hooks", Kind::Paths, "none",
        "Programs that a spec may name under `[hooks]`, and as `fence` under `[recovery]`, by their exact path, or whole folders. They run as the agent's user."),
    key(Table::HostAllow, "data-roots", Kind::Paths, "any folder",
        "Folders below which a spec may put data, WAL and log dirs, and files of `log-outputs`, on this host; links are followed first. Never the agent's own folders."),
    key(Table::HostAllow, "users", Kind::Words, "any user",
        "Users that nodes may run as: `user` of the spec, or the agent's own where it gives none."),
    key(Table::HostAllow, "environment", Kind::Words, "any variable",
        "Variables that a spec may set besides `GOGC`, `GOMAXPROCS`, `GOMEMLIMIT`, `GOTRACEBACK`, `LANG` and `RUST_BACKTRACE`; `[]` allows these alone. Without it a spec may also set those by which the loader runs other code in the node (docs/errors/E-SPEC-19.md)."),
    key(Table::HostAllow, "files", Kind::Paths, "any file",
        "Files, or folders of them, that a spec may have a node read: certificates, keys, revocation lists, keys of tokens. Never the agent's own key."),
];
