//! Tests each row of the exit table, and the precedence between rows.

use super::*;

fn exited(code: i32, tail: &[&str]) -> ExitFacts {
    let tail = tail.iter().map(|&line| line.to_owned()).collect();
    ExitFacts { code: Some(code), tail, ..ExitFacts::default() }
}

fn killed(signal: i32) -> ExitFacts {
    ExitFacts { signal: Some(signal), ..ExitFacts::default() }
}

fn examples() -> Vec<(ExitFacts, Cause, ExitAction)> {
    let removed = [
        r#"{"level":"warn","msg":"server error","error":"the member has been permanently removed from the cluster"}"#,
        r#"{"level":"warn","msg":"data-dir used by this member must be removed"}"#,
    ];
    let listen =
        r#"{"level":"fatal","error":"listen tcp 127.0.0.1:2380: bind: address already in use"}"#;
    vec![
        (exited(0, &removed), Cause::Removed, ExitAction::StayDown),
        (ExitFacts { stop_requested: true, ..killed(15) }, Cause::Stopped, ExitAction::StayDown),
        (ExitFacts { stop_requested: true, ..killed(9) }, Cause::Stopped, ExitAction::StayDown),
        (
            ExitFacts { spawn_error: Some("/no/etcd: not found".into()), ..ExitFacts::default() },
            Cause::CannotStart,
            ExitAction::Strike,
        ),
        (exited(1, &["write wal: no space left on device"]), Cause::DiskFull, ExitAction::Retry),
        (ExitFacts { free_bytes: Some(100), ..exited(1, &[]) }, Cause::DiskFull, ExitAction::Retry),
        (exited(1, &[listen]), Cause::PortInUse, ExitAction::Retry),
        (exited(1, &["wal: file already locked"]), Cause::DataDirInUse, ExitAction::Retry),
        (exited(2, &["panic: walpb: crc mismatch"]), Cause::DataDirDamaged, ExitAction::StayDown),
        (
            exited(2, &["panic: tocommit(9) is out of range [lastIndex(4)]", "goroutine 1"]),
            Cause::DataDirDamaged,
            ExitAction::StayDown,
        ),
        (
            exited(1, &["x/member/wal/0-0.wal is corrupt at offset 4096: a checksum"]),
            Cause::DataDirDamaged,
            ExitAction::StayDown,
        ),
        (
            exited(1, &["the store is damaged; no other member gives its key space now: x"]),
            Cause::KeySpaceLost,
            ExitAction::Strike,
        ),
        (
            exited(1, &["8e9e05c52164694d found data inconsistency with peers"]),
            Cause::DataDiffers,
            ExitAction::Strike,
        ),
        (exited(8, &["E-NODE-02"]), Cause::Fenced, ExitAction::StayDown),
        (exited(9, &["E-NODE-03: crc mismatch"]), Cause::RecordUnusable, ExitAction::StayDown),
        (exited(10, &["E-NODE-04"]), Cause::DataLost, ExitAction::StayDown),
        (
            exited(1, &["the record cannot be written: i/o"]),
            Cause::RecordUnwritable,
            ExitAction::StayDown,
        ),
        (
            exited(1, &["the record cannot be written: No space left on device"]),
            Cause::DiskFull,
            ExitAction::Retry,
        ),
        (exited(1, &["open wal: permission denied"]), Cause::DataDirRefused, ExitAction::Strike),
        (
            exited(2, &["flag provided but not defined: -nonsense"]),
            Cause::BadConfiguration,
            ExitAction::StayDown,
        ),
        (ExitFacts { oom_counter_rose: true, ..killed(9) }, Cause::OutOfMemory, ExitAction::Retry),
        (exited(101, &["thread 'main' panicked at x.rs"]), Cause::Panicked, ExitAction::Strike),
        (killed(6), Cause::Panicked, ExitAction::Strike),
        (killed(9), Cause::Killed, ExitAction::Strike),
        (exited(143, &[]), Cause::Killed, ExitAction::Strike),
        (exited(0, &["closing"]), Cause::LeftQuietly, ExitAction::Strike),
        (exited(1, &["something else"]), Cause::Failed, ExitAction::Strike),
        (ExitFacts::default(), Cause::Unknown, ExitAction::Strike),
    ]
}

#[test]
fn every_row_of_the_exit_table_is_reached_by_its_example() {
    for (facts, cause, action) in examples() {
        let row = classify(&facts);
        assert_eq!((row.cause, row.action), (cause, action), "{facts:?}");
    }
    for row in &EXIT_TABLE {
        let covered = examples().iter().any(|(_, cause, _)| *cause == row.cause);
        assert!(covered, "no example for {:?}", row.cause);
        assert!(!row.remedy.is_empty());
    }
}

#[test]
fn a_refused_configuration_is_tried_again_only_if_a_file_cannot_be_read() {
    let cause = |reason| classify(&exited(1, &[reason, "See 'etcd-node --help'."])).cause;
    assert_eq!(cause("etcd-node: unexpected TLS cipher suite \"x\""), Cause::BadConfiguration);
    assert_eq!(
        cause("etcd-node: /keys/jwt.pub: No such file or directory (os error 2)"),
        Cause::Failed
    );
}

#[test]
fn a_cause_has_one_row() {
    for (at, row) in EXIT_TABLE.iter().enumerate() {
        assert!(
            EXIT_TABLE[..at].iter().all(|earlier| earlier.cause != row.cause),
            "{:?}",
            row.cause
        );
    }
}

#[test]
fn a_removed_node_is_held_even_if_we_were_stopping_it() {
    let tail = vec!["the member has been permanently removed from the cluster".to_owned()];
    let facts = ExitFacts { code: Some(0), stop_requested: true, tail, ..ExitFacts::default() };
    assert_eq!(classify(&facts).cause, Cause::Removed);
}

/// etcd 3.4 to 3.6 panic if they get a status request after their own removal.
#[test]
fn a_removed_node_that_panics_while_exiting_is_removed() {
    let panic = "panic: failed to find local ID in cluster members";
    let trace = ["", "goroutine 308 [running]:"];
    let removed = "the member has been permanently removed from the cluster";
    let facts = exited(2, &[&[removed, panic][..], &trace].concat());
    assert_eq!(classify(&facts).cause, Cause::Removed);
    assert_eq!(facts.last_message().unwrap(), panic);
    assert_eq!(classify(&exited(2, &[panic])).cause, Cause::Panicked);
    // The request may arrive before the "permanently removed" message is logged.
    let took_out = |member: &str| {
        format!(
            r#"{{"msg":"removed member","local-member-id":"f9","removed-remote-peer-id":"{member}"}}"#
        )
    };
    assert_eq!(classify(&exited(2, &[&took_out("f9"), panic])).cause, Cause::Removed);
    assert_eq!(classify(&exited(2, &[&took_out("e1"), panic])).cause, Cause::Panicked);
}

#[test]
fn a_removed_node_that_exits_with_a_listener_failure_is_removed() {
    let removed = "the member has been permanently removed from the cluster";
    let fatal = r#"{"level":"fatal","msg":"listener failed","error":"server is stopping"}"#;
    assert_eq!(classify(&exited(1, &[removed, fatal])).cause, Cause::Removed);
    assert_ne!(classify(&exited(1, &[fatal])).cause, Cause::Removed);
}

#[test]
fn a_removal_is_recognised_behind_later_shutdown_messages() {
    let mut tail = vec!["the member has been permanently removed from the cluster".to_owned()];
    tail.extend((0..25).map(|n| format!("closing {n}")));
    let left = ExitFacts { code: Some(0), tail: tail.clone(), ..ExitFacts::default() };
    assert_eq!(classify(&left).cause, Cause::Removed);
    let killed = ExitFacts { signal: Some(9), tail, ..ExitFacts::default() };
    assert_eq!(classify(&killed).cause, Cause::Killed);
}

#[test]
fn old_log_lines_do_not_explain_an_exit() {
    let mut tail = vec!["bind: address already in use".to_owned()];
    tail.extend((0..20).map(|n| format!("line {n}")));
    let facts = ExitFacts { signal: Some(9), tail, ..ExitFacts::default() };
    assert_eq!(classify(&facts).cause, Cause::Killed);
}

#[test]
fn the_conflicting_port_is_parsed_from_both_log_formats() {
    let go = exited(1, &["listen tcp 127.0.0.1:2380: bind: address already in use"]);
    assert_eq!(go.port_refused(), Some(2380));
    let ours =
        exited(1, &["listen on http://127.0.0.1:22379: Address already in use (os error 98)"]);
    assert_eq!(ours.port_refused(), Some(22379));
    assert_eq!(exited(1, &["address already in use"]).port_refused(), None);
}

#[test]
fn signals_are_named() {
    assert_eq!(exit_text(&killed(9)), "signal 9 (SIGKILL)");
    assert_eq!(exit_text(&exited(3, &[])), "exit code 3");
}

#[test]
fn the_last_message_is_the_msg_and_error_fields() {
    let line =
        r#"{"level":"fatal","msg":"discovery failed","error":"no such host","stacktrace":"x"}"#;
    assert_eq!(exited(1, &["a", line]).last_message().unwrap(), "discovery failed: no such host");
    assert_eq!(exited(1, &["plain words"]).last_message().unwrap(), "plain words");
    assert_eq!(exited(1, &[&"x".repeat(999)]).last_message().unwrap().len(), 200);
    let refusal = ["etcd-node: no such flag", "See 'etcd-node --help'."];
    assert_eq!(exited(2, &refusal).last_message().unwrap(), refusal[0]);
    assert_eq!(exited(2, &refusal).refusal().unwrap(), refusal[0]);
    let of_go = ["flag provided but not defined: -x", "Usage:"];
    assert_eq!(exited(2, &of_go).refusal().unwrap(), of_go[0]);
    assert_eq!(exited(1, &[]).last_message(), None);
}

#[test]
fn a_panic_on_a_damaged_page_is_not_a_bug_in_etcd() {
    let line = "panic: assertion failed: Page expected to be: 13, but self identifies as 9";
    let row = classify(&exited(2, &[line, "goroutine 1 [running]:"]));
    assert_eq!((row.cause, row.action), (Cause::DataDirDamaged, ExitAction::StayDown));
}
