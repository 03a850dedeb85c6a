//! Examines the spec's files on a host, and copies those of `--copy` there.

use std::{fs, path::Path};

use base::versions;
use bucket::{Selection, Variables};
use disk::Disk;
use spec::ClusterSpec;

use super::{
    binaries,
    files::{self, FileError, Kind, Upload},
    install::STAGE,
    installed::Binaries,
    node_files,
    programs::Program,
    shell::{COPY_MAX, SCRIPT_MAX, Shell, SshError},
    survey::Survey,
    tarball,
};
use crate::{
    host_files::is_copy,
    outcome::{Failure, USAGE},
    provision::{
        enrol::{ledger::Ledger, tokens::shown},
        workstation::{copies_of, pki_of},
    },
    session::Session,
};

const CONFIG: &str = "/etc/etcd-manager/agent.toml";
const CHECKSUM: &str = r#"[ ! -e "$1" ] || sha256sum <"$1""#;
/// Runs a binary that is already on the host, without privileges. A failure is left to the agent.
const VERSION: &str = r#"timeout 20 chroot --userspec=65534:65534 / "$1" --version || true"#;
/// Runs a temporary copy of a binary. etcd before 3.5 needs the variable on aarch64.
const TRY: &str = r#"
export ETCD_UNSUPPORTED_ARCH=arm64
store etcd "$2" "$3"
chmod 755 "$stage/etcd"
"$stage/etcd" --version </dev/null || { echo "the file for $4 does not run on this host" >&2; exit 1; }"#;
/// Takes the directory, path, size, checksum, mode, the checksum of the file to replace, and an owner
/// other than root. A replaced file's owner and mode are kept.
const PUT: &str = r#"
store file "$3" "$4"
if [ -e "$2" ]; then
    [ "$(sha256sum <"$2")" = "$6  -" ] || { echo "$2 has changed since it was checked" >&2; exit 1; }
    chown --reference="$2" "$stage/file"
    chmod --reference="$2" "$stage/file"
else
    chmod "$5" "$stage/file"
    [ -z "$7" ] || chown -- "$7" "$stage/file"
fi
sync "$stage/file"
mv -fT "$stage/file" "$(readlink -f "$2")"
! command -v restorecon >/dev/null || restorecon "$2" || true
sync "$1""#;
/// Makes the next run restart the agent if this one is interrupted.
const MARK_RESTART: &str = ": >/run/etcd-manager.restart";

#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Ssh(#[from] SshError),
}

/// The changes to one host's files.
#[derive(Default)]
pub(super) struct Transfer<'a> {
    /// Each file to copy, with the checksum of the one that it replaces.
    pub(super) copies: Vec<(&'a Upload, Option<String>)>,
    /// The new `agent.toml`, with the checksum of the present one.
    pub(super) config: Option<(Program, String)>,
    /// Whether a file other than a binary is copied or allowed.
    pub(super) has_secrets: bool,
    pub(super) warnings: Vec<String>,
}

/// Reads the files that the values of `--copy` name, and this machine's copies of the other files.
pub(super) fn read(
    spec: &ClusterSpec,
    arguments: &[String],
    disk: &dyn Disk,
    session: &mut Session,
) -> Result<Vec<Upload>, Failure> {
    let read = |argument: &String| {
        if let Some(upload) = node_files::read(spec, argument) {
            return upload;
        }
        let unusable =
            |cause: String| Failure::new(USAGE, format!("cannot copy {argument}: {cause}"));
        let (local, path, kind) =
            files::resolve(spec, argument).map_err(|error| unusable(error.to_string()))?;
        let bytes = if kind == Kind::Binary { fs::read(local) } else { disk::read_small(local) };
        let mut bytes = bytes.map_err(|error| unusable(error.to_string()))?;
        if kind == Kind::Binary && tarball::is_tarball(&bytes) {
            (bytes, _) = tarball::unpack(&bytes).map_err(|error| unusable(error.to_string()))?;
        }
        if bytes.is_empty() {
            return Err(unusable("the file is empty".to_owned()));
        }
        // A key file on a host is never replaced, so a wrong one must not get there.
        if kind == Kind::BackupKey {
            backup::Keyring::load(disk, local, &[]).map_err(|error| unusable(error.to_string()))?;
        }
        if kind != Kind::Binary && !is_copy(local) {
            pki::gitignore::add_in_repository(local);
        }
        Ok(Upload { path: path.to_owned(), kind, content: Program::new(bytes), stored: None })
    };
    let mut uploads = arguments.iter().map(read).collect::<Result<Vec<Upload>, Failure>>()?;
    for text in warnings(spec, arguments, disk) {
        session.warning(&text);
    }
    let copies = copies_of(spec)?;
    let mut attachments = copies.attachments(disk, spec);
    // These may come from the backups, so none may take the place of a binary.
    attachments.retain(|it| !spec.stock_binaries().contains(it.as_path()));
    let attached = attachments.iter().map(|it| (it.as_path(), Kind::Credentials));
    for (path, kind) in attached.chain(files::expected(spec, None)) {
        if kind == Kind::Binary {
            binaries::add(disk, &pki_of(spec)?, path, &mut uploads)?;
        } else if uploads.iter().all(|upload| upload.path != path)
            && let Some(bytes) = copies.read(disk, path)?
        {
            let (content, stored) = (Program::new(bytes), Some(copies.local(path)));
            uploads.push(Upload { path: path.to_owned(), kind, content, stored });
        }
    }
    Ok(uploads)
}

/// Warnings about the content of the operator's files of `--copy`, which are sent unchanged.
fn warnings(spec: &ClusterSpec, arguments: &[String], disk: &dyn Disk) -> Vec<String> {
    let mut warnings = Vec::new();
    for (local, path, _) in arguments.iter().filter_map(|it| files::resolve(spec, it).ok()) {
        if spec.password_files().into_values().any(|it| it == path) {
            warnings.extend(host::password_warning(local));
        } else if let Some(backup) = &spec.backup
            && backup.credentials_file.as_deref() == Some(path)
            && !is_copy(local)
            && let Ok(found) = Selection::load(&backup.stores, disk, local, &Variables::default())
        {
            warnings.extend(found.expiry().map(|it| it.warning(local)));
            if !found.unused.is_empty() {
                let (local, unused) = (shown(local), found.unused.join(", "));
                warnings.push(format!("{local} gives the hosts keys that no store uses: {unused}\nCopy a file without those sections"));
            }
        }
    }
    warnings
}

/// Saves the binaries of `--copy` in the PKI directory. Also saves its secrets, if the CA archive
/// needs them or if they replace a copy there.
pub(super) fn keep(
    spec: &ClusterSpec,
    uploads: &[Upload],
    disk: &dyn Disk,
    session: &mut Session,
) -> Result<(), Failure> {
    if let Err(failure) = binaries::keep(disk, &pki_of(spec)?, uploads) {
        session.warning(&format!("{}. New hosts will need `--copy` again", failure.text));
    }
    let has_archive = spec.backup.iter().any(|it| it.include_ca) && Ledger::find(spec)?.is_some();
    let copies = copies_of(spec)?;
    let is_secret = |it: &Upload| matches!(it.kind, Kind::BackupKey | Kind::Credentials);
    for upload in uploads.iter().filter(|it| is_secret(it) && it.stored.is_none()) {
        if has_archive || copies.local(&upload.path).exists() {
            copies.write(disk, &upload.path, &upload.content.bytes)?;
        }
    }
    Ok(())
}

/// The warning for a host whose file differs from this machine's copy.
fn differs(upload: &Upload) -> Option<String> {
    let (path, local) = (upload.path.display(), shown(upload.stored.as_ref()?));
    let text = format!(
        "{path} differs from {local}, which new hosts receive. Update that copy from the host"
    );
    match upload.kind {
        Kind::Credentials => {
            Some(format!("{text}, or replace the host's file with `--copy {local}={path}`"))
        }
        Kind::BackupKey | Kind::NodeFile(_) => Some(text),
        // A host's binary is compared with `binaries.sum` instead.
        Kind::Binary => None,
    }
}

impl<'a> Transfer<'a> {
    /// Changes nothing on the host.
    pub(super) async fn plan(
        spec: &ClusterSpec,
        uploads: &'a [Upload],
        shell: &Shell,
        survey: &Survey,
        binaries: &Binaries,
        is_new: bool,
    ) -> Result<Self, TransferError> {
        let (mut transfer, mut named) = (Self::default(), Vec::new());
        // The files that the store credentials refer to must arrive before them.
        let in_spec = files::expected(spec, None);
        let mut all = Vec::from_iter(uploads.iter().map(|it| (it.path.as_path(), it.kind)));
        all.retain(|(path, kind)| *kind == Kind::Credentials && !in_spec.contains_key(path));
        all.extend(files::expected(spec, Some(&shell.host)));
        for (path, kind) in all {
            let name = path.to_string_lossy();
            let mut program = None;
            if let Some(upload) = files::select(uploads, path, &survey.machine)? {
                named.extend(in_spec.contains_key(path).then_some(upload));
                let output = match kind {
                    Kind::Binary => binaries.sha256.get(path).cloned().unwrap_or_default(),
                    _ => shell.run(CHECKSUM, &[&name], &[], SCRIPT_MAX).await?,
                };
                let present = output.split_whitespace().next();
                if present.is_some_and(|sum| sum != upload.content.sha256) {
                    transfer.warnings.extend(differs(upload));
                }
                if upload.is_needed(present)? {
                    transfer.copies.push((upload, present.map(str::to_owned)));
                    if kind == Kind::Binary {
                        program = Some(try_binary(shell, &survey.dir, upload).await?);
                    }
                }
            }
            if program.is_none() && kind == Kind::Binary && is_new && spec.etcd_version.is_some() {
                let output = shell.run(VERSION, &[&name], &[], SCRIPT_MAX).await?;
                program = versions::Program::from_version_output(&output);
            }
            program.map_or(Ok(()), |program| files::check_version(spec, path, program))?;
        }
        for upload in node_files::select(spec, uploads, &shell.host)? {
            let output =
                shell.run(CHECKSUM, &[&upload.path.to_string_lossy()], &[], SCRIPT_MAX).await?;
            let present = output.split_whitespace().next();
            if upload.is_needed(present)? {
                transfer.copies.push((upload, present.map(str::to_owned)));
            }
            named.push(upload);
        }
        transfer.has_secrets = transfer.copies.iter().any(|(it, _)| it.kind != Kind::Binary);
        // `join` writes the lists of a host that is not configured yet.
        if !named.is_empty() && survey.configured_as.is_some() {
            let before = shell.run(r#"cat "$1""#, &[CONFIG], &[], SCRIPT_MAX).await?;
            let after = files::allow(&before, &named)?;
            named.retain(|it| it.kind != Kind::Binary);
            transfer.has_secrets |= files::allow(&before, &named)?.is_some();
            transfer.config =
                after.map(|it| (Program::new(it.into()), Program::new(before.into()).sha256));
        }
        Ok(transfer)
    }

    /// Writes the new `agent.toml`, which the agent reads at its next start.
    pub(super) async fn allow(&self, shell: &Shell) -> Result<(), SshError> {
        let Some((config, before)) = &self.config else { return Ok(()) };
        shell.run(MARK_RESTART, &[], &[], SCRIPT_MAX).await?;
        put(shell, Path::new(CONFIG), config, ("644", ""), before).await
    }
}

/// Copies one element of [`Transfer::copies`]. `user` runs the nodes.
pub(super) async fn copy(
    shell: &Shell,
    upload: &Upload,
    replaced: Option<&str>,
    user: Option<&str>,
) -> Result<(), SshError> {
    let mode = if upload.kind == Kind::Binary { "755" } else { "600" };
    let owner = user.filter(|_| matches!(upload.kind, Kind::NodeFile(_))).unwrap_or_default();
    put(shell, &upload.path, &upload.content, (mode, owner), replaced.unwrap_or_default()).await
}

async fn try_binary(
    shell: &Shell,
    dir: &str,
    upload: &Upload,
) -> Result<versions::Program, TransferError> {
    let Program { bytes, sha256 } = &upload.content;
    let arguments = [dir, &bytes.len().to_string(), sha256, &upload.path.to_string_lossy()];
    let output = shell.run(&format!("{STAGE}{TRY}"), &arguments, &[bytes], COPY_MAX).await?;
    let program = versions::Program::from_version_output(&output);
    Ok(program.ok_or_else(|| FileError::NotEtcd(upload.path.clone()))?)
}

async fn put(
    shell: &Shell,
    path: &Path,
    Program { bytes, sha256 }: &Program,
    (mode, owner): (&str, &str),
    replaced: &str,
) -> Result<(), SshError> {
    let (dir, path) = (path.parent().unwrap_or(path).to_string_lossy(), path.to_string_lossy());
    let arguments = [&*dir, &*path, &bytes.len().to_string(), sha256, mode, replaced, owner];
    let script = format!("mkdir -p \"$1\"{STAGE}{PUT}");
    shell.run(&script, &arguments, &[bytes], COPY_MAX).await.map(drop)
}
