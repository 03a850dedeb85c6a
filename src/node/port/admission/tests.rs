//! Tests which connection a full pool evicts.

use super::*;

fn pool(connections: usize, bytes: usize) -> Arc<Pool> {
    Pool::new(Limits { connections, bytes })
}

fn host(last: u8) -> Option<SocketAddr> {
    Some(SocketAddr::from(([127, 0, 0, last], 4000)))
}

/// Admits a connection that is served until it is closed.
async fn connect(pool: &Arc<Pool>, last: u8) -> Option<Account> {
    let ticket = pool.admit(host(last)).await?;
    let account = ticket.account().clone();
    tokio::spawn(ticket.hold(std::future::pending()));
    Some(account)
}

async fn connect_all(pool: &Arc<Pool>, hosts: &[u8]) -> Vec<Account> {
    let mut accounts = Vec::new();
    for last in hosts {
        accounts.push(connect(pool, *last).await.unwrap());
    }
    accounts
}

fn closed(accounts: &[Account]) -> Vec<usize> {
    (0..accounts.len()).filter(|at| accounts[*at].0.closed.is_cancelled()).collect()
}

#[tokio::test]
async fn the_longest_idle_connection_of_the_largest_address_is_evicted() {
    let pool = pool(5, usize::MAX);
    let accounts = connect_all(&pool, &[1, 2, 2, 2, 2]).await;
    let _in_progress = accounts[1].charge(CALL_BYTES);
    drop(accounts[2].charge(CALL_BYTES));
    assert!(connect(&pool, 3).await.is_some());
    assert_eq!(closed(&accounts), [3]);
    assert!(connect(&pool, 2).await.is_some());
    assert_eq!(closed(&accounts), [3, 4]);
}

#[tokio::test]
async fn busy_connections_are_evicted_only_until_the_shares_are_even() {
    let pool = pool(4, usize::MAX);
    let accounts = connect_all(&pool, &[1, 1, 1, 1]).await;
    let mut calls: Vec<Charge> = accounts.iter().map(|it| it.charge(CALL_BYTES)).collect();
    assert!(connect(&pool, 1).await.is_none());
    assert!(closed(&accounts).is_empty());
    for _ in 0..2 {
        calls.push(connect(&pool, 2).await.unwrap().charge(CALL_BYTES));
    }
    assert!(connect(&pool, 2).await.is_none());
    assert!(connect(&pool, 1).await.is_none());
    assert_eq!(closed(&accounts), [2, 3]);
    drop(calls);
}

#[tokio::test]
async fn memory_is_taken_from_the_address_that_holds_most() {
    let pool = pool(10, 1000);
    let accounts = connect_all(&pool, &[1, 2, 2, 2]).await;
    let sizes = accounts.iter().zip([300, 200, 250, 200]);
    let mut charges: Vec<Charge> = sizes.map(|(account, bytes)| account.charge(bytes)).collect();
    assert!(closed(&accounts).is_empty());
    charges[0].set(400);
    assert_eq!(closed(&accounts), [2], "not the largest connection, nor the one that grew");
    // The evicted connection's remaining calls must not cause another eviction.
    charges[2].set(5000);
    assert_eq!((closed(&accounts), pool.bytes.load(Ordering::Relaxed)), (vec![2], 800));
    drop(charges);
    assert_eq!(pool.bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn a_connection_that_ends_leaves_nothing() {
    let pool = pool(1, 1000);
    let ticket = pool.try_admit(None).unwrap();
    let outlives_it = ticket.account().charge(700);
    assert!(pool.try_admit(host(1)).is_none());
    drop(ticket);
    assert!(pool.open.lock().is_empty());
    drop(outlives_it);
    assert_eq!(pool.bytes.load(Ordering::Relaxed), 0);
    assert!(pool.try_admit(host(1)).is_some());
}
