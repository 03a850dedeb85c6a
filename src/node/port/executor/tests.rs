//! Tests that the executor loses no wake and starves no task. A plain future stands in for the
//! connection.

use std::{future::pending, sync::atomic::AtomicUsize};

use hyper::rt::Executor as _;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::*;

const SOON: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wake_from_another_thread_is_lost() {
    // With many calls, the next wake would hide a lost one.
    ask_another_thread(1, 10_000).await;
    ask_another_thread(200, 50).await;
}

async fn ask_another_thread(count: usize, exchanges: usize) {
    let (asks, request) = std::sync::mpsc::channel::<oneshot::Sender<()>>();
    let answerer = std::thread::spawn(move || request.iter().for_each(|ask| ask.send(()).unwrap()));
    let calls = Calls::default();
    let executor = calls.executor();
    let connection = async move {
        let (done, mut all_done) = mpsc::channel(count);
        for _ in 0..count {
            let (asks, done) = (asks.clone(), done.clone());
            executor.execute(async move {
                for _ in 0..exchanges {
                    let (ask, answer) = oneshot::channel();
                    asks.send(ask).unwrap();
                    answer.await.unwrap();
                }
                done.send(()).await.unwrap();
            });
        }
        for _ in 0..count {
            all_done.recv().await.unwrap();
        }
    };
    timeout(SOON, tokio::spawn(calls.run(connection))).await.expect("all calls end").unwrap();
    answerer.join().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_always_ready_leaves_turns_to_its_connection_and_to_other_tasks() {
    let polls = Arc::new(AtomicUsize::new(0));
    let (sender, receiver) = oneshot::channel();
    let calls = Calls::default();
    let (executor, counted) = (calls.executor(), Arc::clone(&polls));
    let connection = async move {
        let seen = Arc::clone(&counted);
        tokio::spawn(async move { sender.send(seen.load(Ordering::Relaxed)).unwrap() });
        executor.execute(poll_fn(move |context| {
            assert!(counted.fetch_add(1, Ordering::Relaxed) < 10 * CALLS_PER_TURN);
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        receiver.await.unwrap()
    };
    let before_the_other_task = tokio::spawn(calls.run(connection)).await.unwrap();
    assert_eq!(before_the_other_task, CALLS_PER_TURN);
}

#[tokio::test]
async fn slow_calls_take_one_turn_each() {
    let done = Arc::new(AtomicUsize::new(0));
    let (sender, receiver) = oneshot::channel();
    let calls = Calls::default();
    let executor = calls.executor();
    let connection = async move {
        let seen = Arc::clone(&done);
        tokio::spawn(async move { sender.send(seen.load(Ordering::Relaxed)).unwrap() });
        for done in std::iter::repeat_n(done, 10) {
            executor.execute(async move {
                let end = Instant::now() + TURN_MAX;
                while Instant::now() < end {}
                done.fetch_add(1, Ordering::Relaxed);
            });
        }
        receiver.await.unwrap()
    };
    let before_the_other_task = tokio::spawn(calls.run(connection)).await.unwrap();
    assert_eq!(before_the_other_task, 1);
}

#[tokio::test]
async fn calls_are_dropped_with_their_connection_whether_started_or_not() {
    for have_started in [false, true] {
        let held = Arc::new(());
        let calls = Calls::default();
        let executor = calls.executor();
        let connection = async {
            let (held, own) = (Arc::clone(&held), executor.clone());
            executor.execute(async move {
                let _kept = (held, own);
                pending::<()>().await;
            });
            if have_started {
                tokio::task::yield_now().await;
            }
        };
        calls.run(connection).await;
        assert_eq!(Arc::strong_count(&held), 1, "started: {have_started}");
    }
}
