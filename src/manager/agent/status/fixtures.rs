//! Status documents for the tests of this crate and of the views.

use host::{
    CertificateReport, ComparisonReport, LastExit, MemberHealth, MemberReport, MemberState,
    RaftRole, problem::Problem,
};

use super::{
    AgentReport, BackupReport, DestroyedReport, HostReport, JournalReport, LastRequest,
    PauseReport, QuorumReport, RestorableReport, STATUS_SCHEMA, StatusReport,
    UnconfirmedRestartReport, legacy, problems, reachability,
};

pub(super) fn member(name: &str) -> MemberReport {
    MemberReport {
        name: name.to_owned(),
        id: Some("8a226de9f9616fcd".to_owned()),
        host: None,
        zone: None,
        client_urls: vec!["http://127.0.0.1:2379".to_owned()],
        peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        state: MemberState::Running,
        health: MemberHealth::Healthy,
        reason: None,
        role: Some(RaftRole::Leader),
        non_voting: false,
        term: Some(2),
        index: Some(9),
        applied: Some(9),
        lag: Some(0),
        revision: Some(1),
        db_bytes: Some(20_480),
        db_in_use_bytes: Some(16_384),
        disk_free_bytes: Some(1 << 40),
        quota_bytes: Some(2 << 30),
        quota_full_s: None,
        uncompacted: None,
        compact_revision: Some(0),
        fsync_ms: Some(2),
        version: Some("3.5.1".to_owned()),
        program: Some("etcd".to_owned()),
        errors: Vec::new(),
        pid: Some(4711),
        uptime_s: Some(61),
        restarts: 1,
        last_exit: None,
        certificate: Some(CertificateReport {
            file: "/pki/peer.pem".to_owned(),
            expires: Some("2026-11-30T00:00:00Z".to_owned()),
            days_left: Some(7),
            warning: Some("/pki/peer.pem expires in 7 days".to_owned()),
        }),
        data_dir: Some("/d/n1".to_owned()),
        log: Some("/d/log/n1.log".to_owned()),
        adopted: false,
    }
}

/// A member that was killed.
pub(super) fn fallen() -> MemberReport {
    MemberReport {
        state: MemberState::BackingOff,
        health: MemberHealth::Unhealthy,
        reason: Some("it ended".to_owned()),
        role: None,
        pid: None,
        uptime_s: None,
        last_exit: Some(LastExit {
            cause: "killed".to_owned(),
            text: "killed by a signal from outside: signal 9 (SIGKILL)".to_owned(),
            remedy: "find out who sent the signal".to_owned(),
            at_ms: 5,
        }),
        ..member("n2")
    }
}

fn backup() -> BackupReport {
    BackupReport {
        uploads: Vec::new(),
        rebuild: None,
        id: Some("20261223T031500Z-e1-r9".to_owned()),
        host: Some("10.0.34.15".to_owned()),
        at_ms: Some(5),
        revision: Some(9),
        bytes: Some(700),
        verified: Some("20261223T021500Z-e1-r7".to_owned()),
        verified_ms: Some(4),
        verification_level: Some(base::VerificationLevel::Full),
        recorded_ms: Some(1_798_000_500_000),
        recorded_by_host: std::collections::BTreeMap::new(),
        restorable: Some(RestorableReport {
            epoch: 1,
            first_revision: 7,
            first_ms: 1_797_992_100_000,
            last_revision: 12,
            last_ms: 1_798_000_400_000,
        }),
        failure: Some("a backup failed: disk full".to_owned()),
    }
}

fn unreachable_host() -> HostReport {
    HostReport {
        host: "10.0.34.15".to_owned(),
        address: "10.0.34.15:2378".to_owned(),
        agent: None,
        version: "0.1.0".to_owned(),
        entry_version: control::ENTRY_VERSION,
        role: RaftRole::Leader,
        answers: false,
        answers_client: false,
        lost: false,
        reason: Some("timed out".to_owned()),
        clock_ahead_ms: Some(-1200),
        certificate: member("n1").certificate,
    }
}

#[must_use]
pub fn report() -> StatusReport {
    StatusReport {
        schema: STATUS_SCHEMA,
        cluster: "local".to_owned(),
        cluster_id: Some("f39784fca07c9c3c".to_owned()),
        uuid: None,
        bootstrap: Some("formed".to_owned()),
        awaits_restore: false,
        comparison: Some(ComparisonReport::default()),
        divergent: Vec::new(),
        control_quorum_lost: false,
        epoch: None,
        removed: false,
        readdressing: false,
        unmanaged: Vec::new(),
        client_certificates: Vec::new(),
        advice: None,
        problems: None,
        next: None,
        spec_revision: 1,
        spec_source: None,
        converged: false,
        goal: None,
        rebuilding: None,
        rebuilt_serves: false,
        maintenance: Vec::new(),
        last: Some(LastRequest {
            goal: spec::GoalKind::Converge,
            outcome: "reached".into(),
            reason: "converged".to_owned(),
            rolled_back: None,
        }),
        unconfirmed_restarts: vec![UnconfirmedRestartReport {
            node: "n2".to_owned(),
            since_ms: 1_000,
            failure: Some("ended".to_owned()),
        }],
        destroyed: Some(DestroyedReport {
            cluster: "c".to_owned(),
            uuid: "00000000-0000-0000-0000-000000000007".to_owned(),
            at_ms: 1000,
            released: false,
        }),
        drain: None,
        paused: Some(PauseReport {
            since_ms: 1_000,
            reason: "moving racks".to_owned(),
            text: "paused since 1970-01-01T00:00:01Z (moving racks)".to_owned(),
        }),
        backup: Some(backup()),
        quorum: QuorumReport { voters: 2, healthy: 1, tolerance: -1 },
        agent: AgentReport {
            pid: 1,
            version: "0.1.0".to_owned(),
            state_dir: "/s".to_owned(),
            host: String::new(),
        },
        hosts: vec![unreachable_host()],
        builds: Some("agents run different builds: 0.1.0 on 10.0.34.15; 0.2.0 on h".to_owned()),
        members: vec![member("n1"), fallen()],
        weak_points: Vec::new(),
        notes: vec!["n2: starts again".to_owned()],
        warnings: vec!["n2 was restarted 3 times".to_owned()],
        journal: vec![JournalReport { at_ms: 1, node: String::new(), text: "x".to_owned() }],
    }
}

/// Three healthy members on three hosts.
#[must_use]
pub fn healthy() -> StatusReport {
    let base = report();
    let host = |number: u8| format!("10.0.34.{}", 14 + number);
    let members = [1, 2, 3].map(|number| MemberReport {
        host: Some(host(number)),
        role: Some(if number == 1 { "leader" } else { "follower" }.into()),
        certificate: None,
        ..member(&format!("n{number}"))
    });
    let hosts = [1, 2, 3].map(|number| HostReport {
        host: host(number),
        answers: true,
        certificate: None,
        ..base.hosts[0].clone()
    });
    StatusReport {
        converged: true,
        unconfirmed_restarts: Vec::new(),
        paused: None,
        backup: None,
        builds: None,
        quorum: QuorumReport { voters: 3, healthy: 3, tolerance: 1 },
        members: members.into(),
        hosts: hosts.into(),
        notes: Vec::new(),
        warnings: Vec::new(),
        ..base
    }
}

/// The document of [`healthy`] after the hosts of n2 and n3 have failed.
#[must_use]
pub fn two_hosts_down() -> StatusReport {
    let mut report = healthy();
    report.agent.host.clone_from(&report.hosts[0].host);
    report.control_quorum_lost = true;
    report.notes.push(legacy::NO_QUORUM.to_owned());
    for (member, host) in report.members.iter_mut().zip(&mut report.hosts).skip(1) {
        let reason = format!("the agent on {} is unreachable: timed out", host.host);
        report.notes.push(format!("{}: cannot tell whether it runs: {reason}", member.name));
        let unknown = host::unknown_member(&member.name);
        let (id, host_name) = (member.id.clone(), member.host.clone());
        *member = MemberReport { id, host: host_name, reason: Some(reason), ..unknown };
        host.answers = false;
    }
    report.converged = false;
    report.quorum = QuorumReport { voters: 3, healthy: 1, tolerance: -1 };
    report.set_next(reachability::without_control_group(&report));
    report
}

#[must_use]
pub fn with_findings(findings: Vec<Problem>) -> StatusReport {
    let mut report = healthy();
    set_findings(&mut report, findings);
    report
}

/// Adds the findings to a document as the agent does.
pub fn set_findings(report: &mut StatusReport, findings: Vec<Problem>) {
    legacy::write_findings(report, &findings);
    report.problems = Some(problems::complete(report, findings));
}
