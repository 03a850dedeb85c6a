//! The control entries of release 5c026af. `production.rs` reads its other golden files.

use crate::golden::Golden;

const GOLDEN: Golden = Golden("5c026af");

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
    (13, "trust/host-removed trust/issuer trust/revoked"),
    (14, "order/convert recovery/attested recovery/imaged spec"),
];

#[test]
fn entries_are_written_with_the_same_bytes() {
    GOLDEN.assert_entries(&["production", "stock"], KINDS);
}
