//! Lets the agent write its certificates in a directory that its systemd unit makes read-only.

use std::path::Path;

use crate::environment::CONFIG_DIR;

pub(crate) const DROP_IN: &str = "/etc/systemd/system/etcd-manager.service.d/certificates.conf";
/// The directories of `ProtectSystem=full`.
const READ_ONLY: [&str; 4] = ["/etc", "/usr", "/boot", "/efi"];

/// The text of [`DROP_IN`], or `None` if the agent can write to `pki` without it.
pub(super) fn drop_in(pki: &Path) -> Option<String> {
    let is_protected = READ_ONLY.iter().any(|dir| pki.starts_with(dir));
    (is_protected && !pki.starts_with(CONFIG_DIR)).then(|| {
        // A JSON string is also a quoted word of a unit file.
        let word = serde_json::json!(format!("-{}", pki.display()).replace('%', "%%"));
        format!("# Added by `etcd-manager join`.\n[Service]\nReadWriteDirectories={word}\n")
    })
}
