//! Repeats the differential tests at versions 3.6 and 3.7, each in a child process with
//! `REFERENCE_VERSION` set. The suite runs a sample, and the soak profile runs them all.

mod changes;
mod limits;

use std::process::Command;

use anyhow::{Result, ensure};

use crate::harness::{
    note,
    oracle::{self, Kind},
    reference,
};

/// The tests that the suite repeats.
const SAMPLE: &[&str] = &[
    "node::gateway::responses_match_stock_etcd",
    "node::gateway::users::permission_checks_match_stock_etcd",
    "node::kv::rare_transactions_match_stock_etcd",
    "node::maintenance::calls::learner_responses_match_stock_etcd",
];

const REST: &[&str] = &[
    "node::auth::commands::auth_command_output_matches_stock_etcd",
    "node::auth::every_answer_matches_stock_etcd",
    "node::auth::members::jwt_tokens_work_in_a_mixed_cluster",
    "node::auth::members::users_and_tokens_work_in_a_mixed_cluster",
    "node::clients::nodes_etcd3_sees_no_difference",
    "node::clients::pythons_aetcd_with_many_calls_at_once_sees_no_difference",
    "node::clients::pythons_etcd3_sees_no_difference",
    "node::clients::pythons_etcd3gw_sees_no_difference_in_json",
    "node::clients::the_rust_client_sees_no_difference",
    "node::gateway::access::cors_and_host_whitelist_match_stock_etcd",
    "node::gateway::access::without_the_gateway_its_paths_are_unknown",
    "node::gateway::errors_for_malformed_bodies_match_stock_etcd",
    "node::gateway::paths_methods_and_headers_match_stock_etcd",
    "node::gateway::streams::stream_deadline_error_matches_stock_etcd",
    "node::gateway::streams::watches_match_stock_etcd_and_close_with_their_connection",
    "node::health::the_server_as_a_whole_serves_and_no_other_service_is_known",
    "node::hostile::messages::invalid_protobuf_gets_the_same_code_as_in_stock_etcd",
    "node::kv::every_kv_answer_matches_stock_etcd",
    "node::kv::texts::rare_refusals_have_the_same_code_and_text",
    "node::lease::calls::etcdctl_output_matches_stock_etcd",
    "node::lease::calls::lease_responses_match_stock_etcd",
    "node::lock::elections_match_stock_etcd",
    "node::lock::locks_match_stock_etcd",
    "node::maintenance::backup::snapshot_stream_counts_down_and_ends_with_the_hash",
    "node::maintenance::calls::alarms_match_stock_etcd",
    "node::maintenance::hash::hash_matches_stock_etcd_and_follows_every_change",
    "node::maintenance::metrics::metric_names_types_labels_and_help_match_stock_etcd",
    "node::membership::answers::peer_port_promotion_errors_match_stock_etcd",
    "node::membership::answers::quorum_checks_match_stock_etcd",
    "node::membership::answers::single_member_responses_match_stock_etcd",
    "node::membership::etcdctl::member_command_output_matches_stock_etcd",
    "tls::users::certificate_users_match_stock_etcd",
    "node::watch::calls::a_large_revision_comes_in_the_same_fragments",
    "node::watch::calls::a_negative_start_revision_is_refused_as_by_stock_etcd",
    "node::watch::calls::odd_requests_are_answered_as_by_both_versions",
    "node::watch::calls::watch_responses_match_stock_etcd",
    "node::watch::ctl::watch_output_matches_stock_etcd",
    "node::watch::only_streams_that_require_a_leader_close_without_one",
];

#[test]
fn a_sample_passes_at_3_6() -> Result<()> {
    repeat("3.6", Kind::Real36, SAMPLE)
}

#[test]
fn a_sample_passes_at_3_7() -> Result<()> {
    repeat("3.7", Kind::Real37, SAMPLE)
}

#[test]
fn soak_all_pass_at_3_6() -> Result<()> {
    repeat("3.6", Kind::Real36, &[SAMPLE, REST].concat())
}

#[test]
fn soak_all_pass_at_3_7() -> Result<()> {
    repeat("3.7", Kind::Real37, &[SAMPLE, REST].concat())
}

#[expect(clippy::disallowed_methods, reason = "the test program runs itself")]
fn repeat(version: &str, stock: Kind, tests: &[&str]) -> Result<()> {
    oracle::server(stock)?;
    let mut failed = Vec::new();
    for test in tests {
        let output = Command::new(std::env::current_exe()?)
            .args(["--exact", test])
            .env(reference::VARIABLE, version)
            // The skip of one test would hide the failures of the others.
            .env_remove("SKIP_REASON_FILE")
            .output()?;
        let printed = String::from_utf8_lossy(&output.stdout);
        // A name that matches no test also exits with 0.
        if output.status.success() && printed.contains(" 1 passed;") {
            note(&format!("passed: {test}"));
        } else {
            note(&format!("failed: {test}\n{printed}{}", String::from_utf8_lossy(&output.stderr)));
            failed.push(test);
        }
    }
    ensure!(failed.is_empty(), "failed with {}={version}: {failed:#?}", reference::VARIABLE);
    Ok(())
}
