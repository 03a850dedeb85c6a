//! Exit statuses of rejected commands (docs/commands/exit-codes.md). A rejected command changes nothing.

use anyhow::{Result, ensure};

use super::{apply, member_pids};
use crate::harness::{manager::Managed, phrases};

#[test]
fn invalid_arguments_exit_with_2_and_change_nothing() -> Result<()> {
    let managed = Managed::new(1, "")?;
    for wrong in [&["frobnicate"][..], &["apply", "--no-such-option"], &["restart"]] {
        let output = managed.run(wrong)?;
        assert_eq!(output.code, 2, "{wrong:?}: {output:?}");
        ensure!(output.out.is_empty() && !output.err.is_empty(), "{output:?}");
    }
    apply(&managed)?;
    let before = member_pids(&managed.status()?);
    for verb in ["restart", "stop", "start"] {
        let output = managed.run(&[verb, "nobody"])?;
        assert_eq!(output.code, 2, "{verb}: {output:?}");
        ensure!(output.err.contains("nobody"), "the error must name the missing user: {output:?}");
    }
    assert_eq!(member_pids(&managed.status()?), before);
    Ok(())
}

/// R6: a spec that keeps none of the voters is probably the wrong file.
#[test]
fn replacing_most_voters_at_once_exits_with_5_and_changes_nothing() -> Result<()> {
    let mut managed = Managed::new(3, "")?;
    apply(&managed)?;
    let before = managed.status()?;
    for _ in 0..3 {
        managed
            .ports
            .push((crate::harness::ports::Port::take()?, crate::harness::ports::Port::take()?));
    }
    managed.write_spec_of(&[3, 4, 5], "")?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    assert_eq!(output.code, 5, "{output:?}");
    ensure!(output.err.contains(&phrases::change::replaces_voters(3, 3)), "{output:?}");
    let (plain, verbose) = (managed.run(&["plan"])?, managed.run(&["plan", "--verbose"])?);
    ensure!(plain.code == 5 && !plain.out.contains("R6"), "{plain:?}");
    ensure!(
        verbose.code == 5 && verbose.out.contains(phrases::change::MASS_REPLACEMENT_RULE),
        "{verbose:?}"
    );
    managed.write_spec_of(&[0, 1, 2], "")?;
    apply(&managed)?;
    assert_eq!(member_pids(&managed.status()?), member_pids(&before), "nothing was restarted");
    Ok(())
}

#[test]
fn explain_prints_the_page_that_a_diagnostic_points_to() -> Result<()> {
    let managed = Managed::new(1, "[no-such-table]\n")?;
    let checked = managed.run(&["check"])?;
    assert_eq!(checked.code, 3, "{checked:?}");
    ensure!(checked.err.contains("`etcd-manager explain E-SPEC-03`"), "{checked:?}");
    let page = managed.run(&["explain", "E-SPEC-03"])?;
    assert_eq!(page.code, 0, "{page:?}");
    assert_eq!(page.out, include_str!("../../../../docs/errors/E-SPEC-03.md"));
    let cited = managed.run(&["explain", "docs/pki.md"])?;
    assert_eq!(cited.out, include_str!("../../../../docs/pki.md"));
    let named = managed.run(&["explain", "restore"])?;
    assert_eq!(named.out, include_str!("../../../../docs/handbook/restore.md"));
    let changes = managed.run(&["explain", "CHANGELOG.md#110"])?;
    ensure!(changes.out.starts_with("## 1.1.0"), "{changes:?}");
    let list = managed.run(&["explain"])?;
    assert_eq!(list.code, 0, "{list:?}");
    ensure!(list.out.lines().any(|line| line.starts_with("E-NODE-01 ")), "{list:?}");
    let unknown = managed.run(&["explain", "E-SPEC-99"])?;
    assert_eq!(unknown.code, 2, "{unknown:?}");
    ensure!(
        unknown.out.is_empty() && unknown.err.contains("`etcd-manager explain`"),
        "{unknown:?}"
    );
    Ok(())
}
