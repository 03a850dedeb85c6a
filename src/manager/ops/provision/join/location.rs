//! Chooses the path from which the service runs the programs.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

/// Where `join` copies a program that the service cannot run in place.
pub(super) const COPY: &str = "/usr/local/bin/etcd-manager";
/// SELinux does not let systemd run programs from these, and some are emptied at boot.
const PERSONAL: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];

/// Whether the program exists and every user can reach it. Modes under `/usr` are deliberate.
pub(super) fn is_reachable(program: &Path) -> bool {
    let is_open = |path: &Path| fs::metadata(path).is_ok_and(|it| it.mode() & 0o001 != 0);
    if program.starts_with("/usr") { program.exists() } else { program.ancestors().all(is_open) }
}

pub(super) fn is_suitable(program: &Path, is_systemd: bool) -> bool {
    let is_personal = is_systemd && PERSONAL.iter().any(|dir| program.starts_with(dir));
    !is_personal && is_reachable(program)
}

/// The program in the agent's unit or the init script.
pub(super) fn program_in(text: &str) -> Option<&str> {
    text.lines().find_map(|line| {
        let value = line.strip_prefix("ExecStart=").or_else(|| line.strip_prefix("DAEMON="))?;
        value.split(' ').next().filter(|it| it.starts_with('/') && it.ends_with("/etcd-manager"))
    })
}

/// Changes the program in a unit or the init script, and keeps any edits.
pub(super) fn relocate(text: &str, from: &str, to: &str) -> String {
    let text = text.replace(&format!("{from} agent"), &format!("{to} agent"));
    text.replace(&format!("DAEMON={from}"), &format!("DAEMON={to}"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_program_of_a_service_is_found_and_replaced() {
        let unit = include_str!("../../../../../systemd/etcd-manager.service");
        for text in [unit, include_str!("../../../../../sysvinit/etcd")] {
            let moved = relocate(text, program_in(text).unwrap(), COPY);
            assert_eq!(moved, text.replace("/usr/bin/etcd-manager", COPY));
        }
        assert_eq!(program_in("ExecStart=/opt/wrapper etcd-manager agent"), None);
    }

    #[test]
    fn private_temporary_and_missing_paths_are_unsuitable() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("bin");
        fs::create_dir_all(&inner).unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o750)).unwrap();
        assert!(!is_suitable(&inner, false));
        assert!(!is_suitable(Path::new("/tmp"), true));
        assert!(!is_suitable(Path::new("/usr/missing"), true));
        assert!(is_suitable(Path::new("/bin/sh"), true));
    }
}
