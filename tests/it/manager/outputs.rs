//! Snapshots of the text that the main commands print. `UPDATE_EXPECT=1` rewrites the files in
//! tests/it/expect. The snapshots of plans are in src/manager/plan/expect.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::{manager::Managed, wait};

/// Replaces each word that contains a digit, except the node's name, with `#`. Column widths depend
/// on those words, so runs of spaces are collapsed.
fn mask(text: &str) -> String {
    let mask_word = |word| {
        let word: &str = word;
        let is_name = word.trim_matches(|letter: char| letter.is_ascii_punctuation()) == "n1";
        if !is_name && word.contains(|letter: char| letter.is_ascii_digit()) { "#" } else { word }
    };
    let mask_line = |line| str::split_whitespace(line).map(mask_word).collect::<Vec<_>>().join(" ");
    text.lines().map(mask_line).map(|line| line + "\n").collect()
}

/// Runs each command, which must exit with the given status, and returns the masked transcript.
fn transcript(managed: &Managed, commands: &[(&str, i32)]) -> Result<String> {
    let root = managed.root().display().to_string();
    let mut text = String::new();
    for (command, code) in commands {
        let output = managed.ended(&command.split(' ').collect::<Vec<_>>(), *code)?;
        text += &format!("$ etcd-manager {command}\n{}\n", mask(&output.replace(&root, "DIR")));
    }
    Ok(text)
}

#[test]
fn commands_without_a_cluster_match_their_snapshot() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let commands = [
        ("check", 0),
        ("status", 4),
        ("archives list", 0),
        ("member remove n7", 2),
        ("member remove n1", 5),
        ("destroy --confirm it", 0),
    ];
    golden::assert_golden("tests/it/expect/no_cluster.txt", &transcript(&managed, &commands)?);
    Ok(())
}

#[test]
fn commands_on_a_running_cluster_match_their_snapshot() -> Result<()> {
    let managed = Managed::new(1, "")?;
    managed.ended(&["apply"], 0)?;
    wait::until_blocking(Duration::from_secs(30), "the cluster has converged", || {
        let status = managed.status()?;
        ensure!(status["converged"] == true, "{status:#}");
        anyhow::Ok(())
    })?;
    let commands = [
        ("status", 0),
        ("member list", 0),
        ("plan", 0),
        ("pause --reason repairs", 0),
        ("restart n1", 5),
        ("resume", 0),
        ("destroy", 5),
        ("destroy --confirm it", 0),
        ("status", 0),
        ("archives list", 0),
        ("archives purge --keep 1 --yes", 0),
    ];
    golden::assert_golden("tests/it/expect/one_node.txt", &transcript(&managed, &commands)?);
    Ok(())
}
