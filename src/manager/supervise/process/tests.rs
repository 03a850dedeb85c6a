//! Tests of the `/proc` parsers, of live process queries, and of the detection of replaced files.
#![expect(clippy::disallowed_methods, reason = "tests replace files as an operator does")]

use std::net::TcpListener;

use super::*;

#[test]
fn this_process_is_alive_and_an_earlier_one_of_its_pid_is_not() {
    let pid = i32::try_from(std::process::id()).unwrap();
    let me = ProcessId::of(pid).unwrap();
    assert!(me.is_alive().unwrap());
    assert!(me.uptime().is_some());
    let earlier = ProcessId { start_ticks: me.start_ticks - 1, ..me.clone() };
    assert!(!earlier.is_alive().unwrap());
    let before_boot = ProcessId { boot: "other".to_owned(), ..me };
    assert!(!before_boot.is_alive().unwrap());
}

#[test]
fn the_owner_of_a_port_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let owner = port_owner(port).unwrap();
    assert_eq!(owner.pid, i32::try_from(std::process::id()).unwrap());
    drop(listener);
    assert_eq!(port_owner(port), None);
}

#[test]
fn only_listening_sockets_own_a_port() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let client = std::net::TcpStream::connect(address).unwrap();
    let is_ours =
        |port| port_owner(port).is_some_and(|it| it.pid.cast_unsigned() == std::process::id());
    assert!(is_ours(address.port()) && !is_ours(client.local_addr().unwrap().port()));
}

#[test]
fn locks_are_read_with_and_without_a_waiting_mark() {
    let table = "1: FLOCK  ADVISORY  WRITE 17113 fe:00:5406823 0 EOF\n\
        1: -> FLOCK  ADVISORY  WRITE 9 fe:00:77 0 EOF\n\
        2: OFDLCK ADVISORY  WRITE -1 fe:00:88 0 EOF\n\
        3: FLOCK  ADVISORY  READ 13745 fe:00:99 0 EOF\n";
    assert_eq!(locked_inodes(table), [5_406_823, 77, 88]);
}

#[test]
fn a_locked_data_dir_has_an_owner() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(data_dir_owner(dir.path()), None);
    let member = dir.path().join("member");
    fs::create_dir_all(&member).unwrap();
    let file = fs::File::create(member.join("lock")).unwrap();
    assert_eq!(data_dir_owner(dir.path()), None);
    file.lock().unwrap();
    let owner = data_dir_owner(dir.path()).unwrap();
    assert_eq!(owner.pid, i32::try_from(std::process::id()).unwrap());
    let links = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(dir.path(), links.path().join("n1")).unwrap();
    assert_eq!(data_dir_owner(&links.path().join("n1")), Some(owner), "by whatever path");
}

#[test]
fn the_oom_count_is_found_in_both_kinds_of_cgroups() {
    let files = oom_count_files("4:memory:/a/b\n0::/c\n");
    let files: Vec<String> = files.iter().map(|path| path.display().to_string()).collect();
    assert_eq!(
        files,
        [
            "/sys/fs/cgroup/memory/a/b/memory.oom_control",
            "/sys/fs/cgroup/memory/memory.oom_control",
            "/sys/fs/cgroup/c/memory.events",
            "/proc/vmstat",
        ]
    );
    assert_eq!(oom_count("oom_kill_disable 0\nunder_oom 0\noom_kill 3\n"), Some(3));
    assert_eq!(oom_count("low 0\noom 1\noom_kill 2\noom_group_kill 0\n"), Some(2));
}

#[test]
fn loopback_is_local_and_a_documentation_address_is_not() {
    assert!(is_local_address("127.0.0.1".parse().unwrap()));
    assert!(is_local_address("::1".parse().unwrap()));
    assert!(!is_local_address("192.0.2.77".parse().unwrap()));
}

#[test]
fn a_replaced_file_is_detected_and_a_missing_one_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd");
    fs::write(&path, "one").unwrap();
    let stamp = FileStamp::of(&path).unwrap();
    assert!(!stamp.was_replaced(&path));
    let json = serde_json::to_string(&stamp).unwrap();
    assert_eq!(serde_json::from_str::<FileStamp>(&json).unwrap(), stamp);
    let draft = dir.path().join("etcd.new");
    fs::write(&draft, "one").unwrap();
    fs::rename(&draft, &path).unwrap();
    assert!(stamp.was_replaced(&path), "the same bytes in another file");
    fs::remove_file(&path).unwrap();
    assert!(!stamp.was_replaced(&path));
}

#[test]
fn ca_bundles_are_compared_by_content() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.pem");
    let mut launch = Launch { binary: "/etcd".into(), user: None, environment: [].into() };
    assert_eq!(bundles_digest(&launch), None, "without TLS");
    for name in BUNDLES {
        launch.environment.insert(name.to_owned(), path.display().to_string());
    }
    assert_eq!(bundles_digest(&launch), None, "nothing there is no other bundle");
    fs::write(&path, "one").unwrap();
    let one = bundles_digest(&launch).unwrap();
    fs::remove_file(&path).unwrap();
    fs::write(&path, "one").unwrap();
    assert_eq!(bundles_digest(&launch).as_deref(), Some(&*one), "carried once more");
    fs::write(&path, "two").unwrap();
    assert_ne!(bundles_digest(&launch).unwrap(), one);
}

#[test]
fn a_zombie_has_not_exited_while_other_threads_remain() {
    let mut stat = read_stat(std::process::id().cast_signed()).unwrap();
    for (state, threads, expected) in [('S', 1, false), ('Z', 3, false), ('Z', 1, true)] {
        (stat.state, stat.num_threads) = (state, threads);
        assert_eq!(has_ended(&stat), expected, "{state} {threads}");
    }
}
