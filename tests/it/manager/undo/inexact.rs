//! A state that cannot be reached exactly is refused, and the alternatives that are offered work.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use base::{Clock as _, SystemClock};
use disk::RealDisk;

use super::{BACKUP, await_revision, created_by, delete_app, first, json_lines, keys, run, start};
use crate::harness::{manager::Managed, oracle::Kind, phrases};

/// The file in `copy` whose name contains both texts.
fn file(managed: &Managed, texts: [&str; 2]) -> Result<PathBuf> {
    let cluster = fs::read_dir(managed.root().join("copy"))?.flatten().map(|it| it.path());
    let mut files = cluster.flat_map(fs::read_dir).flatten().flatten();
    let found =
        files.find(|it| texts.iter().all(|text| it.file_name().to_string_lossy().contains(text)));
    Ok(found.with_context(|| format!("a file with {texts:?}"))?.path())
}

/// Expects a refusal, and returns the options that it offers after checking that they work.
fn alternatives(managed: &Managed, point: &str, code: i32) -> Result<Vec<String>> {
    let restore = "restore --from copy --prefix /app/";
    let output = run(managed, &format!("{restore} {point} --confirm it"), code)?;
    let offered = output.lines().filter(|line| line.starts_with("Nearest"));
    let offered: Vec<String> =
        offered.filter_map(|line| Some(line.split_once(": ")?.1.to_owned())).collect();
    for option in &offered {
        run(managed, &format!("{restore} {option} --dry-run"), 0)?;
    }
    Ok(offered)
}

#[tokio::test]
async fn missing_and_damaged_files_never_select_another_state() -> Result<()> {
    let (managed, mut api) = start(Kind::Ours, 1, BACKUP)?;
    // Revisions 2 to 5 get one delta each.
    let mut times = Vec::new();
    for number in 2..=5 {
        await_revision(&managed, api.put(&format!("/app/{number}"), "old").await?)?;
        times.push(humantime::format_rfc3339_millis(SystemClock.wall()).to_string());
    }
    run(&managed, "backup create", 0)?;
    await_revision(&managed, delete_app(&mut api).await?)?;
    disk::copy_tree(&managed.root().join("backups"), &managed.root().join("copy"))?;
    let at = |revision: usize| format!("--at {}", times[revision - 2]);
    let plan = |point: &str| -> Result<_> {
        let lines = json_lines(
            &managed,
            &format!("restore --from copy --prefix /app/ {point} --dry-run"),
            0,
        )?;
        Ok(first(&lines, "plan")?.clone())
    };
    assert_eq!(plan(&at(4))?["revision"], 4);
    ensure!(
        run(&managed, "restore --prefix /app/ --revision 6 --confirm it", 2)?
            .contains(phrases::restore::NO_KEY_HAS_PREFIX)
    );

    // An earlier backup and its deltas stand in for a damaged snapshot.
    let snapshot = file(&managed, ["-r5.", ".db.zst"])?;
    let intact = fs::read(&snapshot)?;
    disk::replace(&RealDisk, &snapshot, &vec![0; intact.len()])?;
    ensure!(plan("--revision 5")?["backup"].as_str().is_some_and(|id| id.ends_with("-r1")));
    disk::replace(&RealDisk, &snapshot, &intact)?;

    let delta = file(&managed, ["-r3.", ".delta"])?;
    disk::replace(&RealDisk, &delta, b"damage")?;
    let offered = alternatives(&managed, "--revision 4", 1)?;
    ensure!(offered[0] == "--revision 2" && offered[1].ends_with("-r5"), "{offered:?}");
    assert_eq!(alternatives(&managed, &at(4), 1)?, offered);
    fs::remove_file(&delta)?;
    assert_eq!(alternatives(&managed, "--revision 4", 2)?, offered);
    assert_eq!(alternatives(&managed, &at(4), 2)?, offered);
    assert_eq!(alternatives(&managed, &at(3), 2)?, offered);
    assert_eq!(keys(&mut api).await?.len(), 0);

    let refused = run(&managed, "backup diff --from copy --since 4", 2)?;
    ensure!(refused.contains("--since 2"), "{refused}");
    let diff = json_lines(&managed, "backup diff --from copy", 0)?;
    assert_eq!(
        [&first(&diff, "gap")?["first_revision"], &first(&diff, "gap")?["last_revision"]],
        [3, 3]
    );
    assert_eq!(created_by(&managed, &first(&diff, "deletion")?["command"])?, 4);
    Ok(())
}
