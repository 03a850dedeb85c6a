//! `init --backup-to` and `backup setup` on hosts that join with a token, without SSH.

use std::fs;

use anyhow::{Result, ensure};

use super::{APPLY, THREE, site::Site};
use crate::{
    harness::{
        hosts::{OPERATOR, joined},
        mount::SmallDisk,
        oracle, phrases,
        s3::S3,
        wait,
    },
    multi_host::SOON,
};

/// All machines see the working directory.
pub(super) const NAS: &str = "$PWD/nas/etcd";
pub(super) const NO_BALLAST: &str = "sed -i 's/^auto = true/&\\nballast = 0/' cluster.toml";

/// Waits until a new workstation gets the present CA and secrets from the backups.
fn await_stored_ca(site: &Site) -> Result<()> {
    let script = format!(
        "from={NAS} && rm -rf new && mkdir new && cd new && \
         HOME=$PWD etcd-manager init prod 10.0.34.15 --from $from --offline-key ../offline.key --yes && \
         diff -r -x issued.json pki/ca ../pki/ca && diff -r pki/host-files ../pki/host-files"
    );
    wait::until_blocking(SOON, "the backups have the current CA", || {
        site.expect(0, OPERATOR, &script).map(drop)
    })
}

#[test]
fn init_writes_nothing_for_bad_backup_options_and_keeps_its_keys() -> Result<()> {
    let site = Site::new(1)?;
    let init = |code, options: &str| {
        site.expect(code, OPERATOR, &format!("etcd-manager init prod 10.0.34.15 {options}"))
    };
    for options in [
        "--backup-to bucket/prefix",
        "--backup-to /var/backups/etcd/",
        "--backup-to s3://bucket --credentials-file missing.env",
        "--backup-to /mnt/nas --credentials-file missing.env",
        "--credentials-file missing.env",
    ] {
        init(2, options)?;
        ensure!(fs::read_dir(site.root.join("work"))?.next().is_none(), "{options} wrote files");
    }
    let typed = init(2, "--from /mnt/nas --offline-key AGE-SECRET-KEY-1EXAMPLE")?;
    ensure!(!typed.err.contains("EXAMPLE"), "{typed:?}");
    let piped = "echo | etcd-manager init prod 10.0.34.15 --backup-to s3://bucket --credentials-file /dev/stdin";
    ensure!(site.expect(2, OPERATOR, piped)?.err.contains("pipe"));
    init(0, "--backup-to /mnt/nas")?;
    let key = site.expect(0, OPERATOR, "stat -c %a offline.key && cat offline.key")?.out;
    ensure!(key.starts_with("600\n"));
    init(0, "--backup-to /mnt/nas")?;
    ensure!(key.ends_with(&site.expect(0, OPERATOR, "cat offline.key && rm offline.key")?.out));
    // A second offline key would not decrypt this spec's backups.
    init(5, "--backup-to /mnt/nas")?;
    ensure!(!site.root.join("work/offline.key").exists());
    Ok(())
}

/// The golden files of two releases are those of two clusters named `prod`.
#[test]
fn a_clone_does_not_take_the_ca_of_another_cluster_with_its_name() -> Result<()> {
    let site = Site::new(1)?;
    let run = |code, script: &str| site.expect(code, OPERATOR, script);
    let [stored, other] = ["c9e29d8", "70d7c81"].map(|release| {
        format!("{}/tests/compat/testdata/{release}/production", env!("CARGO_MANIFEST_DIR"))
    });
    run(0, &format!("cp -r {stored}/cluster.toml {stored}/off-host {stored}/offline.key ."))?;
    run(0, &format!("chmod 600 offline.key && install -D {other}/pki/ca/ca.pem pki/ca/ca.pem"))?;
    let init = "etcd-manager init prod --from off-host --offline-key offline.key --yes";
    let refused = run(5, init)?;
    for golden in [&stored, &other] {
        let bundle = fs::read_to_string(format!("{golden}/pki/ca/ca.pem"))?;
        ensure!(refused.err.contains(&tls::authority::fingerprints(&bundle)[0]), "{refused:?}");
    }
    run(0, &format!("cmp {other}/pki/ca/ca.pem pki/ca/ca.pem && test ! -e pki/people"))?;
    // The advised step works, and the directory's own CA is accepted.
    run(0, &format!("mv pki/ca old && {init} && cmp {stored}/pki/ca/ca.pem pki/ca/ca.pem"))?;
    run(0, init).map(drop)
}

#[test]
fn soak_a_joined_host_gets_its_key_and_the_stored_ca_follows_a_rotation() -> Result<()> {
    let site = Site::new(1)?;
    let _nas = SmallDisk::mount(&site.root.join("work/nas"), "4g")?;
    let run = |code, script: &str| site.expect(code, OPERATOR, script);
    run(0, &format!("etcd-manager init prod 10.0.34.15 --auth --backup-to {NAS} && {NO_BALLAST}"))?;
    site.join(0, 15)?;
    run(0, APPLY)?;
    let key = site.expect(0, 15, "stat -c '%a %u' /etc/etcd-manager/backup-*.key")?;
    ensure!(key.out.trim() == "600 0", "{key:?}");
    run(0, "etcd-manager user add app --prefix /app/ && etcd-manager backup create")?;
    await_stored_ca(&site)?;
    // The workstation decrypts with its copy of the hosts' key, also through the context.
    run(0, "etcd-manager backup export a.db && cd /var/lib && etcd-manager backup export b.db")?;
    run(6, "etcd-manager pki rotate")?;
    await_stored_ca(&site)?;
    run(0, "etcd-manager pki rotate --distributed")?;
    await_stored_ca(&site)?;

    // A recipient that was added on a host does not reach the workstation's spec file unnoticed.
    let add = "key=$(etcd-manager backup keygen other.key) && \
        sed \"s/^recipients = ./&'$key', /\" cluster.toml >/var/lib/cluster.toml && cd /var/lib";
    site.expect(0, 15, &format!("{add} && {APPLY} --yes"))?;
    let refused = run(5, "etcd-manager user add web --prefix /web/")?;
    ensure!(refused.err.contains("age1"), "{refused:?}");
    run(0, "etcd-manager spec --write cluster.toml && etcd-manager user add web --prefix /web/")?;
    run(0, "mv other.key offline.key && etcd-manager backup create")?;
    await_stored_ca(&site)?;

    let stored = run(0, "etcd-manager pki revoke app")?;
    ensure!(!stored.err.contains("rebuild"), "{stored:?}");
    let unstored =
        run(0, "mv nas/etcd nas/gone && touch nas/etcd && etcd-manager user remove web")?;
    ensure!(unstored.err.contains("rebuild"), "{unstored:?}");
    Ok(())
}

#[test]
fn soak_a_removed_host_deletes_its_backup_key() -> Result<()> {
    let site = Site::new(3)?;
    let _nas = SmallDisk::mount(&site.root.join("work/nas"), "4g")?;
    let run = |script: &str| site.expect(0, OPERATOR, script);
    run(&format!("etcd-manager init prod {THREE} --backup-to {NAS} && {NO_BALLAST}"))?;
    (15..=17).try_for_each(|machine| site.join(0, machine).map(drop))?;
    let has_key = |machine| -> Result<bool> {
        Ok(site.run(machine, "ls /etc/etcd-manager/backup-*.key")?.code == 0)
    };
    run(APPLY)?;
    ensure!(has_key(17)?);
    run("etcd-manager member remove n3 && etcd-manager backup create")?;
    assert_eq!([has_key(15)?, has_key(16)?, has_key(17)?], [true, true, false]);
    run("etcd-manager destroy --confirm prod")?;
    ensure!(has_key(15)?, "the backups of a destroyed cluster still need the key");
    Ok(())
}

#[test]
fn soak_only_operators_get_the_usage_of_encrypted_backups() -> Result<()> {
    let site = Site::new(1)?;
    let _nas = SmallDisk::mount(&site.root.join("work/nas"), "4g")?;
    let run = |code, script: &str| site.expect(code, OPERATOR, script);
    run(0, &format!("etcd-manager init prod 10.0.34.15 --auth --backup-to {NAS} && {NO_BALLAST}"))?;
    site.join(0, 15)?;
    let programs = oracle::manager().with_file_name("");
    let put = format!("PATH=$PATH:{} etcd-manager ctl put /hidden/a 1", programs.display());
    run(0, &format!("{APPLY} && {put} && etcd-manager backup create"))?;
    for machine in [OPERATOR, 15] {
        let usage =
            site.expect(0, machine, "cd /var/lib && etcd-manager backup usage --prefix /hidden")?;
        ensure!(usage.out.contains("/hidden/a") && usage.out.contains("quota"), "{usage:?}");
    }
    let audit = run(0, "etcd-manager events --audit")?.out;
    let usage = String::from_iter(audit.lines().filter(|it| it.contains("backup-usage")));
    ensure!(!usage.is_empty() && !usage.contains("/hidden"), "{audit}");
    run(0, "etcd-manager pki issue bob --for reader")?;
    let refused = run(
        5,
        "d=pki/people/bob; etcd-manager backup usage --cert $d/client.pem --key $d/client-key.pem --cacert $d/ca.pem",
    )?;
    ensure!(refused.out.is_empty() && refused.err.contains("operator role"), "{refused:?}");
    Ok(())
}

#[test]
fn soak_a_running_cluster_opts_in_without_ssh() -> Result<()> {
    let site = Site::new(1)?;
    let _nas = SmallDisk::mount(&site.root.join("work/nas"), "4g")?;
    let run = |code, script: &str| site.expect(code, OPERATOR, script);
    site.init("10.0.34.15 --auth")?;
    site.join(0, 15)?;
    let allow = "sed -i \"s|^data-roots = .|&'$PWD/nas', |\" /etc/etcd-manager/agent.toml";
    site.expect(0, 15, &format!("{allow} && /etc/init.d/etcd restart"))?;
    run(0, &format!("{APPLY} && cp cluster.toml before"))?;
    let setup = format!("etcd-manager backup setup {NAS}");
    run(0, &format!("{setup} --dry-run && ! test -e offline.key"))?;
    for _ in 0..2 {
        let refused = run(5, &setup)?;
        ensure!(refused.err.contains("pki/host-files/etc/"), "{refused:?}");
        run(0, "cmp before cluster.toml")?;
    }
    site.expect(0, 15, "cp -p pki/host-files/etc/etcd-manager/* /etc/etcd-manager")?;
    let on_host = run(1, "etcd-manager backup setup /var/backups/etcd")?;
    ensure!(on_host.err.contains(phrases::backup::MOUNT_STORAGE), "{on_host:?}");
    run(
        0,
        &format!("{setup} && etcd-manager backup verify --from {NAS} --offline-key offline.key"),
    )?;
    run(0, &format!("cp cluster.toml before && {setup} && cmp before cluster.toml"))?;
    await_stored_ca(&site)
}

#[test]
fn soak_secrets_work_as_people_store_them() -> Result<()> {
    let site = Site::new(1)?;
    let run = |script: &str| site.expect(0, OPERATOR, script);
    let address = site.hosts.host(OPERATOR);
    let s3 = joined(site.hosts.network.on(OPERATOR, move || S3::with_scheme("https", &address)))?;
    let (keys, ca) = (s3.credentials(), s3.file("cert.pem"));
    let other = "printf '[default]\\naws_access_key_id=UNRELATED\\n'";
    run(&format!(
        "cp {ca} ca.pem && ({other}; echo '[backup]'; cat {keys}; echo ca_bundle=$PWD/ca.pem; echo expiration=2020-02-02) >aws"
    ))?;
    let (manager, store) = ("AWS_PROFILE=backup etcd-manager", "s3://one --credentials-file");
    let said = run(&format!("{manager} init prod 10.0.34.15 --auth --backup-to {store} aws"))?;
    ensure!(said.err.contains("[default]") && said.err.contains("2020-02-02"), "{said:?}");
    ensure!(said.out.contains(&format!("{manager} backup verify")), "{said:?}");
    run(&format!("rm ca.pem && {NO_BALLAST}"))?;
    site.join(0, 15)?;
    run(&format!("{APPLY} && etcd-manager backup create"))?;
    run("etcd-manager backup export a.db --from s3://one")?;
    site.expect(1, 15, "grep -r UNRELATED /etc/etcd-manager pki")?;

    run(&format!("cp {ca} ca.pem && tr '\\n' ' ' <offline.key >pasted"))?;
    let recover = format!(
        "rm -rf new && mkdir new && cd new && \
         HOME=$PWD {manager} init prod 10.0.34.15 --from {store} ../aws --offline-key ../pasted --yes && \
         diff -r pki/host-files ../pki/host-files"
    );
    wait::until_blocking(SOON, "the backups have the hosts' files", || run(&recover).map(drop))?;

    let add = "etcd-manager user add ann@example.com";
    run(&format!("{add} --prefix /ann/ --password && echo >>pki/people/ann@example.com/password"))?;
    let said = run(&format!("{add} --reset-password"))?;
    ensure!(said.err.contains("ann@example.com/password"), "{said:?}");
    ensure!(said.err.contains(phrases::access::PASSWORD_REUSED), "{said:?}");
    run("etcd-manager user remove ann@example.com --yes")?;
    run("etcd-manager pki issue bob --for operator && etcd-manager user add bob --role root")?;
    run("etcd-manager pki revoke bob")?;
    let said = run("etcd-manager user remove bob --yes")?;
    ensure!(!said.err.contains("etcd-manager pki revoke bob"), "{said:?}");

    site.expect(
        0,
        15,
        &format!("{other} | sed s/default/admin/ >>/etc/etcd-manager/prod-store.env"),
    )?;
    let said = site.run(OPERATOR, "etcd-manager doctor")?;
    ensure!(said.out.contains("[admin]") && said.out.contains("2020-02-02"), "{said:?}");
    ensure!(!said.out.contains("UNRELATED"), "{said:?}");
    Ok(())
}
