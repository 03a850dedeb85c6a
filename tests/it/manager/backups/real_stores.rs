//! Backups in SeaweedFS and Azurite. The suite runs one case; the others run in a soak.

use anyhow::{Context, Result, anyhow, ensure};
use disk::RealDisk;

use super::{
    SOON,
    object_stores::{put_two_parts, reaches, status_has},
    put,
};
use crate::harness::{
    ctl,
    manager::Managed,
    netns::Network,
    oracle::Version,
    phrases,
    safety::ensure_safety_eq,
    skip,
    store_servers::{Azurite, S3_DOMAIN, SeaweedFs},
    wait,
};

const NO_BODY: &str = "Accept: */*\r\n\r\n";

/// An unstarted cluster that keeps only its latest backups in a store.
fn cluster(url: &str, credentials: &str) -> Result<Managed> {
    let table = format!(
        "[backup]\nto = '{url}'\ncredentials-file = 'store.env'\ndelta-every = '1s'\nkeep-last = 1\nmax-age = '1s'\n"
    );
    let managed = Managed::new(1, &table)?;
    disk::replace(&RealDisk, &managed.root().join("store.env"), credentials.as_bytes())?;
    Ok(managed)
}

/// Uploads a backup in several parts and deltas, and restores them into a new cluster. Returns the
/// first cluster and the output of the restore.
fn round_trip(url: &str, credentials: &str) -> Result<(Managed, String)> {
    let (old, new) = (cluster(url, credentials)?, Managed::new(1, "")?);
    old.ended(&["apply"], 0)?;
    put_two_parts(&old)?;
    old.ended(&["backup", "create"], 0)?;
    put(&old, 0..3)?;
    reaches(&old, url, 13)?;
    let file = old.root().join("store.env").display().to_string();
    let output =
        new.ended(&["restore", "--from", url, "--credentials-file", &file, "--confirm", "it"], 0)?;
    let found = ctl::ok(Version::V35, &new.endpoints(), &["get", "k", "--prefix"])?;
    ensure_safety_eq!(found.matches("kept").count(), 3);
    Ok((old, output))
}

#[test]
fn an_s3_bucket_with_object_lock_takes_backups_and_gives_them_back() -> Result<()> {
    let s3 = SeaweedFs::start()?;
    s3.create_locked_bucket("locked")?;
    let (url, credentials) = ("s3://locked/etcd", s3.credentials("admin"));
    let plan = cluster(url, &credentials)?.ended(&["plan"], 0)?;
    ensure!(plan.contains(phrases::backup::BUCKET_VERSIONED), "{plan}");
    round_trip(url, &credentials).map(drop)
}

#[test]
fn soak_the_policy_of_the_manual_suffices_with_and_without_deletion() -> Result<()> {
    let manual = include_str!("../../../../docs/backups/object-stores.md");
    let policy = manual.split("```json").nth(1).and_then(|it| it.split("```").next());
    // Apply the two changes that the manual lists for SeaweedFS.
    let principal = r#"{"AWS": "arn:aws:iam::123456789012:user/etcd-backup"}"#;
    let policy = policy
        .context("a policy")?
        .replace(principal, r#""arn:aws:iam::000000000000:user/backup""#);
    let multipart = r#""s3:PutObject", "s3:CreateMultipartUpload", "s3:UploadPart", "s3:CompleteMultipartUpload""#;
    let policy = policy.replace(r#""s3:PutObject""#, multipart);
    let s3 = SeaweedFs::start()?;
    let credentials = s3.credentials("backup");
    for (bucket, may_delete) in [("pruned", true), ("kept", false)] {
        let url = format!("s3://{bucket}/etcd");
        s3.send("PUT", &format!("/{bucket}"), NO_BODY)?;
        s3.send("PUT", &format!("/{bucket}/etcd/a%09b"), &format!("{NO_BODY}x"))?;
        cluster(&url, &credentials)?.ended(&["plan"], 5)?;
        let mut policy = policy.replace("acme-backups", bucket);
        if !may_delete {
            policy = policy.replace(", \"s3:DeleteObject\"", "");
        }
        s3.send("PUT", &format!("/{bucket}?policy"), &format!("{NO_BODY}{policy}"))?;
        let plan = wait::until_blocking(SOON, "the policy applies", || {
            cluster(&url, &credentials)?.ended(&["plan"], 0)
        })?;
        assert_eq!(plan.contains(phrases::backup::LEFT_TO_LIFECYCLE), !may_delete, "{plan}");
        let (_, output) = round_trip(&url, &credentials)?;
        ensure!(output.contains(&phrases::backup::skipped_key("etcd/a\\tb")), "{output}");
    }
    Ok(())
}

/// The server is its own proxy, so no name is resolved; the namespace has no route to anywhere else.
#[test]
fn soak_virtual_hosted_requests_through_a_proxy_reach_the_named_bucket() -> Result<()> {
    skip::unless_root()?;
    let network = Network::new(&[16])?;
    let test = network.on(16, || {
        let s3 = SeaweedFs::start()?;
        s3.send("PUT", "/named", NO_BODY)?;
        s3.send("PUT", "/etcd", NO_BODY)?;
        let credentials =
            s3.credentials("admin").replace(&s3.endpoint, &format!("http://{S3_DOMAIN}"))
                + &format!("AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true\nHTTP_PROXY={}\n", s3.endpoint);
        round_trip("s3://named/etcd", &credentials)?;
        ensure!(s3.send("GET", "/named?list-type=2", "")?.contains(".db.zst</Key>"));
        ensure!(!s3.send("GET", "/etcd?list-type=2", "")?.contains("<Key>"));
        Ok(())
    });
    test.join().map_err(|_panic| anyhow!("it panicked"))?
}

#[test]
fn soak_an_azure_container_works_with_a_key_and_with_a_signature_that_cannot_delete() -> Result<()>
{
    let azure = Azurite::start()?;
    azure.put("key//foreign")?;
    let variable = format!("AZURE_STORAGE_CONNECTION_STRING=\"{}\"", azure.connection_string(None));
    let (_, output) = round_trip("az://one/key", &variable)?;
    ensure!(output.contains(&phrases::backup::skipped_key("key//")), "{output}");

    let credentials = azure.connection_string(Some("rwlc"));
    let plan = cluster("az://one/signature", &credentials)?.ended(&["plan"], 0)?;
    ensure!(plan.contains(phrases::backup::LEFT_TO_LIFECYCLE), "{plan}");
    let (managed, _) = round_trip("az://one/signature", &credentials)?;
    managed.ended(&["backup", "create"], 0)?;
    status_has(&managed, "/backup/uploads/0/deletion_denied", "true")?;
    ensure!(managed.status()?["backup"]["uploads"][0]["warning"].is_null());
    Ok(())
}
