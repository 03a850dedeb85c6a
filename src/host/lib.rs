//! This machine's nodes: their processes, data and records, and the committed orders that change them. It asks nobody who leads, and of
//! other hosts only what [`OtherHosts`] has.

pub mod archives;
mod boot;
mod certificates;
mod discovery;
mod host;
mod member_client;
mod observe;
mod probe;
mod recovery;
mod storage;
mod tasks;
mod wanted;

#[cfg(test)]
#[path = "../plan/fixture.rs"]
#[expect(dead_code, reason = "tests of the plan use the rest")]
mod fixture;

pub use certificates::{
    CertificateReport, check_certificates, first_certificate_to_expire, needs_same_certificates,
    read_certificate,
};
pub use discovery::local::{is_local, remote_hosts};
pub use discovery::orphans::{Orphans, find_orphans};
pub use discovery::{FoundMember, find_members};
pub use host::{Host, HostSettings, ImagePieces, OtherHosts, commit_events, is_renewed};
pub use member_client::cluster::{client_of, member_clients};
pub use member_client::{cluster_client, voter_launches};
pub use observe::divergence::{ExamineError, examine_store};
pub use observe::report::{
    ComparisonReport, HostFacts, LastExit, MemberReport, UploadReport, health_words, serde_word,
    tells_full_quota, unknown_member,
};
pub use observe::{
    Look, history, history_for, member_in_data_dir, observe_host, observe_left_behind,
};
pub use probe::Probe;
pub use probe::measures::{SLOW_FSYNC, auth_revision_metric};
pub use probe::programs::is_program_unasked;
pub use recovery::promise::follow_fences;
pub use recovery::rebuild::{
    ImageFacts, LogImage, Salvager, SeedLog, clear_member, image_pieces, rebuild_bytes,
};
pub use recovery::scratch_member::{Restored, StoreFacts, try_backup};
pub use recovery::voters::{
    VoterPreview, attempt_author, pretended_attempt, preview_voters, recovery_question,
};
pub use storage::transfer::{Pieces, read_pieces, write_pieces};
pub use tasks::hooks::{HOOK_PATH, hook_of, run_hook};
pub use tasks::{MOVE_LEADER_MAX, MOVE_LEADER_PAUSE, carry_out_orders, hand_over};
