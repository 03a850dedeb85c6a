//! Messages about network faults and changed addresses.

pub(crate) const LARGE_PACKETS: &str = "large packets are probably dropped";
pub(crate) const SOURCE_NOT_CERTIFIED: &str = "which its peer certificate lacks";
