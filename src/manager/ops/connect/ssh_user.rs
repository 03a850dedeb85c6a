//! Remembers the user of `--ssh` for each cluster, so that advice can name it. The users have their
//! own file, because 1.3 rejects unknown keys in the contexts file.

use std::{fs, path::PathBuf};

use disk::{Disk, RealDisk};

use super::context;

/// Each line has a cluster and its user, with the most recent first.
fn path() -> Option<PathBuf> {
    Some(context::path()?.with_extension("ssh-users"))
}

fn read() -> String {
    path().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
}

fn entries(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_once('\t'))
}

fn with_entry(text: &str, cluster: &str, user: &str) -> String {
    let others = entries(text).filter(|(name, _)| *name != cluster);
    let all = std::iter::once((cluster, user)).chain(others);
    all.map(|(name, user)| format!("{name}\t{user}\n")).collect()
}

fn choose<'a>(text: &'a str, cluster: &str, of_tunnel: Option<&'a str>) -> Option<&'a str> {
    let own = entries(text).find(|(name, _)| *name == cluster).map(|(_, user)| user);
    own.or(of_tunnel).or_else(|| entries(text).next().map(|(_, user)| user))
}

/// Records a user who has logged in. Errors are ignored, because only advice depends on the file.
pub(crate) fn remember(cluster: &str, user: &str) {
    let Some(path) = path() else { return };
    drop(RealDisk.create_dir_all(path.parent().unwrap_or(&path)));
    drop(disk::replace(&RealDisk, &path, with_entry(&read(), cluster, user).as_bytes()));
}

/// The cluster's user, else that of its context's tunnel, else the last one for any cluster.
pub fn known(cluster: &str) -> Option<String> {
    let contexts = context::load().ok();
    let saved = contexts.as_ref().and_then(|all| all.first(|it| it.cluster_name() == cluster));
    choose(&read(), cluster, saved.and_then(|it| it.ssh.as_deref())).map(str::to_owned)
}

/// The `--ssh` option for an advised command.
pub fn option(cluster: &str) -> String {
    format!("--ssh {}", base::shell::word(known(cluster).as_deref().unwrap_or("root")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_user_of_its_own_cluster_first() {
        assert_eq!(choose("", "prod", None), None);
        let mut text = String::new();
        for (cluster, user) in [("prod", "root"), ("prod", "admin"), ("test", "ann")] {
            text = with_entry(&text, cluster, user);
        }
        assert_eq!(text.lines().count(), 2);
        assert_eq!(choose(&text, "prod", Some("jump")), Some("admin"));
        assert_eq!(choose(&text, "new", Some("jump")), Some("jump"));
        assert_eq!(choose(&text, "new", None), Some("ann"));
    }
}
