//! Backups in a mock S3 server: uploads despite faults, and restores into a new cluster.

use std::fs;

use anyhow::{Context, Result, anyhow, ensure};
use bucket::{Bucket, Credentials, Variables};
use disk::RealDisk;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;
use wire::etcdserverpb::PutRequest;

use super::{SOON, encrypted::keygen, list, put};
use crate::harness::{
    api::Api,
    ctl,
    manager::{Managed, kill_all},
    netns::Network,
    oracle::Version,
    phrases,
    s3::{S3, SECRET},
    safety::ensure_safety_eq,
    skip, wait,
};

fn table(s3: &S3, to: &str) -> String {
    format!(
        "[backup]\nto = {to}\ncredentials-file = \"{}\"\ndelta-every = \"1s\"\n",
        s3.credentials()
    )
}

/// Waits until the store alone can restore `revision` from a verified backup.
pub(super) fn reaches(managed: &Managed, url: &str, revision: i64) -> Result<()> {
    wait::until_blocking(2 * SOON, "the object store has the backup", || {
        let output = managed.run(&["backup", "list", "--output", "json", "--from", url])?;
        let all: Value =
            serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
        ensure!(
            all[0]["reaches_revision"] == revision && all[0]["verified_ms"].is_u64(),
            "{all:#}"
        );
        anyhow::Ok(())
    })
}

pub(super) fn status_has(managed: &Managed, pointer: &str, words: &str) -> Result<()> {
    wait::until_blocking(SOON, words, || {
        let reported = managed.status()?.pointer(pointer).map_or_default(Value::to_string);
        ensure!(reported.contains(words), "{reported}");
        anyhow::Ok(())
    })
}

/// Deletes all deltas, as another user of the bucket might.
pub(super) fn delete_deltas(s3: &S3, url: &str) -> Result<()> {
    for (dir, key) in objects(s3, url, ".delta.")? {
        dir.objects().delete(&key)?;
    }
    Ok(())
}

/// The keys of the objects whose names contain `part`.
fn objects(s3: &S3, url: &str, part: &str) -> Result<Vec<(Bucket, String)>> {
    let (url, file) = (url.parse().map_err(anyhow::Error::msg)?, s3.credentials());
    let keys = Credentials::load(&url, &RealDisk, Some(file.as_ref()), &Variables::default())?;
    let (root, mut found) = (Bucket::open(&url, &keys)?, Vec::new());
    for dir in root.list()?.dirs.iter().map(|name| root.join(name)) {
        for name in dir.list()?.objects.keys().filter(|it| it.contains(part)) {
            found.push((dir.clone(), dir.key(name)));
        }
    }
    Ok(found)
}

#[test]
fn the_loss_or_damage_of_the_only_copy_is_reported_with_its_revisions() -> Result<()> {
    let (s3, managed, url) = (S3::start("127.0.0.1")?, Managed::new(1, "")?, "s3://one");
    // The limit leaves the host only the latest backup.
    let spec =
        |rest: &str| managed.write_spec(&format!("{}{rest}", table(&s3, "['b', 's3://one']")));
    spec("")?;
    managed.ended(&["apply"], 0)?;
    // The first backup must precede the writes, so that it stays as the base of revision 2.
    reaches(&managed, url, 1)?;
    for key in 0..5 {
        put(&managed, key..key + 1)?;
        reaches(&managed, url, i64::from(key) + 2)?;
    }
    managed.ended(&["backup", "create"], 0)?;
    spec("keep-last = 1\nmax-local-bytes = 1\n")?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["backup", "prune"], 0)?;
    let only = |part| objects(&s3, url, part)?.pop().context("the delta is in the bucket");
    let is_reported = |revisions: &str, cause: &str| {
        let revisions = format!("{revisions} of epoch");
        status_has(&managed, "/warnings", &revisions)?;
        let events = managed.ended(&["events"], 0)?;
        let mut losses = events.lines().filter(|it| it.contains(phrases::backup::LOST));
        let event = losses.find(|it| it.contains(&revisions));
        ensure!(event.is_some_and(|it| it.contains(cause)), "{events}");
        anyhow::Ok(())
    };

    let (dir, key) = only("-r5.after-4.")?;
    dir.objects().put(&key, "damage".into())?;
    managed.ended(&["backup", "list", "--read-data"], 1)?;
    let first = list(&managed)?.into_iter().min_by_key(|it| it["revision"].as_i64());
    ensure_safety_eq!(first.context("a backup")?["reaches_revision"], 4);
    is_reported("revision 5", phrases::backup::DAMAGED)?;

    let (dir, key) = only("-r3.after-2.")?;
    let content = dir.objects().get(&key, None)?;
    dir.objects().delete(&key)?;
    managed.run(&["doctor"])?;
    is_reported("revisions 3 to 4", "is missing")?;
    managed.ended(&["stop", "--with-agent"], 0)?;
    managed.ended(&["apply"], 0)?;
    is_reported("revisions 3 to 4", "is missing")?;

    dir.objects().put(&key, content)?;
    managed.ended(&["backup", "create"], 0)?;
    wait::until_blocking(SOON, "only the damaged delta is a loss", || {
        let problems = managed.status()?["problems"].to_string();
        ensure!(problems.contains("history-lost") && !problems.contains("3 to 4"), "{problems}");
        anyhow::Ok(())
    })
}

#[test]
fn store_credentials_and_key_suffice_to_restore_elsewhere() -> Result<()> {
    let (s3, old, mut new) = (S3::start("127.0.0.1")?, Managed::new(1, "")?, Managed::new(1, "")?);
    keygen(&old, "hosts.key")?;
    let safe = keygen(&new, "safe.key")?;
    let keys = format!("key-file = \"hosts.key\"\nrecipients = \"{safe}\"\n");
    old.write_spec(&(table(&s3, "\"s3://one/etcd\"") + &keys))?;
    old.ended(&["apply"], 0)?;
    put(&old, 0..5)?;
    old.ended(&["backup", "create"], 0)?;
    let copies = list(&old)?.into_iter().filter(|it| it["keys"] == 5 && it["verified_ms"].is_u64());
    ensure!(copies.filter(|it| it["folder"].to_string().contains("s3://one/etcd/it-")).count() > 0);
    put(&old, 5..9)?;
    reaches(&old, "s3://one/etcd", 10)?;
    delete_deltas(&s3, "s3://one/etcd")?;
    let findings = old.run(&["doctor", "--output", "json"])?.out;
    ensure!(findings.contains(phrases::backup::LACKS_DELTAS), "{findings}");
    reaches(&old, "s3://one/etcd", 10)?;
    drop(old);
    ensure!(!s3.calls()?.lines().any(|it| it.starts_with("put") && it.ends_with(".zst")));

    new.environment.extend(s3.variables(SECRET));
    let restore =
        ["restore", "--from", "s3://one/etcd", "--confirm", "it", "--offline-key", "safe.key"];
    let output = new.ended(&restore[..5], 2)?;
    ensure!(output.contains(&safe) && output.contains("--offline-key"), "{output}");
    s3.fail("flip")?;
    let output = new.ended(&restore, 1)?;
    ensure!(output.contains(&phrases::backup::damaged("-r6")), "{output}");
    s3.fail("")?;
    new.ended(&restore, 0)?;
    let found = ctl::ok(Version::V35, &new.endpoints(), &["get", "k", "--prefix"])?;
    ensure_safety_eq!(found.matches("kept").count(), 9);
    Ok(())
}

#[test]
fn missing_permission_is_reported_before_the_spec_is_accepted() -> Result<()> {
    let (s3, managed) = (S3::start("127.0.0.1")?, Managed::new(1, "")?);
    managed.ended(&["apply"], 0)?;
    managed.write_spec(&table(&s3, "\"s3://one\""))?;
    for right in ["list", "put", "get"] {
        s3.fail(&format!("deny {right}"))?;
        let output = managed.ended(&["plan"], 5)?;
        ensure!(
            output.contains(&phrases::backup::operation_failed("s3://one", right, "AccessDenied")),
            "{output}"
        );
    }
    s3.fail("deny delete")?;
    let output = managed.ended(&["plan"], 0)?;
    ensure!(output.contains(&phrases::backup::deletion_denied("s3://one")), "{output}");
    s3.fail("")?;
    for (secret, reported) in
        [("guessed", "SignatureDoesNotMatch"), ("", phrases::backup::NO_CREDENTIALS)]
    {
        s3.write_credentials(secret)?;
        let output = managed.ended(&["apply"], 5)?;
        ensure!(output.contains(reported) && !output.contains("guessed"), "{output}");
    }
    ensure!(managed.status()?["backup"].is_null());
    s3.write_credentials(SECRET)?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["backup", "create"], 0)?;
    s3.fail("flip")?;
    let output = managed.ended(&["backup", "verify"], 1)?;
    ensure!(output.contains(&phrases::backup::other_copy_damaged("s3://one/it-")), "{output}");
    s3.fail("")?;
    reaches(&managed, "s3://one", 1)
}

#[test]
fn a_store_that_hangs_or_is_down_holds_up_no_other_and_catches_up() -> Result<()> {
    let s3 = S3::start("127.0.0.1")?;
    let managed = Managed::new(1, &table(&s3, r#"["s3://one", "backups", "s3://two"]"#))?;
    managed.ended(&["apply"], 0)?;
    reaches(&managed, "s3://one", 1)?;
    s3.fail("hang")?;
    put(&managed, 0..3)?;
    reaches(&managed, "s3://two", 4)?;
    status_has(&managed, "/warnings", &phrases::backup::no_answer("s3://one"))?;
    s3.fail("down")?;
    let output = managed.ended(&["backup", "create"], 1)?;
    ensure!(
        output.contains(&phrases::backup::not_uploaded("s3://one", "ServiceUnavailable")),
        "{output}"
    );
    managed.ended(&["backup", "export", "out.db"], 0)?;
    s3.fail("")?;
    managed.ended(&["backup", "create"], 0)?;
    reaches(&managed, "s3://one", 4)?;
    status_has(&managed, "/backup/uploads/0/failure", "null")
}

/// Writes revisions 2 to 10, with enough data for a multipart upload.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn put_two_parts(managed: &Managed) -> Result<()> {
    let (mut api, mut random) =
        (Api::with_timeout(&managed.urls()[0], SOON)?, StdRng::seed_from_u64(1));
    for key in 1..10 {
        let mut value = vec![0_u8; 1 << 20];
        random.fill(&mut value[..]);
        api.kv
            .put(PutRequest { key: vec![key].into(), value: value.into(), ..Default::default() })
            .await?;
    }
    Ok(())
}

#[test]
fn an_agent_that_is_killed_resumes_its_upload() -> Result<()> {
    let (s3, managed) = (S3::start("127.0.0.1")?, Managed::new(1, "")?);
    managed.ended(&["apply"], 0)?;
    put_two_parts(&managed)?;
    s3.fail("hang part 2")?;
    managed.write_spec(&table(&s3, "\"s3://one\""))?;
    managed.ended(&["apply"], 0)?;
    status_has(&managed, "/backup/uploads/0/progress", ": 8")?;
    status_has(&managed, "/backup/verified", "-r10")?;
    let mut agents = managed.processes()?;
    agents.retain(|(_, line)| line.contains(" agent "));
    ensure!(!agents.is_empty());
    kill_all(&agents);
    s3.fail("deny part 2")?;
    wait::until_blocking(SOON, "another agent", || managed.ended(&["apply"], 0))?;
    s3.fail("")?;
    reaches(&managed, "s3://one", 10)?;
    assert_eq!(s3.calls()?.matches("part 1 ").count(), 1);
    managed.ended(&["backup", "export", "out.db", "--from", "s3://one"], 0).map(drop)
}

#[test]
fn a_plan_without_an_agent_tries_the_store_and_its_certificate() -> Result<()> {
    let s3 = S3::with_scheme("https", "127.0.0.1")?;
    let managed = Managed::new(1, &table(&s3, "'s3://one'"))?;
    let output = managed.ended(&["plan"], 5)?;
    ensure!(
        output.contains(&phrases::backup::cannot_list("s3://one"))
            && output.contains("UnknownIssuer"),
        "{output}"
    );
    ensure!(output.contains("AWS_CA_BUNDLE"), "{output}");
    let lines = fs::read_to_string(s3.credentials())? + "AWS_CA_BUNDLE=" + &s3.file("cert.pem");
    disk::replace(&RealDisk, s3.credentials().as_ref(), lines.as_bytes())?;
    managed.ended(&["plan"], 0)?;
    ensure!(s3.calls()?.contains("delete /one/probe-") && managed.processes()?.is_empty());
    let output = managed.ended(&["backup", "list"], 0)?;
    ensure!(output.contains(&phrases::backup::store_is_empty("s3://one")), "{output}");
    Ok(())
}

/// Runs in a namespace without a route, so that no client can reach a cloud or a metadata service.
#[test]
fn google_service_account_and_instance_role_upload_over_https() -> Result<()> {
    skip::unless_root()?;
    let network = Network::new(&[15])?;
    let test = network.on(15, || {
        let (s3, managed) = (S3::with_scheme("https", "127.0.0.1")?, Managed::new(1, "")?);
        let (url, ca, account) = (&s3.endpoint, s3.file("cert.pem"), s3.file("google.json"));
        let lines = format!(
            "GOOGLE_BASE_URL={url}\nGOOGLE_CA_BUNDLE={ca}\nGOOGLE_APPLICATION_CREDENTIALS={account}\n\
             AWS_ENDPOINT_URL={url}\nAWS_CA_BUNDLE={ca}\nAWS_METADATA_ENDPOINT={url}\nAWS_INSTANCE_CREDENTIALS=true\n"
        );
        disk::replace(&RealDisk, s3.credentials().as_ref(), lines.as_bytes())?;
        managed.ended(&["apply"], 0)?;
        put_two_parts(&managed)?;
        managed.write_spec(&table(&s3, "['gs://one/etcd', 's3://two']"))?;
        managed.ended(&["apply"], 0)?;
        reaches(&managed, "gs://one/etcd", 10)?;
        put(&managed, 0..2)?;
        for (url, out) in [("gs://one/etcd", "one.db"), ("s3://two", "two.db")] {
            reaches(&managed, url, 12)?;
            managed.ended(&["backup", "export", out, "--from", url], 0)?;
        }
        ensure!(fs::read(managed.root().join("one.db"))? == fs::read(managed.root().join("two.db"))?);
        ensure!(s3.calls()?.contains("part 2 /one/etcd/"));
        Ok(())
    });
    test.join().map_err(|_panic| anyhow!("it panicked"))?
}

#[test]
fn a_key_is_needed_until_the_store_is_pruned_of_its_backups() -> Result<()> {
    let (s3, managed) = (S3::start("127.0.0.1")?, Managed::new(1, "")?);
    let apply = |key: &str, code| {
        let rules = format!("deltas = false\nkeep-last = 1\nmax-age = '1s'\nkey-file = '{key}'\n");
        managed.write_spec(&(table(&s3, "'s3://one'") + &rules))?;
        managed.ended(&["apply"], code)
    };
    let (old, _) = (keygen(&managed, "old")?, keygen(&managed, "new")?);
    let both = [fs::read(managed.root().join("old"))?, fs::read(managed.root().join("new"))?];
    disk::replace(&RealDisk, &managed.root().join("both"), &both.concat())?;
    apply("old", 0)?;
    reaches(&managed, "s3://one", 1)?;
    s3.fail("deny delete")?;
    put(&managed, 0..1)?;
    apply("both", 0)?;
    reaches(&managed, "s3://one", 2)?;
    wait::until_blocking(SOON, "the store alone has the old backup", || {
        managed.run(&["backup", "prune"])?;
        let all = list(&managed)?;
        ensure!(all.iter().filter(|it| it["recipients"][0] == old).count() == 1, "{all:#?}");
        anyhow::Ok(())
    })?;
    let output = apply("new", 5)?;
    ensure!(output.contains(&old), "{output}");
    s3.fail("")?;
    managed.ended(&["backup", "prune"], 0)?;
    apply("new", 0).map(drop)
}

#[test]
fn a_bucket_that_needs_checksums_and_holds_foreign_and_archived_objects_works() -> Result<()> {
    let (s3, managed) = (S3::start("127.0.0.1")?, Managed::new(1, "")?);
    let url = "s3://one/shared";
    managed.ended(&["apply"], 0)?;
    put_two_parts(&managed)?;
    s3.fail("checksum")?;
    managed.write_spec(&table(&s3, &format!("'{url}'")))?;
    managed.ended(&["apply"], 0)?;
    reaches(&managed, url, 10)?;
    let first = managed.status()?["backup"]["id"].as_str().context("a backup")?.to_owned();

    s3.fail(&format!("archive {first}"))?;
    let output = managed.ended(&["backup", "list", "--from", url], 1)?;
    ensure!(output.contains(phrases::backup::IN_ARCHIVE_TIER), "{output}");
    put(&managed, 0..1)?;
    managed.ended(&["backup", "create"], 0)?;
    status_has(&managed, "/warnings", &phrases::backup::skipped_backup(&first))?;
    let output = managed.ended(&["backup", "export", "out.db", "--from", url], 0)?;
    ensure!(
        output.contains(phrases::backup::SKIPPED_KEY)
            && output.contains(&phrases::backup::and_more(1)),
        "{output}"
    );
    Ok(())
}
