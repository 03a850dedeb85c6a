//! Exercises the `etcd-client` crate against the endpoint HOST:PORT, and prints one line per result.
//! With a certificate directory and a key as further arguments, only writes that key over mutual TLS.

use std::time::Duration;

use anyhow::{Context, Result};
use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, DeleteOptions, EventType, GetOptions,
    Identity, LockOptions, Permission, PutOptions, ResignOptions, SortOrder, SortTarget,
    TlsOptions, Txn, TxnOp, WatchOptions, WatchStream,
};

/// Timeout for the whole run.
const WALK_MAX: Duration = Duration::from_secs(60);

/// The results, one per output line.
#[derive(Debug, Default)]
struct Seen(Vec<String>);

impl Seen {
    fn say(&mut self, what: &str, value: &impl std::fmt::Debug) {
        self.0.push(format!("{what}: {value:?}"));
    }

    fn fails<T: std::fmt::Debug>(&mut self, what: &str, result: Result<T, etcd_client::Error>) {
        let text = match result {
            Ok(answer) => format!("no error: {answer:?}"),
            Err(etcd_client::Error::GRpcStatus(status)) => {
                format!("{:?} {}", status.code(), status.message())
            }
            Err(other) => other.to_string(),
        };
        self.say(what, &text);
    }
}

async fn keys(client: &mut Client, seen: &mut Seen) -> Result<()> {
    client.put("k/1", "one", None).await?;
    let answer = client.put("k/1", "uno", Some(PutOptions::new().with_prev_key())).await?;
    seen.say("put", &answer.prev_key().context("the one before")?.value_str()?);
    client.put("k/2", "two", None).await?;
    client.put("k/3", vec![0, 255], None).await?;
    let options = GetOptions::new().with_prefix().with_sort(SortTarget::Mod, SortOrder::Descend);
    let answer = client.get("k/", Some(options)).await?;
    for kv in answer.kvs() {
        let of = (kv.create_revision(), kv.mod_revision(), kv.version(), kv.lease());
        seen.say("get", &(kv.key_str()?, kv.value(), of));
    }
    let options = GetOptions::new().with_from_key().with_limit(2).with_keys_only();
    let answer = client.get("k/2", Some(options)).await?;
    seen.say("from a key on", &(answer.count(), answer.more(), answer.kvs().len()));
    let txn = Txn::new()
        .when([Compare::version("k/1", CompareOp::Greater, 1)])
        .and_then([TxnOp::put("k/4", "four", None), TxnOp::delete("k/3", None)])
        .or_else([TxnOp::get("k/1", None)]);
    let answer = client.txn(txn.clone()).await?;
    seen.say("txn", &(answer.succeeded(), answer.op_responses().len()));
    let nested = Txn::new()
        .when([Compare::value("k/2", CompareOp::Equal, "other")])
        .or_else([TxnOp::txn(txn)]);
    let answer = client.txn(nested).await?;
    seen.say("nested", &(answer.succeeded(), answer.op_responses().len()));
    let options = DeleteOptions::new().with_prefix().with_prev_key();
    let answer = client.delete("k/4", Some(options)).await?;
    seen.say("delete", &(answer.deleted(), answer.prev_kvs().len()));
    seen.fails("compact the future", client.compact(100_000, None).await);
    seen.fails(
        "an old revision",
        client.get("k/1", Some(GetOptions::new().with_revision(99_999))).await,
    );
    Ok(())
}

/// Reads at least `count` events, skipping responses that have none.
async fn events(stream: &mut WatchStream, count: usize) -> Result<Vec<String>> {
    let mut seen = Vec::new();
    while seen.len() < count {
        let answer = stream.message().await?.context("the stream ended")?;
        for event in answer.events() {
            let kv = event.kv().context("a key")?;
            let kind = if event.event_type() == EventType::Put { "put" } else { "delete" };
            let before = event.prev_kv().map(|kv| kv.value_str()).transpose()?;
            let of = (answer.watch_id(), kv.mod_revision());
            seen.push(format!("{kind} {} {} {before:?} {of:?}", kv.key_str()?, kv.value_str()?));
        }
    }
    Ok(seen)
}

async fn watches(client: &mut Client, seen: &mut Seen) -> Result<()> {
    let options = WatchOptions::new().with_prefix().with_prev_key();
    let mut stream = client.watch("w/", Some(options)).await?;
    let created = stream.message().await?.context("an answer")?;
    seen.say("created", &(created.created(), created.watch_id(), created.canceled()));
    let first = client.put("w/1", "a", None).await?;
    let first = first.header().context("a header")?.revision();
    client.put("w/1", "b", None).await?;
    client.delete("w/1", None).await?;
    seen.say("events", &events(&mut stream, 3).await?);
    let options = WatchOptions::new().with_start_revision(first).with_watch_id(77);
    stream.watch("w/1", Some(options)).await?;
    seen.say("from the past", &events(&mut stream, 3).await?);
    stream.request_progress().await?;
    let progress = stream.message().await?.context("progress")?;
    seen.say("progress", &(progress.events().len(), progress.watch_id()));
    stream.cancel(77).await?;
    let cancelled = stream.message().await?.context("an answer")?;
    seen.say("cancelled", &(cancelled.canceled(), cancelled.watch_id()));
    client.compact(first, None).await?;
    stream.watch("w/1", Some(WatchOptions::new().with_start_revision(1).with_watch_id(78))).await?;
    loop {
        let answer = stream.message().await?.context("an answer")?;
        if answer.canceled() {
            let compacted = answer.compact_revision() == first;
            seen.say("compacted", &(answer.watch_id(), compacted, answer.cancel_reason()));
            return Ok(());
        }
    }
}

async fn leases(client: &mut Client, seen: &mut Seen) -> Result<()> {
    let lease = client.lease_grant(60, None).await?.id();
    client.put("l/1", "a", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    let answer = answers.message().await?.context("an answer")?;
    seen.say("kept", &(answer.id() == lease, answer.ttl()));
    let options = etcd_client::LeaseTimeToLiveOptions::new().with_keys();
    let answer = client.lease_time_to_live(lease, Some(options)).await?;
    seen.say("time to live", &(answer.granted_ttl(), answer.keys().to_vec()));
    seen.say("leases", &client.leases().await?.leases().len());
    client.lease_revoke(lease).await?;
    seen.say("revoked", &client.get("l/1", None).await?.count());
    seen.fails("revoke again", client.lease_revoke(lease).await);
    Ok(())
}

async fn locks(client: &mut Client, seen: &mut Seen) -> Result<()> {
    let lease = client.lease_grant(60, None).await?.id();
    let options = LockOptions::new().with_lease(lease);
    let lock = client.lock("mutex", Some(options)).await?;
    let expected = format!("mutex/{lease:x}");
    seen.say("lock", &(lock.key() == expected.as_bytes()));
    client.unlock(lock.key()).await?;
    let campaign = client.campaign("boss", "me", lease).await?;
    let leader = campaign.leader().context("a leader")?.clone();
    let found = client.leader("boss").await?;
    seen.say("leader", &found.kv().context("a key")?.value_str()?);
    let mut observed = client.observe("boss").await?;
    let first = observed.message().await?.context("an observation")?;
    seen.say("observed", &first.kv().context("a key")?.value_str()?);
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    seen.fails("no leader", client.leader("boss").await);
    Ok(())
}

async fn users(client: &mut Client, seen: &mut Seen, url: &str) -> Result<()> {
    client.user_add("root", "top", None).await?;
    client.user_grant_role("root", "root").await?;
    client.role_add("reader").await?;
    client.role_grant_permission("reader", Permission::read("k/").with_prefix()).await?;
    client.user_add("eve", "pass", None).await?;
    client.user_grant_role("eve", "reader").await?;
    client.auth_enable().await?;
    seen.fails("without a name", client.get("k/1", None).await);
    let wrong = ConnectOptions::new().with_user("eve", "wrong");
    seen.fails("a wrong password", Client::connect([url], Some(wrong)).await.map(drop));
    let right = ConnectOptions::new().with_user("eve", "pass");
    let mut eve = Client::connect([url], Some(right)).await?;
    seen.say("may read", &eve.get("k/1", None).await?.count());
    seen.fails("may not write", eve.put("k/1", "x", None).await);
    seen.fails("may not read other keys", eve.get("l/1", None).await);
    let top = ConnectOptions::new().with_user("root", "top");
    let mut root = Client::connect([url], Some(top)).await?;
    seen.say("users", &root.user_list().await?.users().to_vec());
    root.auth_disable().await?;
    Ok(())
}

/// Writes a key over mutual TLS, and prints what it reads back.
async fn secured(endpoint: &str, directory: &str, key: &str) -> Result<()> {
    let read = |name: &str| std::fs::read(format!("{directory}/{name}"));
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")?))
        .identity(Identity::from_pem(read("client.pem")?, read("client-key.pem")?));
    let options = ConnectOptions::new().with_tls(tls);
    let mut client = Client::connect([format!("https://{endpoint}")], Some(options)).await?;
    client.put(key, "written", None).await?;
    let answer = client.get(key, None).await?;
    println!("{}", answer.kvs().first().context("the key")?.value_str()?);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let endpoint = std::env::args().nth(1).context("HOST:PORT")?;
    if let [directory, key] = &std::env::args().skip(2).collect::<Vec<_>>()[..] {
        return secured(&endpoint, directory, key).await;
    }
    let mut client = Client::connect([&endpoint], None).await?;
    let mut seen = Seen::default();
    let all = async {
        keys(&mut client, &mut seen).await?;
        watches(&mut client, &mut seen).await?;
        leases(&mut client, &mut seen).await?;
        locks(&mut client, &mut seen).await?;
        users(&mut client, &mut seen, &endpoint).await?;
        let members = client.member_list().await?;
        seen.say("members", &(members.members().len(), members.members()[0].name().to_owned()));
        let status = client.status().await?;
        seen.say("status", &(status.leader() != 0, status.is_learner(), status.db_size() > 0));
        anyhow::Ok(())
    };
    let ended = tokio::time::timeout(WALK_MAX, all).await;
    for line in &seen.0 {
        println!("{line}");
    }
    ended.context("the scenario timed out")?
}
