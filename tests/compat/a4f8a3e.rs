//! The control entries of release a4f8a3e. `production.rs`, `stable.rs` and `tests/it` read its other
//! golden files.

use crate::golden::Golden;

const GOLDEN: Golden = Golden("a4f8a3e");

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
         recovery/closed recovery/installed recovery/open recovery/staged",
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
    (16, "spec trust/ca-stored"),
    (17, "drain/advance drain/lock spec"),
];

#[test]
fn entries_are_written_with_the_same_bytes() {
    GOLDEN.assert_entries(&["production", "stock"], KINDS);
}
