//! Finds SysV init scripts that start etcd, and generates the manager's replacement.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    boot::{marks::is_own_service_file, service::Service},
    host::HostSettings,
};

/// Directories of init scripts. One is often a symlink to the other.
const DIRS: [&str; 2] = ["/etc/init.d", "/etc/rc.d/init.d"];
/// Larger files are not read as init scripts.
const SCRIPT_BYTES_MAX: u64 = 64 * 1024;
/// The packaged script.
const OWN: &str = include_str!("../../../../sysvinit/etcd");
/// The part of the packaged script that reads settings files. A replacement omits it, because those
/// files belong to the original script.
const SETTINGS: &str = r#"for etc in /etc/default/etcd /etc/sysconfig/etcd /etc/etcd-manager/service.conf; do
    # An editor on Windows ends lines with a carriage return as well.
    [ ! -r "$etc" ] || eval "$(tr -d '\r' <"$etc")"
done
"#;

/// Finds scripts, other than the manager's, that mention `data_dir`. With `may_guess`, also finds
/// one that is named `etcd` and mentions no other data directory.
pub(crate) fn of_others(data_dir: &Path, may_guess: bool) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> =
        DIRS.iter().flat_map(|dir| scripts(dir, data_dir, may_guess)).collect();
    found.sort();
    found.dedup();
    found
}

fn scripts(directory: &str, data_dir: &Path, may_guess: bool) -> Vec<PathBuf> {
    let Ok(items) = fs::read_dir(directory) else { return Vec::new() };
    let data_dir = data_dir.to_string_lossy();
    let is_meant = |path: &PathBuf| {
        let is_small =
            fs::metadata(path).is_ok_and(|it| it.is_file() && it.len() <= SCRIPT_BYTES_MAX);
        let Some(text) = is_small.then(|| fs::read_to_string(path).ok()).flatten() else {
            return false;
        };
        // The literal path may be only a prefix, as in `$DATA_DIR/etcd`.
        let may_be_it = |dir: &&str| Path::new(data_dir.as_ref()).starts_with(dir);
        let is_open = may_guess && path.ends_with("etcd") && data_dirs(&text).iter().all(may_be_it);
        !is_own_service_file(&text) && (is_open || names(&text, &data_dir))
    };
    let paths = items.flatten().filter_map(|item| fs::canonicalize(item.path()).ok());
    paths.filter(is_meant).collect()
}

/// The literal data directory paths in a script.
fn data_dirs(text: &str) -> Vec<&str> {
    let marks = ["data-dir", "DATA_DIR"].into_iter().flat_map(|mark| text.match_indices(mark));
    let dirs = marks.filter_map(|(at, mark)| {
        let rest = text.get(at + mark.len()..)?.trim_start_matches(['=', ' ', '"', '\'']);
        let is_end = |it: char| it.is_whitespace() || ['"', '\'', '\\', ';'].contains(&it);
        let dir = rest.split(is_end).next()?.trim_end_matches('/');
        (dir.starts_with('/') && !dir.contains('$')).then_some(dir)
    });
    dirs.collect()
}

/// Whether `text` contains `path` itself, not just a longer path that starts with it.
pub(crate) fn names(text: &str, path: &str) -> bool {
    let goes_on = |it: char| it.is_alphanumeric() || ['_', '-', '.', '/'].contains(&it);
    text.match_indices(path).any(|(at, _)| {
        let rest = text.get(at + path.len()..).unwrap_or_default();
        !rest.trim_start_matches('/').starts_with(goes_on)
    })
}

/// Whether one of the manager's own init scripts is installed.
pub(crate) fn is_agent_started() -> bool {
    let is_own = |path: PathBuf| {
        let is_small =
            fs::metadata(&path).is_ok_and(|it| it.is_file() && it.len() <= SCRIPT_BYTES_MAX);
        is_small && fs::read_to_string(path).is_ok_and(|text| is_own_service_file(&text))
    };
    let scripts = DIRS.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    scripts.map(|item| item.path()).any(is_own)
}

/// Generates the replacement for `script`, which starts this agent's binary with `arguments`.
pub(crate) fn own(
    settings: &HostSettings,
    service: &Service,
    script: &Path,
    arguments: &str,
) -> String {
    let name = script.file_name().unwrap_or_default().to_string_lossy();
    let own = [
        (
            SETTINGS,
            "# All settings are in this script. The original script's settings files are not read.\n"
                .to_owned(),
        ),
        ("\nNAME=etcd\n", format!("\nNAME={name}\n")),
        ("subsys/etcd\n", format!("subsys/{name}\n")),
        ("# Provides:          etcd\n", format!("# Provides:          {name}\n")),
        ("DAEMON=/usr/bin/etcd-manager\n", format!("DAEMON={}\n", settings.manager.display())),
        ("DAEMON_ARGS='--auto'", format!("DAEMON_ARGS='{arguments}'")),
    ];
    own.iter().fold(service.rename_in(OWN), |text, (packaged, own)| text.replace(packaged, own))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot::replaced::settings_below;

    #[test]
    fn a_longer_path_does_not_match_its_prefix() {
        assert!(names("ETCD_OPTS=\"--data-dir=/data/etcd \\\n", "/data/etcd"));
        assert!(
            names("--data-dir /data/etcd/\n", "/data/etcd") && names("'/data/etcd'", "/data/etcd")
        );
        assert!(
            !names("--data-dir=/data/etcd2", "/data/etcd") && !names("/data/etcd/x", "/data/etcd")
        );
    }

    #[test]
    fn a_script_names_its_data_dir_or_leaves_it_to_variables() {
        let dirs = |text| data_dirs(text);
        assert_eq!(dirs("--data-dir=/data/etcd/ \\\n--x"), ["/data/etcd"]);
        assert_eq!(dirs("ETCD_DATA_DIR=\"/srv/e\"\n-data-dir /srv/f"), ["/srv/f", "/srv/e"]);
        assert_eq!(dirs("--data-dir=$DIR/etcd --data-dir=/d/$NAME"), [""; 0]);
    }

    #[test]
    fn our_script_starts_the_agent_that_runs() {
        let settings = settings_below(Path::new("/srv"));
        let service = Service::of_cluster("events");
        let own = own(&settings, &service, Path::new("/etc/init.d/etcd3"), "--file /srv/c.toml");
        assert!(!own.contains("/etc/default/etcd"), "{own}");
        for line in [
            "NAME=etcd3",
            "PIDFILE=/var/run/etcd-manager-events.pid",
            "DAEMON=/opt/em/etcd-manager",
            "DAEMON_ARGS='--file /srv/c.toml'",
            "LOCKFILE=/var/lock/subsys/etcd3",
        ] {
            assert!(own.lines().any(|it| it == line), "{line}");
        }
    }
}
