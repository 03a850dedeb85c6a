//! Messages about network faults and changed addresses.

pub(crate) const LARGE_PACKETS: &str = "large packets are probably dropped";
pub(crate) const SOURCE_NOT_CERTIFIED: &str = "which its peer certificate lacks";
pub(crate) const OLD_CLUSTER_ANSWERS: &str = "the old cluster may still be running";
pub(crate) const OTHER_MACHINE: &str = "but the spec gives it the nodes of";
