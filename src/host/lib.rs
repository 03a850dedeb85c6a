//! This machine's nodes: their processes, data and records, and the committed orders that change them. It asks nobody who leads, and of
//! other hosts only what [`OtherHosts`] has.

pub mod archives;
mod at_boot;
mod attest;
mod boot_check;
mod boot_script;
mod boot_unit;
mod certificates;
mod data_dir;
mod divergence;
mod evidence;
mod failed_start;
mod found;
mod growth;
mod hooks;
mod host;
mod key_space;
mod local;
mod measures;
mod member_client;
mod node_records;
mod observe;
mod orders;
mod orders_in_hand;
mod orphans;
mod pieces;
mod probe;
mod programs;
mod promise;
mod reach;
mod rebuild;
mod relocate;
mod replaced;
mod scratch_member;
mod status;
mod voters;
mod wanted;

#[cfg(test)]
#[path = "../plan/fixture.rs"]
#[expect(dead_code, reason = "tests of the plan use the rest")]
mod fixture;

pub use certificates::{
    CertificateReport, check_certificates, first_certificate_to_expire, needs_same_certificates,
    read_certificate,
};
pub use divergence::{ExamineError, examine_store};
pub use found::{FoundMember, find_members};
pub use hooks::{HOOK_PATH, hook_of, run_hook};
pub use host::{Host, HostSettings, ImagePieces, OtherHosts, commit_events, is_renewed};
pub use local::{is_local, remote_hosts};
pub use measures::{SLOW_FSYNC, auth_revision_metric};
pub use member_client::{cluster_client, voter_launches};
pub use observe::{
    Look, history, history_for, member_in_data_dir, observe_host, observe_left_behind,
};
pub use orders::{MOVE_LEADER_MAX, MOVE_LEADER_PAUSE, carry_out_orders, hand_over};
pub use orphans::{Orphans, find_orphans};
pub use pieces::{Pieces, read_pieces, write_pieces};
pub use probe::Probe;
pub use programs::is_program_unasked;
pub use promise::follow_fences;
pub use reach::{client_of, member_clients};
pub use rebuild::{
    ImageFacts, LogImage, Salvager, SeedLog, clear_member, image_pieces, rebuild_bytes,
};
pub use scratch_member::{Restored, StoreFacts, try_backup};
pub use status::{
    ComparisonReport, HostFacts, LastExit, MemberReport, UploadReport, health_words, serde_word,
    tells_full_quota, unknown_member,
};
pub use voters::{
    VoterPreview, attempt_author, pretended_attempt, preview_voters, recovery_question,
};
