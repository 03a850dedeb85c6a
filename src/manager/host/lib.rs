//! Everything that an agent does to the nodes of its own machine: their processes, data directories and records.
//!
//! [`Host`] holds one supervisor task and one probe task per node, each read through a watch channel, and bumps `Host::changes`
//! whenever a planning input changes. [`observe_host`] turns that state into the facts from which plans are made. The agent spawns four
//! more tasks: [`run_tasks`] watches the control state, runs the tasks that are committed for this host and commits their
//! outcomes; [`run_preparations`] builds the data of a restore in advance;
//! [`follow_fences`] keeps each node's recovery fence in step with the control state; and [`commit_events`] drains the
//! supervisors' event channel into the control log.
//!
//! This crate does not plan and does not care which agent is the leader. It reaches other hosts only through [`OtherHosts`].

pub mod archives;
mod boot;
mod certificates;
mod committed_spec;
mod compat;
mod credentials;
mod discovery;
mod error;
mod host;
pub mod inspection;
pub mod machine;
mod member_client;
mod membership;
mod observe;
mod probe;
pub mod problem;
mod recovery;
mod spawn;
mod start_error;
mod storage;
mod tasks;

pub use boot::marks::{is_foreign_service_file, is_own_options_file, is_own_service_file};
pub use boot::{
    BootError, commands as unit_commands, ejected, installed as installed_unit, other_etcd,
    overwritten_units, reclaim_units, service::agent_pid_file,
};
pub use certificates::{
    CertificateError, CertificateReport, check_certificates, first_certificate_to_expire,
    needs_same_certificates, read_certificate, share_new_keys,
};
pub use committed_spec::{password_warning, read_password};
pub use compat::{
    NOT_STAGED, STEP_FAILED, StopOutcome, failed_step, is_program_missing, is_program_unasked,
};
pub use credentials::{certificate_user, credentials};
pub use discovery::local::{is_local, remote_hosts};
pub use discovery::orphans::{Orphans, find_orphans};
pub use discovery::{FoundMember, MemberListError, Neighbour, Scope, check_login, find_members};
pub use error::{BoxError, FailureKind, InvalidSpec, NotAllowed, PathError};
pub use host::preparation::{PreparationReport, PreparationRequest};
pub use host::{Host, HostSettings, ImageChunks, OtherHosts, commit_events, is_renewed};
pub use member_client::cluster::{client_of, local_client, member_clients, membership_client};
pub use member_client::{ConnectError, cluster_client, page_tls, voter_launches};
pub use membership::MembershipClient;
pub use observe::divergence::{ExamineError, examine_store};
pub use observe::history::{history, history_for};
pub use observe::mounts::{changed_mount, mount_problems};
pub use observe::report::{
    BinaryDigest, BinaryReport, ComparisonReport, HostFacts, KitReport, LastExit, MemberReport,
    UploadReport, describe_health, reports_full_quota, serde_name, unknown_member,
};
pub use observe::scope::ObservationTarget;
pub use observe::states::{MemberHealth, MemberState, RaftRole};
pub use observe::vitals::{Link, LinkState, Vitals};
pub use observe::{observe_host, observe_left_behind};
pub use probe::Probe;
pub use probe::alarms::status_has_alarms;
pub use probe::measures::{
    Counters, SLOW_FSYNC, auth_revision_metric, cluster_release, read_counters, read_metrics,
};
pub use recovery::error::RecoveryError;
pub use spawn::{blocking, spawn, spawn_owned};
pub use start_error::StartError;
pub use storage::resume::{compress_chunk, decompress_chunk, resuming};
pub use storage::scratch::clear_member;
pub use storage::stock_member::UpkeepError;
pub use tasks::convert::CONVERSION_MAX;
pub use tasks::error::TaskError;
pub use tasks::leader::{
    LeaderTransferError, MOVE_LEADER_MAX, MOVE_LEADER_PAUSE, hand_over, transfer_leadership,
};

pub use recovery::promise::follow_fences;
pub use recovery::rebuild::{
    ImageFacts, LogImage, PREPARATION_LEASE, Salvager, SeedLog, blueprint, cancel_preparation,
    image_chunks, prepare, recovery_token, run_preparations,
};
pub use recovery::scratch_member::Restored;
pub use recovery::scratch_member::backups::{
    ExpectedState, OwnServerError, SNAPSHOT_LOG, try_backup, try_own_server, try_snapshot,
};
pub use recovery::voters::{
    VoterPreview, attempt_author, pretended_attempt, preview_voters, recovery_request,
};
pub use recovery::watched_tool::RECOVERY_RESERVE;
pub use storage::transfer::{Chunks, STALL_MAX, TransferError, read_chunks, write_chunks};
pub use storage::v2_keys::{cluster_in, node_v2_keys, running_v2_keys, v2_keys_in};
pub use tasks::hooks::{HOOK_PATH, hook_of, run_hook};
pub use tasks::run_tasks;
