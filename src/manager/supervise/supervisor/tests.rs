//! Tests of a supervisor whose shim cannot be run, so that a start ends once it has written its order.

use base::SystemClock;
use disk::RealDisk;
use tokio::time::timeout;

use super::*;
use crate::{record::LogFile, stop::StopOnly};

#[tokio::test]
async fn a_start_waits_for_an_inspection_and_precedes_the_next() {
    let (root, start_lock) = (tempfile::tempdir().unwrap(), StartLock::default());
    let context = SupervisorContext {
        manager: root.path().join("missing"),
        state_dir: root.path().to_owned(),
        disk: Arc::new(RealDisk),
        clock: Arc::new(SystemClock),
        policy: Arc::new(StopOnly),
        events: mpsc::channel(1).0,
        start_lock: start_lock.clone(),
    };
    let config = ShimConfig {
        node: "n".to_owned(),
        run: 0,
        launch: spec::Launch { binary: "/etcd".into(), user: None, environment: [].into() },
        data_dir: root.path().join("n"),
        wal_dir: None,
        log: LogFile { path: root.path().join("log"), max_bytes: 1, keep: 0 },
        stop_timeout_ms: 1,
        skips_initial_check: false,
    };
    let is_ordered =
        || matches!(NodeDir::of(root.path(), "n").read_config(&RealDisk), Record::Known(_));
    let inspection = start_lock.for_inspection().await;
    let supervisor = Supervisor::begin("n".to_owned(), RecordedRuns::default(), context);
    assert!(timeout(Duration::from_millis(500), supervisor.start(config)).await.is_err());
    assert!(!is_ordered());
    drop(inspection);
    let next = start_lock.for_inspection().await;
    assert!(is_ordered() && !next.has_started());
}
