//! Reports the comparison of the voters' hashes.

use agent::doctor::{Check, Finding};
use host::problem::Problem;
use verdict::Agreement;

use crate::endpoints::view::{ClusterView, divergence};

/// The confirmed differences, or else how far the comparison got.
pub(super) async fn compare(view: &ClusterView) -> Result<Finding, Vec<Problem>> {
    let remedy = "pass the URLs of all voters themselves, and a user with the role `root`. Repair any unhealthy voter. If a compaction has interfered, run `doctor` again";
    let not_checked = |text: &str| Ok(Finding::not_checked(Check::Cluster, text, remedy));
    let Some((agreement, comparison)) = view.hash_poll().agreement().await else {
        return not_checked("the members' hashes could not all be compared");
    };
    let at = format!("at revision {}", comparison.revision);
    let same = |names: Vec<String>| format!("{} have the same hash {at}", names.join(", "));
    match agreement {
        Agreement::All(names) => Ok(Finding::passed(Check::Cluster, same(names))),
        Agreement::Reachable(names) => {
            not_checked(&format!("{}, but not every voter was compared", same(names)))
        }
        Agreement::Differs(outvoted) => {
            let evidence = format!("{at}, {}", comparison.lines().join("; "));
            Err(divergence(outvoted.as_deref(), &evidence))
        }
    }
}
