//! Finds the settings of a node that its binary would ignore.

use base::{
    flags::{FEATURE_GATES, Flag, Gap, Ignored, Settings, setting},
    versions::{NodeVersion, Program},
};

use crate::{
    cluster::NodeSpec,
    flags::is_new,
    tls::{RESTRICT_PEERS, peers},
};

/// Settings that have their effect whether or not the binary reads them. The manager connects with
/// this key pair.
const ALWAYS_EFFECTIVE: [&str; 2] = ["client-cert-file", "client-key-file"];

/// A setting in the spec that will have no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IgnoredSetting {
    /// The key as the spec writes it.
    pub key: String,
    /// False if earlier builds accepted the setting, in which case it only causes a warning.
    pub is_error: bool,
    pub text: String,
    pub remedy: String,
}

impl NodeSpec {
    /// The flags in the spec that `program` does not honour. Built-in defaults are not reported.
    #[must_use]
    pub fn ignored_settings(&self, program: Program) -> Vec<IgnoredSetting> {
        let ignored = program.translate(&self.flags).ignored.into_iter();
        ignored
            .filter(|ignored| !ALWAYS_EFFECTIVE.contains(&ignored.name.as_str()))
            .filter_map(|ignored| match self.flag_keys.get(&ignored.name) {
                Some(key) => Some(describe(program, key, &ignored)),
                None => (ignored.name == peers::FLAG).then(|| unrestricted_peers(program)),
            })
            .collect()
    }
}

fn unrestricted_peers(program: Program) -> IgnoredSetting {
    IgnoredSetting {
        key: RESTRICT_PEERS.to_owned(),
        is_error: true,
        text: format!("[tls] {RESTRICT_PEERS} has no effect on {program}: it needs etcd 3.4"),
        remedy: format!(
            "set `binary` to a later version, or set `{RESTRICT_PEERS} = false` and restrict the peer port with a firewall"
        ),
    }
}

fn describe(program: Program, key: &str, ignored: &Ignored) -> IgnoredSetting {
    let Ignored { name, value, gap } = ignored;
    let gate = setting(name).and_then(Flag::gate);
    let what = match (key, gate) {
        (FEATURE_GATES, Some(gate)) => format!("`{}={value}` in `{key}`", gate.name),
        (FEATURE_GATES, None) => format!("`{value}` in `{key}`"),
        _ if *gap == Gap::Value => format!("`{key} = {value:?}`"),
        _ => format!("`{key}`"),
    };
    let alone = Settings::from([(name.clone(), value.clone())]);
    let is_honoured =
        |it: &NodeVersion| Program::OURS.following(*it).translate(&alone).ignored.is_empty();
    let honoured_from = NodeVersion::ALL.into_iter().find(is_honoured).filter(|_| program.is_ours);
    let (why, otherwise) = match gap {
        Gap::AddedIn(version) => (
            format!("etcd {version} added it"),
            format!(", or set `binary` to stock etcd {version} or later"),
        ),
        Gap::Removed if name == "member-list-requires-auth" => {
            ("only etcd-node has it; current etcd always requires a user".to_owned(), String::new())
        }
        Gap::Removed => ("only earlier versions of etcd have it".to_owned(), String::new()),
        Gap::Value => ("that value is not supported".to_owned(), String::new()),
        Gap::NoEffect => match honoured_from {
            Some(version) => (
                format!("it needs version {version}"),
                format!(", or set `etcd-version` to \"{version}\" or later"),
            ),
            None => ("`etcd-node --help` gives the reason".to_owned(), String::new()),
        },
    };
    IgnoredSetting {
        key: key.to_owned(),
        is_error: is_new(key, value),
        text: format!("{what} has no effect on {program}: {why}"),
        remedy: format!("remove it from this node's flags and from [defaults.flags]{otherwise}"),
    }
}
