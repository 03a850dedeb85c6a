//! Lists the copies of stock etcd that a host has.

use std::{collections::BTreeMap, path::PathBuf};

use spec::ClusterSpec;

use super::shell::{SCRIPT_MAX, Shell, SshError};
use crate::provision::digests::{self, BinaryDigest};

/// Prints the architecture, and then a line for each argument.
const LIST: &str = r#"
uname -m
for file; do if [ -f "$file" ]; then sha256sum <"$file"; else echo none; fi; done"#;

/// The digests of those binaries of the spec that one host has.
#[derive(Debug, Clone, Default)]
pub(super) struct Binaries {
    pub(super) architecture: String,
    pub(super) sha256: BTreeMap<PathBuf, String>,
}

impl Binaries {
    pub(super) async fn list(spec: &ClusterSpec, shell: &Shell) -> Result<Self, SshError> {
        let paths = spec.stock_binaries();
        if paths.is_empty() {
            return Ok(Self::default());
        }
        let names = Vec::from_iter(paths.iter().map(|it| it.to_string_lossy()));
        let names = Vec::from_iter(names.iter().map(|it| &**it));
        let output = shell.run(LIST, &names, &[], SCRIPT_MAX).await?;
        let mut words = output.lines().map(|line| line.split(' ').next().unwrap_or_default());
        let architecture = words.next().unwrap_or_default().to_owned();
        let found = paths.into_iter().zip(words);
        let found = found.filter_map(|(path, it)| Some((path.into(), digests::sha256(it).ok()?)));
        Ok(Self { architecture, sha256: found.collect() })
    }

    pub(super) fn digests(&self) -> impl Iterator<Item = BinaryDigest> {
        self.sha256.iter().map(|(path, sha256)| BinaryDigest {
            path: path.clone(),
            architecture: self.architecture.clone(),
            sha256: sha256.clone(),
        })
    }
}
