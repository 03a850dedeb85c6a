//! `--copy` for the files that only a node reads, such as its own certificates. They can differ from
//! host to host, belong to the node's user, and are never kept on the workstation.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use agent::rebuild_check::node_files;
use spec::{ClusterSpec, tls::bare};

use super::{
    files::{self, Kind, Upload},
    programs::Program,
};
use crate::outcome::{Failure, USAGE};

/// The files that the nodes of one host read, or those of any host.
pub(super) fn paths(spec: &ClusterSpec, host: Option<&str>) -> BTreeSet<PathBuf> {
    let nodes = spec.nodes.iter().filter(|it| host.is_none_or(|host| bare(host) == bare(&it.host)));
    nodes.flat_map(|node| node_files(spec, node)).collect()
}

/// Resolves `FILE`, `FILE=PATH` or `FILE=HOST:PATH` to the local file, the host and the path there.
/// `None` unless it names exactly one file of a node.
fn resolve<'a>(
    spec: &ClusterSpec,
    argument: &'a str,
) -> Option<(&'a str, Option<&'a str>, PathBuf)> {
    let (local, host, named) = match argument.rsplit_once('=') {
        Some((local, to)) if to.starts_with('/') => (local, None, Some(PathBuf::from(to))),
        Some((local, to)) => {
            let (host, path) = to.split_once(":/")?;
            (local, Some(bare(host)), Some(Path::new("/").join(path)))
        }
        None => (argument, None, None),
    };
    let mut all = paths(spec, host);
    all.retain(|path| {
        named
            .as_ref()
            .map_or_else(|| path.file_name() == Path::new(local).file_name(), |it| it == path)
    });
    all.pop_first().filter(|_| all.is_empty()).map(|path| (local, host, path))
}

/// Reads the file of a `--copy`. `None` if it is not meant for a node.
pub(super) fn read(spec: &ClusterSpec, argument: &str) -> Option<Result<Upload, Failure>> {
    let (local, host, path) =
        resolve(spec, argument).filter(|_| files::resolve(spec, argument).is_err())?;
    let kind = Kind::NodeFile(host.and_then(|host| index_of(spec, host)));
    let upload = |bytes| Upload { path, kind, content: Program::new(bytes), stored: None };
    let unusable = |error| Failure::new(USAGE, format!("cannot copy {argument}: {error}"));
    Some(disk::read_small(local).map(upload).map_err(unusable))
}

/// The position of the host's first node in the spec.
fn index_of(spec: &ClusterSpec, host: &str) -> Option<usize> {
    spec.nodes.iter().position(|node| bare(&node.host) == bare(host))
}

/// The uploads for one host. A file for that host takes precedence over one for all hosts.
pub(super) fn select<'a>(
    spec: &ClusterSpec,
    uploads: &'a [Upload],
    host: &str,
) -> Result<Vec<&'a Upload>, files::FileError> {
    let mut selected = Vec::new();
    for path in paths(spec, Some(host)) {
        let of = |to| {
            Vec::from_iter(
                uploads.iter().filter(|it| it.path == path && it.kind == Kind::NodeFile(to)),
            )
        };
        let own = Some(of(index_of(spec, host))).filter(|it| !it.is_empty());
        match own.unwrap_or_else(|| of(None))[..] {
            [] => {}
            [upload] => selected.push(upload),
            _ => return Err(files::FileError::Ambiguous(path)),
        }
    }
    Ok(selected)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> ClusterSpec {
        let text = "[cluster]\nname = 'a'\n[tls]\nmode = 'files'\ncert-file = '/{node}/cert'\n\
            key-file = '/key'\ntrusted-ca-file = '/ca'\n\
            [[node]]\nname = 'm'\nhost = 'one'\n[[node]]\nname = 'n'\nhost = 'fd00::2'\n";
        spec::parse("/cluster.toml".as_ref(), text).unwrap().spec
    }

    #[test]
    fn a_file_is_named_by_its_name_its_path_or_its_host_and_path() {
        let spec = spec();
        assert_eq!(resolve(&spec, "d/ca"), Some(("d/ca", None, "/ca".into())));
        assert_eq!(resolve(&spec, "x=/n/cert"), Some(("x", None, "/n/cert".into())));
        assert_eq!(resolve(&spec, "x=[fd00::2]:/key"), Some(("x", Some("fd00::2"), "/key".into())));
        for argument in ["cert", "x=/other", "x=one:/n/cert", "x=three:/key"] {
            assert_eq!(resolve(&spec, argument), None, "{argument}");
        }
    }

    #[test]
    fn a_host_gets_only_its_own_files_and_only_those_replace_one() {
        let upload = |path: &str, to, bytes: &[u8]| Upload {
            path: path.into(),
            kind: Kind::NodeFile(to),
            content: Program::new(bytes.to_vec()),
            stored: None,
        };
        let all = [
            upload("/key", None, b"all"),
            upload("/key", Some(0), b"one"),
            upload("/m/cert", None, b"m"),
        ];
        let got = |host| {
            Vec::from_iter(
                select(&spec(), &all, host).unwrap().iter().map(|it| it.content.bytes.clone()),
            )
        };
        assert_eq!(got("one"), [&b"one"[..], b"m"]);
        assert_eq!(got("[fd00::2]"), [b"all"]);
        assert!(
            all[0].is_needed(Some("other")).is_err() && all[1].is_needed(Some("other")).unwrap()
        );
    }
}
