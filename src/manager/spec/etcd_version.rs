//! `[cluster] etcd-version`: the version of etcd that the cluster runs. It reaches `etcd-node` as a
//! setting of its launch. The planner compares it with the versions of stock binaries.

use base::versions::NodeVersion;

use crate::{
    diagnostic::{Code, Report},
    raw::Section,
};

/// The name of both the key and `etcd-node`'s flag.
pub(crate) const ETCD_VERSION: &str = "etcd-version";

pub(crate) fn read(cluster: &Section, report: &mut Report<'_>) -> Option<NodeVersion> {
    let given = cluster.text(ETCD_VERSION)?;
    let version = given.value.parse().ok();
    if version.is_none() {
        let reason = format!("unsupported `{ETCD_VERSION}` {:?}", given.value);
        let remedy = "use \"3.5\", \"3.6\" or \"3.7\", without a patch number. For an older stock etcd, remove the key";
        report.error(Code::OutOfRange, &given.span, reason, remedy);
    }
    version
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{ClusterSpec, Launch, Lineage, SpecErrors, launch, parse_draft};

    fn draft(lines: &str) -> Result<ClusterSpec, SpecErrors> {
        let text =
            format!("[cluster]\nname = 'c'\n{lines}\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n");
        parse_draft("/c.toml".as_ref(), &text).map(|loaded| loaded.spec)
    }

    fn launch_of(lines: &str) -> Launch {
        let spec = draft(lines).unwrap();
        let lineage = Lineage::first(&spec, uuid::Uuid::nil());
        launch(&spec, &spec.nodes[0], &lineage, Path::new("/bin/etcd-manager"))
    }

    #[test]
    fn only_a_spec_with_the_key_passes_it() {
        let (plain, keyed) = (draft("").unwrap(), draft("etcd-version = '3.6'").unwrap());
        assert_eq!((plain.etcd_version, keyed.etcd_version), (None, Some(NodeVersion::V3_6)));
        assert_eq!(launch_of("").etcd_version(), None);
        let changes = launch_of("").changes(&launch_of("etcd-version = '3.6'"));
        assert!(changes.len() == 1 && changes[0].is_of_program(), "{changes:?}");
        assert_eq!(changes[0].to_string(), "etcd-version unset -> 3.6");
    }

    #[test]
    fn other_values_and_locations_are_rejected() {
        for value in ["'3.4'", "'3.8'", "'3.7.1'", "''", "3.7"] {
            let errors = draft(&format!("etcd-version = {value}")).unwrap_err();
            assert_eq!(errors.diagnostics[0].line, 3, "{errors}");
        }
        let errors = draft("[defaults.flags]\netcd-version = '3.7'").unwrap_err();
        assert!(errors.to_string().contains("under [cluster]"), "{errors}");
    }

    #[test]
    fn max_learners_needs_3_6() {
        for (version, is_valid) in [("3.5", false), ("3.6", true), ("3.7", true)] {
            let lines = format!("etcd-version = '{version}'\n[defaults.flags]\nmax-learners = 2");
            assert_eq!(draft(&lines).is_ok(), is_valid, "{version}");
        }
    }
}
