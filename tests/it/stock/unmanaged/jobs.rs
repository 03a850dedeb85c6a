//! Scheduled backups: several jobs, lost data, included files and a failing object store.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{CREATE, FILL, READ, Shell, UNDO, restore_export};
use crate::harness::{
    cluster::{Cluster, READY},
    http,
    oracle::Kind,
    phrases, release,
    s3::{S3, SECRET},
    safety::{ensure_safety, ensure_safety_eq},
    wait,
};

const VERIFY: &str = "etcd-manager backup verify --from b";

/// Imitates the recipes for Compose and k3s.
#[tokio::test]
async fn a_job_without_state_or_private_key_prunes_keeps_files_and_detects_loss() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real34, 1, &[]).await?;
    let shell = Shell::new(&cluster)?;
    shell.run(0, &format!("{FILL}; etcd-manager backup keygen k >public; echo sesame >token"))?;
    let (expected, verify) = (shell.run(0, READ)?, format!("{VERIFY} --offline-key k"));
    shell.run(2, &format!("{CREATE} --to b --include token"))?;
    let job = format!(
        "rm -rf .local; {CREATE} --to b --job hourly --keep-last 1 --recipient $(<public) --include token"
    );
    shell.run(0, "etcdctl lease grant 999 | cut -d' ' -f2 >lease; for n in {1..5}; do etcdctl put e$n x --lease $(<lease); done")?;
    let first = shell.json(0, &job)?;
    shell.run(0, "etcdctl lease revoke $(<lease)")?;
    let good = shell.json(0, &job)?;
    ensure!(good["pruned"] == json!([first["id"]]) && good["warnings"] == json!([]), "{good}");
    ensure_safety_eq!(shell.run(0, "ls b/* | wc -l; ! grep -r sesame b")?, "4\n");

    shell.run(0, "etcdctl del /app/b /app/z")?;
    shell.run(1, &job)?;
    shell.run(0, &job)?;
    let earlier = format!("--id {}", good["id"].as_str().context("id")?);
    shell.says(1, &verify, &earlier)?;
    shell.says(5, &format!("{UNDO} --from b --offline-key k"), &format!("{earlier}\n"))?;
    let source = format!("--from b --offline-key k {earlier}");
    let plan =
        format!("{UNDO}a --prefix /app/c {source} --keys --dry-run 2>/dev/null | grep ^create");
    ensure_safety_eq!(shell.run(0, &plan)?, "create        /app/c\n");

    restore_export(&mut cluster, &shell, &source, &expected)?;
    shell.run(0, "cmp token e.db.files$PWD/token && ! ls e.db*.part-* && rm e.db")?;
    shell.run(1, &format!("etcd-manager backup export e.db {source}"))?;
    ensure!(shell.json(0, &job)?["starts_epoch"] == true);
    shell.run(0, &verify)?;
    let partial = shell.json(1, &format!("{job} --include missing"))?;
    ensure_safety!(partial["included_files"] == 1 && partial["pruned"] == json!([]), "{partial}");
    shell.says(1, &verify, "--include")?;
    let bare = shell.json(0, &job.replace("--include token", ""))?;
    ensure_safety!(bare["pruned"] == json!([partial["id"]]), "{bare}");
    // A second restore passes the revisions of the first.
    shell
        .says(0, &format!("etcd-manager backup export 2.db {source}"), "--bump-revision=20")
        .map(drop)
}

#[tokio::test]
async fn a_job_keeps_the_keys_of_api_v2_and_encrypts_kubernetes() -> Result<()> {
    for kind in [Kind::Real34, Kind::Ours] {
        let mut cluster = Cluster::start(kind, 1, &["--enable-v2"]).await?;
        let shell = Shell::new(&cluster)?;
        let url = cluster.nodes[0].url();
        for key in ["d/x?value=1", "d-1?value=2&ttl=900"] {
            ensure!(http::request("PUT", &url, &format!("/v2/keys/{key}"))?.code == 201);
        }
        let created = shell.json(0, &format!("{CREATE} --to b"))?;
        ensure_safety!(
            created["v2_keys"] == 3 && created["verification_level"] == "data",
            "{created}"
        );
        ensure!(shell.json(0, &format!("{CREATE} --to c --discard-v2-keys"))?["v2_keys"] == 0);
        shell.run(0, VERIFY)?;
        restore_export(&mut cluster, &shell, "--from b", "")?;
        let restored = http::request("GET", &url, "/v2/keys/d/x")?.body;
        ensure_safety!(restored.contains(r#""value":"1""#), "{restored}");

        shell.run(0, "etcdctl put /registry/namespaces/kube-system x")?;
        shell.run(5, &format!("{CREATE} --to k"))?;
        ensure_safety_eq!(shell.run(0, "find k .local -type f -size +1k")?, "");
        shell.run(0, &format!("{CREATE} --to k --no-encryption"))?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_jobs_of_one_cluster_are_combined_and_prune_only_their_own_backups() -> Result<()> {
    // Equal flags give each cluster the ID of the one in the golden backups, which have no job
    // records. Nothing dials this URL.
    let mut cluster = Cluster::prepare(&[Kind::Real35], &[])?;
    cluster.nodes[0].set_flag("--initial-advertise-peer-urls", "http://127.0.0.1:2380");
    cluster.nodes[0].set_flag("--initial-cluster", "m0=http://127.0.0.1:2380");
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    let mut shell = Shell::new(&cluster)?;
    shell.variables.insert("GOLDEN", release::golden("70d7c81", "backups").display().to_string());
    shell.run(0, r#"cp -r "$GOLDEN"/one-cluster b; cp -r "$GOLDEN"/two-clusters d"#)?;
    shell.run(0, &format!("{FILL}; etcdctl put x 1"))?;
    ensure!(shell.json(0, &format!("{VERIFY} --max-age 100y"))?["restored"]["revision"] == 5);
    shell.says(0, &format!("etcdctl put x 2; {CREATE} --to b"), "--job")?;
    shell.run(0, &format!("etcdctl put x 3; {CREATE} --to b --keep-daily 30; etcdctl put x 4"))?;
    let hourly = format!("{CREATE} --to b --keep-last 1");
    let first = shell.json(0, &hourly)?;
    ensure_safety!(first["pruned"] == json!([]) && first["warnings"] != json!([]), "{first}");
    shell.run(0, "etcdctl put x 5")?;
    ensure_safety_eq!(shell.json(0, &hourly)?["pruned"], json!([first["id"]]));
    ensure!(shell.json(0, VERIFY)?["restored"]["revision"] == 9);
    shell.says(0, "etcd-manager backup export 4.db --from b --revision 4", "-e1-r4 ")?;

    // The latest backup has a lower epoch than another job's.
    shell.run(1, &format!("etcdctl del /app/ --prefix; {hourly}"))?;
    wait::until_blocking(READY, "the other job's backup is selected", || {
        shell.run(0, &format!("etcdctl put x 6; {CREATE} --to b --job other"))?;
        shell.run(
            0,
            "grep -- '--id .*-e1-' <(etcd-manager backup export e.db --from b 2>&1 | tail -n 1)",
        )
    })?;
    shell.says(1, VERIFY, phrases::backup::MAY_HAVE_LOST_DATA)?;

    shell.run(0, &format!("{FILL}; {CREATE} --to f --job old; etcdctl del /app/ --prefix"))?;
    shell.run(0, &format!("{CREATE} --to f --job new"))?;
    shell.says(1, "etcd-manager backup verify --from f", phrases::backup::MAY_HAVE_LOST_DATA)?;

    shell.run(0, &format!("{FILL}; {CREATE} --to c --job one"))?;
    cluster.nodes[0].kill();
    shell.run(0, &format!("mv {} other", cluster.nodes[0].data_dir().display()))?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    shell
        .run(0, "for n in {1..60}; do etcdctl put k$n x; done; etcdctl compaction --physical 61")?;
    shell.run(0, &format!("{CREATE} --to c --job two"))?;
    for dir in ["c", "d"] {
        shell.says(2, &format!("etcd-manager backup export f.db --from {dir}"), "keys: 60")?;
    }
    let intruder = shell.json(1, &format!("{CREATE} --to c --job one --keep-last 1"))?;
    ensure_safety!(intruder["pruned"] == json!([]), "{intruder}");

    // Two installations of one application share their first keys.
    for (job, scheme, writes) in [("one", "http://", "x"), ("two", "", "y y")] {
        cluster.nodes[0].kill();
        shell.run(0, &format!("mv {} {job}", cluster.nodes[0].data_dir().display()))?;
        cluster.nodes[0].start()?;
        cluster.ready().await?;
        shell.run(0, &format!("{FILL}; for n in {writes}; do etcdctl put $n v; done"))?;
        shell.run(0, &format!("URL={scheme}${{URL#*//}}; {CREATE} --to e --job {job}"))?;
    }
    shell.run(2, "etcd-manager backup verify --from e").map(drop)
}

#[tokio::test]
async fn soak_a_backup_lands_despite_an_outage_object_lock_or_a_failed_test() -> Result<()> {
    let (s3, cluster) = (S3::start("127.0.0.1")?, Cluster::start(Kind::Real36, 1, &[]).await?);
    let mut shell = Shell::new(&cluster)?;
    shell.variables.insert("AWS_ENDPOINT_URL", s3.endpoint.clone());
    shell.run(0, &format!(r"mkdir .aws; printf '[default]\naws_access_key_id=tester\naws_secret_access_key={SECRET}\n' >.aws/credentials"))?;
    shell
        .run(0, "for n in {1..10}; do head -c 1000000 /dev/urandom | etcdctl put /big/$n; done")?;
    shell.run(5, &format!("{CREATE} --to s3://one/b"))?;
    let create = format!("{CREATE} --to s3://one/b --keep-last 1 --no-encryption");
    s3.fail("checksum")?;
    shell.run(0, &create)?;

    // The outage starts during the upload, and lasts until the command reports it.
    s3.fail("stall .db.zst")?;
    std::thread::scope(|scope| {
        let running = scope.spawn(|| shell.run(0, &format!("{create} >log")));
        let stalled = wait::until_blocking(READY, "the upload starts", || {
            std::fs::metadata(s3.file("stalled"))
        });
        s3.fail("down")?;
        let reported = wait::until_blocking(READY, "a retry is reported", || {
            shell.run(0, "grep ServiceUnavailable log")
        });
        s3.fail("")?;
        running.join().ok().context("it panicked")?.and(stalled).and(reported)
    })?;

    // This copy has no etcd-node next to it.
    shell.run(0, "cp $(type -P etcd-manager) .; etcdctl put last x")?;
    let untested = shell.json(1, &format!("./{create}"))?;
    ensure_safety!(
        untested["verification_level"].is_null() && untested["pruned"] == json!([]),
        "{untested}"
    );
    shell.says(0, "etcd-manager backup export e.db --from s3://one/b", "keys: 11")?;

    let first = shell.json(0, &format!("{create} --job cold"))?;
    s3.fail(&format!("archive {}", first["id"].as_str().context("id")?))?;
    ensure!(shell.json(0, &format!("{create} --job cold"))?["starts_epoch"] == true);
    shell
        .run(
            5,
            &format!(
                "STATE_DIRECTORY=/var/lib/etcd-manager-backup {CREATE} --to /var/tmp/etcd-backups"
            ),
        )
        .map(drop)
}
