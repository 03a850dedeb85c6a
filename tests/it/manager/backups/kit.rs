//! The rebuild kit, and the readiness that `status` and `doctor` report.

use std::fs;

use anyhow::{Result, ensure};

use super::{
    SOON,
    encrypted::keygen,
    object_stores::{delete_deltas, status_has},
};
use crate::harness::{manager::Managed, phrases, s3::S3, wait};

const REBUILD: &str = "/backup/rebuild";

/// `doctor` notices the loss at once, and `status` without its help.
fn lose_a_delta(managed: &Managed, s3: &S3) -> Result<()> {
    managed.ended(&["ctl", "put", "k", "v"], 0)?;
    for (uploads, asks_doctor) in [(1, true), (2, false)] {
        wait::until_blocking(SOON, "the delta is uploaded", || {
            let is_upload = |it: &&str| it.starts_with("put") && it.contains(".delta.");
            ensure!(s3.calls()?.lines().filter(is_upload).count() >= uploads);
            anyhow::Ok(())
        })?;
        status_has(managed, REBUILD, r#""ready":true"#)?;
        let claim = phrases::backup::REBUILD_POSSIBLE;
        ensure!(managed.ended(&["doctor", "--output", "json"], 0)?.contains(claim));
        s3.fail("deny put")?;
        delete_deltas(s3, "s3://one")?;
        if asks_doctor {
            let findings = managed.ended(&["doctor", "--output", "json"], 0)?;
            ensure!(!findings.contains(claim), "{findings}");
        }
        wait::until_blocking(3 * SOON, "status notices", || {
            status_has(managed, REBUILD, r#""ready":false"#)
        })?;
        s3.fail("")?;
    }
    status_has(managed, REBUILD, r#""ready":true"#)
}

#[test]
fn soak_the_kit_follows_certificates_and_readiness_follows_the_kit() -> Result<()> {
    let (s3, managed) = (S3::start("127.0.0.1")?, Managed::new(1, "")?);
    keygen(&managed, "hosts.key")?;
    let (offline, credentials) = (keygen(&managed, "offline.key")?, s3.credentials());
    let spec = format!(
        "[tls]\nmode = 'managed'\nrenew = true\n[backup]\nto = ['backups', 's3://one']\n\
         credentials-file = '{credentials}'\nkey-file = 'hosts.key'\nrecipients = '{offline}'\n\
         include-ca = true\ndelta-every = '1s'\n"
    );
    managed.write_spec(&spec)?;
    managed.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    // With `renew`, the workstation needs its own copy of the hosts' secrets.
    for file in [managed.root().join("hosts.key"), credentials.into()] {
        let copy = managed.root().join("pki/host-files").join(file.strip_prefix("/")?);
        fs::create_dir_all(copy.with_file_name(""))?;
        fs::copy(file, copy)?;
    }
    // Ceph has answered in this way if listing is limited to a prefix.
    s3.fail("deny missing")?;
    managed.ended(&["apply"], 0)?;
    status_has(&managed, REBUILD, r#""ready":true"#)?;

    let drill = |key| ["backup", "verify", "--from", "backups", "--offline-key", key];
    let await_drill = || {
        wait::until_blocking(SOON, "the drill passes", || managed.ended(&drill("offline.key"), 0))
    };
    await_drill()?;
    // The hosts' key decrypts the kit, but not the CA in it.
    ensure!(managed.ended(&drill("hosts.key"), 1)?.contains(&offline));

    s3.fail("deny put")?;
    managed.ended(&["pki", "issue", "app", "--for", "client"], 0)?;
    managed.ended(&["apply"], 0)?;
    status_has(&managed, REBUILD, r#""ready":false"#)?;
    status_has(&managed, "/warnings", "AccessDenied")?;
    ensure!(managed.ended(&["doctor", "--output", "json"], 0)?.contains("rebuild"));

    s3.fail("")?;
    for store in fs::read_dir(managed.root().join("backups"))? {
        fs::remove_file(store?.path().join("rebuild.json.age"))?;
    }
    managed.ended(&["backup", "create"], 0)?;
    await_drill()?;
    status_has(&managed, REBUILD, r#""ready":true"#)?;

    // `doctor` reads the store itself.
    s3.fail("deny get")?;
    let findings = managed.ended(&["doctor", "--output", "json"], 0)?;
    ensure!(findings.contains("from s3://one: "), "{findings}");
    s3.fail("")?;

    lose_a_delta(&managed, &s3)?;

    // A directory next to the data does not count.
    managed.write_spec(&spec.replace(", 's3://one'", ""))?;
    managed.ended(&["apply"], 0)?;
    status_has(&managed, "/backup/rebuild/remedy", "Mount")
}
