//! Tests of the shared v2 store: watchers, snapshots from a leader, and size bounds.

use prost::Message;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use wire::v2pb;

use super::*;
use crate::v2::{Ttl, event::HISTORY_BYTES_MAX, size};

const STREAM: WatchOptions = WatchOptions { recursive: true, stream: true, since: 0 };

fn request(method: &str, path: &str, value: &str) -> v2pb::Request {
    let (method, path, val) = (method.to_owned(), path.to_owned(), value.to_owned());
    v2pb::Request { method, path, val, recursive: true, ..Default::default() }
}

fn apply(store: &V2Store, request: &v2pb::Request) -> Result<Option<Event>, V2Error> {
    store.apply(&Request::decode(&request.encode_to_vec().into()).expect("a request"))
}

fn put(store: &V2Store, path: &str, value: &str) {
    apply(store, &request("PUT", path, value)).unwrap();
}

/// Returns a watch, and the indexes of the events that it receives.
fn watch(store: &Arc<V2Store>, path: &str, options: WatchOptions) -> (Watch, Arc<Mutex<Vec<u64>>>) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&seen);
    let sink = move |event: &Arc<Event>| {
        received.lock().push(event.node.modified_index);
        true
    };
    (store.watch(path, options, Box::new(sink)).unwrap(), seen)
}

fn copy(store: &V2Store) -> Store {
    Store::recover(&store.read().save().unwrap()).unwrap()
}

#[test]
fn a_stream_continues_after_the_history_and_gets_each_event_once() {
    let store = Arc::<V2Store>::default();
    for path in ["/1/d/a", "/1/d/b", "/1/dd", "/1/d/a"] {
        put(&store, path, "v");
    }
    let (_watch, seen) = watch(&store, "/1/d", WatchOptions { since: 2, ..STREAM });
    apply(&store, &request("DELETE", "/1/d", "")).unwrap();
    assert_eq!(*seen.lock(), [2, 4, 5]);
}

#[test]
fn watchers_get_the_events_in_a_snapshot_or_end() {
    let (leader, follower) = (V2Store::default(), Arc::<V2Store>::default());
    put(&leader, "/1/d/k", "1");
    follower.replace(copy(&leader));
    let (_watch, seen) = watch(&follower, "/1/d/k", STREAM);
    put(&leader, "/1/other", "1");
    put(&leader, "/1/d/k", "2");
    apply(&leader, &request("DELETE", "/1/d", "")).unwrap();
    follower.replace(copy(&leader));
    assert_eq!((seen.lock().clone(), follower.stats().watchers), (vec![3, 4], 1));
    (0..1001).for_each(|_| put(&leader, "/1/d/k", "3"));
    follower.replace(copy(&leader));
    assert_eq!((seen.lock().len(), follower.stats().watchers), (2, 0));
}

#[test]
fn large_values_shorten_the_history() {
    let store = Arc::<V2Store>::default();
    let value = "<".repeat(200_000);
    (0..20).for_each(|_| put(&store, "/1/k", &value));
    let saved = store.read().save().unwrap().len();
    assert!(saved <= HISTORY_BYTES_MAX + store.read().bytes + 10_000, "{saved}");
    let cleared = store.watch("/1/k", WatchOptions { since: 7, ..STREAM }, Box::new(|_| true));
    assert_eq!(cleared.unwrap_err().code, 401);
    let (_watch, seen) = watch(&store, "/1/k", WatchOptions { since: 8, ..STREAM });
    assert_eq!(*seen.lock(), Vec::from_iter(8..=20));
}

#[test]
fn the_tracked_size_follows_every_change_and_bounds_the_snapshot() {
    let (store, mut random) = (V2Store::default(), StdRng::seed_from_u64(60));
    for _ in 0..2000 {
        let mut pick = |choices: &[&'static str]| choices[random.random_range(0..choices.len())];
        let path = format!("/1/{}/{}", pick(&["a", "<b>"]), pick(&["", "c", "c/\u{2028}"]));
        let value = pick(&["", "x", "\"\u{1}&\u{2029}"]).repeat(300);
        let request = v2pb::Request {
            dir: pick(&["dir", "", ""]) == "dir",
            prev_exist: pick(&["true", "false", ""]).parse().ok(),
            ..request(pick(&["PUT", "PUT", "POST", "DELETE"]), &path, &value)
        };
        drop(apply(&store, &request));
        let store = store.read();
        assert_eq!(store.bytes, size::of_tree("/", &store.root), "{request:?}");
    }
    let store = store.read();
    let saved: serde_json::Value = serde_json::from_slice(&store.save().unwrap()).unwrap();
    assert!(crate::gojson::to_string(&saved["Root"]).len() <= store.bytes);
}

#[test]
fn a_directory_s_ttl_can_change_only_below_cluster_version_3_5() {
    for (version, expiry) in [("3.3.0", Some(i64::MAX)), ("3.4.0", Some(i64::MAX)), ("3.5.0", None)]
    {
        let store = V2Store::default();
        store.write().set("/0/version", Some(version), Ttl::default()).unwrap();
        put(&store, "/1/d/k", "v");
        let (prev_exist, expiration) = (Some(true), i64::MAX);
        let update = v2pb::Request { prev_exist, expiration, ..request("PUT", "/1/d", "") };
        assert_eq!(apply(&store, &update).is_ok(), expiry.is_some(), "{version}");
        assert_eq!(store.next_expiry(), expiry, "{version}");
        assert_eq!(store.read().value("/1/d/k"), Some("v"));
    }
}
