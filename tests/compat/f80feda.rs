//! The control entries and the open choices of release f80feda. `testdata/README.md` names the tests
//! of its other golden files.

use spec::{RecoveryMode, choices};

use crate::golden::Golden;

const GOLDEN: Golden = Golden("f80feda");

/// The kinds of entries in the logs, by the version that they were written with.
const KINDS: &[(u32, &str)] = &[
    (
        1,
        "goal/converge goal/restart goal/stop happened intent lineage-formed lineage-prepared \
         lineage-started member-seen outcome settled/reached",
    ),
    (
        2,
        "agent joined left order-done order/archive order/move-leader order/start order/stop \
         promoted reign",
    ),
    (3, "paused resumed"),
    (6, "trial trial-ended/kept"),
    (
        7,
        "auto-replaced goal/converge order/accept order/fence order/image order/install \
         order/stage recovery/accepted recovery/attested recovery/begin recovery/chosen \
         recovery/closed recovery/installed recovery/open recovery/staged spec",
    ),
    (9, "backup/taken backup/verified recovery/begin"),
    (
        12,
        "divergence/examined divergence/found divergence/resolved recovery/flushed \
         recovery/salvaged recovery/verified",
    ),
    (13, "trust/host-removed trust/issuer"),
    (14, "order/convert recovery/attested recovery/imaged spec"),
    (15, "accounts auth-awaited defragmentation trust/holder-revoked trust/registered"),
    (16, "trust/ca-stored"),
    (17, "drain/advance drain/lock"),
    (18, "hung-restart"),
    (19, "spec"),
    (20, "trust/offboarding"),
];

#[test]
fn entries_are_written_with_the_same_bytes() {
    GOLDEN.assert_entries(&["production", "stock", "choices", "offboard"], KINDS);
}

#[test]
fn an_unfinished_offboard_is_still_on_record() {
    let run = GOLDEN.state_of("offboard").trust.offboarding.unwrap();
    assert_eq!(run.name.as_deref(), Some("former"));
}

#[test]
fn a_spec_with_open_choices_keeps_its_meaning_and_is_migrated() {
    let recorded = GOLDEN.state_of("choices").spec.unwrap();
    let stored = spec::parse(recorded.source.as_ref(), &recorded.text).unwrap();
    let spec = &stored.spec;
    assert_eq!((spec.recovery.mode, spec.recovery.loss_max), (RecoveryMode::Auto, 10_000));
    assert!(spec.nodes[0].serves_plaintext());
    assert_eq!(choices::check(&stored, None).unwrap_err().diagnostics.len(), 2);

    let migrated = choices::write_out(&stored).unwrap();
    choices::check(&migrated, None).unwrap();
    assert!(migrated.spec.means_the_same(spec), "{}", migrated.text);
}
