//! Loads a member's settings from flags, environment variables and defaults, in that order of
//! precedence, or else from a file. Unsupported settings are rejected here, before anything is
//! modified.

mod client_port;
mod cluster;
mod command;
mod cores;
mod disposition;
mod help;
mod log;
mod registry;
mod tls;
mod traces;
mod urls;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    time::Duration,
};

pub use base::flags::Refusal;
use base::{
    flags::{self, Given},
    versions::{NodeVersion, Program},
};
use peer::Timeouts;
use state::membership::LEARNERS_MAX;

pub(crate) use self::traces::endpoint as traces_endpoint;
pub use self::{
    client_port::{Access, ClientPort},
    cluster::{InitialCluster, InitialState, MemberSource},
    command::command,
    disposition::{Disposition, of as disposition_of},
    help::{help, version},
    log::{LogConfig, Rotation},
    registry::{Login, Registry, RegistryEndpoint},
    tls::{Side, TlsConfig, is_https},
};
use crate::{
    auth::AuthSettings,
    server::{AutoCompaction, Housekeeping, LeaseCheckpoints, Settings},
};

/// A member's validated settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// The settings that the running server needs.
    pub settings: Settings,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// `--wal-dir`, or `member/wal` in the data dir.
    pub wal_dir: PathBuf,
    /// The members to bootstrap with or to join.
    pub cluster: InitialCluster,
    pub listen: Listen,
    pub client_port: ClientPort,
    pub tls: TlsConfig,
    /// `--max-wals`: log files kept; 0 keeps all.
    pub max_wals: usize,
    pub election: Election,
    pub before: BeforeServing,
    /// False with `--unsafe-no-fsync`.
    pub sync: bool,
    pub log: LogConfig,
}

/// Optional steps during startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "one independent flag each")]
pub struct BeforeServing {
    /// `--experimental-initial-corrupt-check`.
    pub initial_corrupt_check: bool,
    /// `--experimental-bootstrap-defrag-threshold-megabytes`; zero is off.
    pub defrag_threshold_bytes: u64,
    /// `--experimental-memory-mlock`.
    pub lock_memory: bool,
    /// `--v2-deprecation=write-only-skip-check`.
    pub skip_v2_check: bool,
}

/// Leader election settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Election {
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// `--initial-election-tick-advance`.
    pub fast_first: bool,
}

/// The URLs to listen on.
#[derive(Debug, Clone)]
pub struct Listen {
    /// `--listen-peer-urls`.
    pub peer: Vec<String>,
    /// `--listen-client-urls`.
    pub client: Vec<String>,
    /// `--listen-client-http-urls`. If any are set, the `client` URLs serve only gRPC.
    pub client_http: Vec<String>,
    /// `--listen-metrics-urls`.
    pub metrics: Vec<String>,
    /// `--socket-reuse-port`.
    pub reuse_port: bool,
}

/// The action that the command line requests.
#[derive(Debug)]
pub enum Command {
    /// Run a member.
    Run {
        config: Box<Config>,
        /// Warnings about the settings, to be logged.
        notes: Vec<String>,
    },
    /// Print [`help`].
    Help,
    /// Print [`version`].
    Version(NodeVersion),
}

/// Reads the command line (without the program name), the environment and any configuration file.
///
/// # Errors
/// See [`Refusal`].
pub fn load(arguments: &[String], environment: &[(String, String)]) -> Result<Command, Refusal> {
    let read = flags::read_arguments(arguments)?;
    if read.help {
        return Ok(Command::Help);
    }
    if read.given.has("version") && read.given.switch("version") {
        let variable = environment.iter().find(|(name, _)| name == "ETCD_ETCD_VERSION");
        let selected =
            read.given.text("etcd-version").parse().ok().or_else(|| variable?.1.parse().ok());
        return Ok(Command::Version(selected.unwrap_or(NodeVersion::V3_5)));
    }
    let mut notes: Vec<String> = read
        .ignored
        .iter()
        .map(|flag| format!("--{flag} is no longer used and has no effect"))
        .collect();
    let from_environment = environment.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
    let path = match read.given.text("config-file") {
        "" => from_environment.map_or_default(|(_, path)| path.clone()),
        path => path.to_owned(),
    };
    let mut given = read.given;
    if path.is_empty() {
        notes.extend(flags::read_variables(&mut given, environment)?);
        require_advertised_clients(&given)?;
    } else {
        let (from_file, more) = flags::read_file(&read_file(Path::new(&path))?)?;
        given = from_file;
        notes.push(format!("loaded server configuration from {path}, other configuration command line flags and environment variables will be ignored if provided"));
        notes.extend(more);
    }
    given.apply_gates().map_err(|error| Refusal::invalid(error.to_string()))?;
    let mut config = Config::build(&given, &mut notes)?;
    if let Some((name, value)) = environment.iter().find(|(name, _)| name == flags::AWAITS_RESTORE)
    {
        let invalid =
            |error| Refusal::invalid(format!("invalid value {value:?} for {name}: {error}"));
        config.settings.awaits_restore = Some(value.parse().map_err(invalid)?);
        notes.push(format!("{name}: client requests are refused while this member belongs to cluster {value}, which awaits a restore"));
    }
    if let Some((name, value)) = environment.iter().find(|(name, _)| name == SCRUB_INTERVAL) {
        config.settings.housekeeping.scrub = flags::parse_duration(value).map_err(|error| {
            Refusal::invalid(format!(
                "invalid value {value:?} for {name}: {error}; give a duration such as 6h, or 0s to disable the scrub"
            ))
        })?;
    }
    if environment.iter().any(|(name, value)| name == "EM_STORE_FORMAT" && value != "2") {
        notes.push("EM_STORE_FORMAT has no effect: the store is written in format 2".to_owned());
    }
    config.client_port.memory_bytes = client_port::memory_bytes(environment)?;
    config.settings.cores = cores::count(environment, &mut notes);
    refuse_to_force_a_managed_dir(&config)?;
    notes.extend(disposition::check(&given)?);
    notes.extend(config.tls.notes(&config.listen));
    urls::refuse_unserved(&given, &config)?;
    Ok(Command::Run { config: Box::new(config), notes })
}

/// Forcing a new cluster while the old quorum could return would create two clusters (R1). A
/// managed directory must use the manager's recovery, which gathers evidence first.
fn refuse_to_force_a_managed_dir(config: &Config) -> Result<(), Refusal> {
    // If the check fails, assume that the directory is managed.
    let is_managed = records::Marker::path(&config.data_dir).try_exists().unwrap_or(true);
    if config.cluster.is_forced && is_managed {
        return Err(config.refuse_to_force());
    }
    Ok(())
}

fn read_file(path: &Path) -> Result<String, Refusal> {
    // The parser refuses the additional byte.
    let limit = flags::FILE_BYTES_MAX as u64 + 1;
    File::open(path)
        .and_then(|file| io::read_to_string(file.take(limit)))
        .map_err(|error| Refusal::invalid(format!("open {}: {error}", path.display())))
}

/// On the command line, `--advertise-client-urls` has no default once `--listen-client-urls` is
/// set.
fn require_advertised_clients(given: &Given) -> Result<(), Refusal> {
    if given.has("listen-client-urls") && !given.has("advertise-client-urls") {
        return Err(Refusal::invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
                .to_owned(),
        ));
    }
    Ok(())
}

impl Config {
    /// The error for `--force-new-cluster` on a managed directory (R1).
    pub(crate) fn refuse_to_force(&self) -> Refusal {
        Refusal::invalid(format!(
            "E-NODE-01: --force-new-cluster is refused on {}: a manager owns it. Use `etcd-manager recover` instead, which ensures that the old cluster cannot return",
            self.data_dir.display()
        ))
    }

    fn build(given: &Given, notes: &mut Vec<String>) -> Result<Self, Refusal> {
        let listen = Listen {
            peer: given.urls("listen-peer-urls"),
            client: given.urls("listen-client-urls"),
            client_http: given.urls("listen-client-http-urls"),
            metrics: given.urls("listen-metrics-urls"),
            reuse_port: given.switch("socket-reuse-port"),
        };
        urls::check(given, &listen)?;
        let tls = TlsConfig::build(given)?;
        tls.check(&listen)?;
        cluster::check_one_source(given)?;
        let name = given.text("name").to_owned();
        let settings = settings(given, &name, notes)?;
        let data_dir = match given.text("data-dir") {
            "" => PathBuf::from(format!("{name}.etcd")),
            path => PathBuf::from(path),
        };
        let wal_dir = match given.text("wal-dir") {
            "" => data_dir.join("member").join("wal"),
            path => PathBuf::from(path),
        };
        let megabytes = given.unsigned("experimental-bootstrap-defrag-threshold-megabytes");
        Ok(Self {
            cluster: InitialCluster::build(given, &name, &settings.peer_urls)?,
            settings,
            data_dir,
            wal_dir,
            listen,
            client_port: ClientPort::build(given)?,
            tls,
            max_wals: size(given.unsigned("max-wals")),
            election: Election {
                pre_vote: given.switch("pre-vote"),
                fast_first: given.switch("initial-election-tick-advance"),
            },
            before: BeforeServing {
                initial_corrupt_check: given.switch("experimental-initial-corrupt-check"),
                defrag_threshold_bytes: megabytes.saturating_mul(1024 * 1024),
                lock_memory: given.switch("experimental-memory-mlock"),
                skip_v2_check: given.text("v2-deprecation") == "write-only-skip-check",
            },
            sync: !given.switch("unsafe-no-fsync"),
            log: LogConfig::build(given, notes)?,
        })
    }
}

fn backend_options(given: &Given) -> backend::Options {
    let defaults = backend::Options::default();
    // The quota counts only committed data, so a small quota needs a small write buffer.
    let quota = usize::try_from(given.integer("quota-backend-bytes")).ok().filter(|it| *it > 0);
    let flush_bytes = quota.map_or(usize::MAX, |quota| (quota / 64).max(64 << 10));
    backend::Options {
        flush_interval: given.duration_or("backend-batch-interval", defaults.flush_interval),
        flush_rows: match given.unsigned("backend-batch-limit") {
            0 => defaults.flush_rows,
            rows => size(rows),
        },
        flush_bytes: flush_bytes.min(defaults.flush_bytes),
        sync: !given.switch("unsafe-no-fsync"),
        ..defaults
    }
}

fn settings(given: &Given, name: &str, notes: &mut Vec<String>) -> Result<Settings, Refusal> {
    let (heartbeat, election) = timing(given)?;
    let etcd_version = given.text("etcd-version").parse().ok();
    let max_learners = size(given.unsigned("max-learners"));
    if max_learners != LEARNERS_MAX && etcd_version < Some(NodeVersion::V3_6) {
        notes.push(
            "--max-learners has no effect: the limit is 1 until the cluster version is 3.6"
                .to_owned(),
        );
    }
    let backend = backend_options(given);
    Ok(Settings {
        cores: 1,
        name: name.to_owned(),
        client_urls: given.urls("advertise-client-urls"),
        peer_urls: given.urls("initial-advertise-peer-urls"),
        etcd_version,
        enable_v2: enable_v2(given, etcd_version)?,
        max_learners,
        heartbeat,
        election,
        snapshot_count: by_version(given, "snapshot-count"),
        member_list_requires_auth: given.switch("member-list-requires-auth"),
        strict_reconfig: given.switch("strict-reconfig-check"),
        catch_up_entries: given.unsigned("experimental-snapshot-catchup-entries"),
        max_snapshots: size(given.unsigned("max-snapshots")),
        max_request_bytes: size(given.unsigned("max-request-bytes")),
        max_txn_ops: size(given.unsigned("max-txn-ops")),
        quota_backend_bytes: given.integer("quota-backend-bytes"),
        auto_compaction: auto_compaction(given)?,
        extensive_metrics: given.text("metrics") == "extensive",
        lease_checkpoints: LeaseCheckpoints {
            made: given.switch("experimental-enable-lease-checkpoint"),
            kept: given.switch("experimental-enable-lease-checkpoint-persist"),
        },
        housekeeping: housekeeping(given),
        slow_request: given.duration_or("warning-unary-request-duration", SLOW_REQUEST_DEFAULT),
        gates: disposition::effective_gates(given),
        watch_progress_interval: watch_progress_interval(given),
        backend,
        auth: auth(given, notes)?,
        peer_timeouts: peer_timeouts(given, notes),
        peer_tls: None,
        lease_requests: port::admission::LEASE_REQUESTS_MIN,
        awaits_restore: None,
    })
}

/// `--enable-v2`, unless another flag rules it out.
fn enable_v2(given: &Given, version: Option<NodeVersion>) -> Result<bool, Refusal> {
    let stage = given.text("v2-deprecation");
    match version {
        _ if !given.switch("enable-v2") => Ok(false),
        Some(version) if version > NodeVersion::V3_5 => Err(Refusal::invalid(format!(
            "--enable-v2 needs --etcd-version=3.5: etcd {version} has no API v2"
        ))),
        _ if stage != "not-yet" => Err(Refusal::invalid(format!(
            "--enable-v2 and --v2-deprecation={stage} are mutually exclusive"
        ))),
        _ => Ok(true),
    }
}

/// Returns the value of an integer flag whose default depends on the version.
fn by_version(given: &Given, name: &str) -> BTreeMap<NodeVersion, u64> {
    let value = |version| {
        let flag = flags::setting(name).filter(|_| !given.has(name));
        let default =
            flag.and_then(|it| Program::OURS.following(version).default_of(it).parse().ok());
        (version, default.unwrap_or_else(|| given.unsigned(name)))
    };
    NodeVersion::ALL.into_iter().map(value).collect()
}

const SLOW_REQUEST_DEFAULT: Duration = Duration::from_millis(300);

/// The variable that sets [`Housekeeping::scrub`].
const SCRUB_INTERVAL: &str = "EM_SCRUB_INTERVAL";
const SCRUB_INTERVAL_DEFAULT: Duration = Duration::from_secs(6 * 60 * 60);

fn housekeeping(given: &Given) -> Housekeeping {
    let hashes = given.switch("experimental-compact-hash-check-enabled");
    let pause = "experimental-compaction-sleep-interval";
    Housekeeping {
        compaction_batch_rows: match given.integer("experimental-compaction-batch-limit") {
            ..=0 => 1000,
            rows => usize::try_from(rows).unwrap_or(usize::MAX),
        },
        compaction_pause: given.duration_or(pause, Duration::from_millis(10)),
        corrupt_check: given.duration("experimental-corrupt-check-time"),
        compact_hash_check: if hashes {
            given.duration("experimental-compact-hash-check-time")
        } else {
            Duration::ZERO
        },
        scrub: SCRUB_INTERVAL_DEFAULT,
        downgrade_check: given.duration("experimental-downgrade-check-time"),
        slow_apply: given.duration("experimental-warning-apply-duration"),
        not_serving_on_defrag: given.switch("experimental-stop-grpc-service-on-defrag"),
    }
}

/// Raises timeouts to at least the defaults, as etcd does, because shorter ones break idle streams.
fn peer_timeouts(given: &Given, notes: &mut Vec<String>) -> Timeouts {
    let mut at_least = |name: &str, least: Duration| {
        let given = given.duration(name);
        if given < least {
            notes.push(format!("{name} increased to minimum value: {least:?}"));
        }
        given.max(least)
    };
    Timeouts {
        read: at_least("raft-read-timeout", Timeouts::DEFAULT.read),
        write: at_least("raft-write-timeout", Timeouts::DEFAULT.write),
    }
}

fn auth(given: &Given, notes: &mut Vec<String>) -> Result<AuthSettings, Refusal> {
    let (ttl, cost) = (given.unsigned("auth-token-ttl"), given.unsigned("bcrypt-cost"));
    AuthSettings::build(
        given.text("auth-token"),
        ttl,
        cost,
        given.switch("client-cert-auth"),
        notes,
    )
    .map_err(Refusal::invalid)
}

/// As in etcd, zero selects the default and very short intervals are raised.
fn watch_progress_interval(given: &Given) -> Duration {
    let given = given.duration("experimental-watch-progress-notify-interval");
    if given.is_zero() { Duration::from_secs(10 * 60) } else { given.max(PROGRESS_INTERVAL_MIN) }
}

const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

fn size(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

const ELECTION_MS_MAX: u64 = 50_000;

fn timing(given: &Given) -> Result<(Duration, Duration), Refusal> {
    let heartbeat = given.unsigned("heartbeat-interval");
    let election = given.unsigned("election-timeout");
    let wrong = if heartbeat == 0 {
        "--heartbeat-interval must be >0 (set to 0ms)".to_owned()
    } else if election == 0 {
        "--election-timeout must be >0 (set to 0ms)".to_owned()
    } else if heartbeat.saturating_mul(5) > election {
        format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        )
    } else if election > ELECTION_MS_MAX {
        format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        )
    } else {
        return Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)));
    };
    Err(Refusal::invalid(wrong))
}

fn auto_compaction(given: &Given) -> Result<AutoCompaction, Refusal> {
    let text = given.text("auto-compaction-retention");
    let retention =
        flags::parse_retention(text).map_err(|error| Refusal::invalid(error.to_string()))?;
    let by_revision = given.text("auto-compaction-mode") == "revision";
    match (retention, by_revision) {
        (Ok(0), _) => Ok(AutoCompaction::Off),
        (Ok(hours), false) => {
            Ok(AutoCompaction::Periodic(Duration::from_secs(hours.saturating_mul(3600))))
        }
        (Err(Duration::ZERO), false) => Ok(AutoCompaction::Off),
        (Err(time), false) => Ok(AutoCompaction::Periodic(time)),
        (Ok(revisions), true) => {
            Ok(AutoCompaction::Revisions(i64::try_from(revisions).unwrap_or(i64::MAX)))
        }
        (Err(_), true) => Err(Refusal::invalid(format!(
            "error parsing CompactionRetention: {text:?} is a duration, and --auto-compaction-mode=revision counts revisions"
        ))),
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
