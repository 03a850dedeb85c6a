//! The size and the sharing of responses with previous values.

use super::*;

/// A store with 60 values of 100 kB, and a watcher of them on each stream.
fn watched() -> Bench {
    let mut bench = Bench::new(1 << 20);
    (0..60).for_each(|number| bench.put(&format!("k{number:02}"), &"v".repeat(100_000)));
    bench.settle();
    (0..STREAMS).for_each(|stream| bench.watch(stream, "k", "l", 0, 1));
    bench
}

fn delete(bench: &mut Bench, key: &str, end: &str) {
    let delete_range = Some(delete_request(key, end));
    bench.apply(&InternalRaftRequest { delete_range, ..Default::default() });
    bench.machine.finish_batch().unwrap();
}

fn received(bench: &Bench, stream: usize) -> Vec<Arc<content::Content>> {
    let (stream, mut all) = (&bench.streams[stream], Vec::new());
    loop {
        while bench.hub.run_round().unwrap() {}
        let next = stream.outbox.pop(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Some((reply, freed))) = next else { return all };
        if freed {
            bench.hub.resume(stream);
        }
        if let Reply::Events(events) = reply {
            all.push(events.content);
        }
    }
}

#[test]
fn responses_end_between_revisions_by_their_final_size() {
    let mut bench = watched();
    (0..15).for_each(|number| delete(&mut bench, &format!("k{number:02}"), ""));
    delete(&mut bench, "k15", "k55");
    (55..60).for_each(|number| delete(&mut bench, &format!("k{number:02}"), ""));
    let all = received(&bench, 0);
    let shapes: Vec<_> = all.iter().map(|it| (it.count, it.deferred.is_some())).collect();
    assert_eq!(shapes, [(11, false), (4, false), (40, true), (5, false)]);
    for event in all.iter().filter(|it| it.deferred.is_none()).flat_map(|it| decode(it)) {
        let previous = event.prev_kv.unwrap();
        assert_eq!((previous.key, previous.value.len()), (event.kv.unwrap().key, 100_000));
    }
}

#[test]
fn watchers_share_events_even_beyond_the_size_of_their_queue() {
    let mut bench = watched();
    (0..20).for_each(|_| bench.watch(0, "k", "l", 0, 1));
    bench.watch(1, "k", "l", 0, 0);
    delete(&mut bench, "k", "k20");
    let mut all = [received(&bench, 0), received(&bench, 1)].concat();
    assert!(decode(&all.pop().unwrap()).iter().all(|event| event.prev_kv.is_none()));
    assert!(all.len() == 22 && all.iter().all(|it| Arc::ptr_eq(it, &all[0])));
}

#[test]
fn a_watcher_that_is_created_while_a_page_is_read_gets_its_previous_values() {
    let mut bench = watched();
    delete(&mut bench, "k00", "");
    let kv = &bench.machine.kv;
    let page = Page::read(kv, kv.events(kv.revision(), kv.revision()).unwrap(), &[false]);
    bench.hub.groups.lock().dispatch(&page);
    assert!(decode(&received(&bench, 0)[0])[0].prev_kv.is_some());
}
