//! An application's directory on this machine: its certificate, password and connection settings.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use base::certificates::{HolderRole, IssuedCertificate};
use ops::{
    certificates, connect,
    environment::Environment,
    outcome::{Failure, REFUSED},
    provision::enrol::tokens::shown,
    reporter::{Output, Reporter},
};
use pki::store::{AUTHORITY, Holder, IssueRequest, PEOPLE, leaf};
use serde_json::json;
use spec::{ClusterSpec, accounts::Login, tls::BUNDLE_FILE};
use tls::{Certificate, Role};
use tonic::transport::Channel;
use wire::agentpb::{CertificatesRequest, agent_client::AgentClient};

use crate::{
    certificates::{
        locate::{PkiDirArgs, PkiLocation},
        records, revoke,
    },
    edit_spec::EditArgs,
    generation,
    ui::{Session, Ui},
    variables::{self, PASSWORD_FILE, REMOVED_FILE, TLS_VARIABLES, VARIABLES_FILE},
};

const CERTIFICATE: &str = "client.pem";
const TLS_FILES: [&str; 3] = [BUNDLE_FILE, CERTIFICATE, "client-key.pem"];
const PATRONI_FILE: &str = "patroni.yml";
const APPLICATIONS_GUIDE: &str = "docs/applications/tested.md";
/// The start of the comment in [`VARIABLES_FILE`] that records `--install-dir`, as a JSON string.
const INSTALL_IN: &str = "# Install this directory as ";

pub(super) struct Credentials<'a> {
    spec: &'a ClusterSpec,
    name: &'a str,
    environment: &'a Environment,
    /// Set with managed TLS.
    pki: Option<PkiLocation>,
    dir: PathBuf,
}

impl<'a> Credentials<'a> {
    pub(super) fn find(
        spec: &'a ClusterSpec,
        name: &'a str,
        how: &EditArgs,
        environment: &'a Environment,
    ) -> Result<Self, Failure> {
        let (file, tls) = (&how.request.spec.file, &how.request.agent_options.tls);
        let given = (!connect::is_missing(file)).then(|| file.clone());
        let location = PkiDirArgs { dir: None, spec: given, context: tls.context.clone() };
        let pki = spec.pki.as_ref().map(|_| location.find()).transpose()?;
        let parent = pki
            .as_ref()
            .map_or_else(|| file.with_file_name("credentials"), |it| it.dir.join(PEOPLE));
        Ok(Self { spec, name, environment, pki, dir: parent.join(name) })
    }

    fn login(&self) -> &Login {
        &self.spec.accounts.users[self.name].login
    }

    fn certificate(&self) -> Option<Certificate> {
        leaf(&self.dir.join(CERTIFICATE)).ok()
    }

    /// Whether the certificate on this machine is an operator's or a reader's.
    pub(super) fn are_personal(&self) -> bool {
        self.certificate().is_some_and(|it| it.role().is_some())
    }

    pub(super) fn password_file(&self) -> PathBuf {
        self.dir.join(PASSWORD_FILE)
    }

    pub(super) fn has_password(&self) -> bool {
        self.password_file().exists()
    }

    pub(super) fn were_written(&self) -> bool {
        self.dir.join(VARIABLES_FILE).exists()
    }

    /// The path for which the settings were last written, or else the default.
    pub(super) fn install_dir(&self) -> PathBuf {
        let text = std::fs::read_to_string(self.dir.join(VARIABLES_FILE)).unwrap_or_default();
        let last =
            text.lines().find_map(|line| serde_json::from_str(line.strip_prefix(INSTALL_IN)?).ok());
        last.unwrap_or_else(|| format!("/etc/{}/etcd", generation::application(self.name)).into())
    }

    /// The connection settings and the certificate, if the settings have the password in its file.
    pub(super) fn written(&self) -> Option<(String, Option<String>)> {
        let read = |name: &str| disk::read_small_text(self.dir.join(name)).ok();
        let password = ("ETCDCTL_PASSWORD".to_owned(), read(PASSWORD_FILE)?.trim_end().to_owned());
        let (line, settings) =
            (variables::shell(&BTreeMap::from([password])), read(VARIABLES_FILE)?);
        settings.contains(&line).then(|| (settings, read("client.pem")))
    }

    /// Checks that a suitable certificate exists or can be issued.
    pub(super) fn check(&self, revoked: &[String]) -> Result<(), Failure> {
        let Some(pki) = &self.pki else { return Ok(()) };
        let Some(certificate) = self.certificate() else {
            if !pki.dir.join(AUTHORITY).exists() {
                let text = format!(
                    "cannot issue a certificate: {} has no CA\n{}",
                    pki.dir.display(),
                    pki::store::GET_CA
                );
                return Err(Failure::new(REFUSED, text));
            }
            return Ok(pki.open(self.environment)?.signing_authority().map(drop)?);
        };
        let (name, needs_name) = (self.name, *self.login() == Login::Certificate);
        let fault = if certificate.role() == Some(Role::Reader) {
            "belongs to a reader, whom the nodes refuse"
        } else if certificate.not_after <= self.environment.clock.wall() {
            "has expired"
        } else if revoked.contains(&base::hex(&certificate.serial)) {
            "is revoked"
        } else if needs_name && certificate.common_name != name {
            "does not name the user"
        } else if !needs_name && !certificate.common_name.is_empty() {
            "has a common name, which stock etcd's gateway refuses"
        } else {
            return Ok(());
        };
        let kind = match certificate.role() {
            Some(Role::Operator) if needs_name => "operator",
            Some(_) => {
                return Err(Failure::new(
                    REFUSED,
                    format!("the certificate of {name} {fault}. Choose another name"),
                ));
            }
            None if needs_name => "client",
            None => "client --no-common-name",
        };
        let text = format!(
            "the certificate of {name} {fault}. Replace it with `etcd-manager pki issue {name} --renew --for {kind}`, and try again"
        );
        Err(Failure::new(REFUSED, text))
    }

    /// Warns if the user is about to get a second certificate, because the existing one is not on this
    /// machine.
    pub(super) fn warn_of_second_certificate(
        &self,
        issued: &[IssuedCertificate],
        revoked: &[String],
        ui: &mut Ui,
    ) {
        if self.pki.is_none() || self.certificate().is_some() {
            return;
        }
        let (name, now_ms) = (self.name, base::unix_ms(self.environment.clock.wall()));
        let own = issued.iter().filter(|it| it.holder == name && !revoked.contains(&it.serial));
        let own = Vec::from_iter(own);
        if own.iter().any(|it| it.role == HolderRole::Operator) {
            ui.warning(&format!("{name} has an operator's certificate that is not on this machine, and that has not been revoked. This command issues one for etcd only. For a new operator's certificate, run `etcd-manager pki issue {name} --renew --for operator`"));
        } else if own.iter().any(|it| it.expires_ms > now_ms) {
            ui.warning(&format!("{name} has a certificate that is not on this machine, so this command issues a second one. Both are valid until they expire, and `etcd-manager pki revoke {name}` revokes both"));
        }
    }

    /// Creates the certificate and the password if they are missing, and writes the settings. Returns the
    /// password that etcd should have.
    pub(super) fn write(&self, install_dir: &Path) -> Result<Option<String>, Failure> {
        if let (Some(pki), None) = (&self.pki, self.certificate()) {
            let holder = if *self.login() == Login::Certificate {
                Holder::Client
            } else {
                Holder::AnonymousClient
            };
            let (name, lifetime) = (self.name.to_owned(), tls::authority::LEAF_LIFETIME);
            pki.open(self.environment)?.issue(&IssueRequest {
                name,
                holder,
                hosts: Vec::new(),
                lifetime,
                renew: false,
            })?;
        }
        let mut password = None;
        if *self.login() == Login::Password {
            if !self.has_password() {
                self.put(PASSWORD_FILE, &(agent::random_password() + "\n"))?;
            }
            password = Some(
                host::read_password(&self.dir.join(PASSWORD_FILE), None)
                    .map_err(Failure::failed)?,
            );
        }
        self.write_settings(install_dir, password.as_deref())?;
        Ok(password)
    }

    fn has_tls(&self) -> bool {
        variables::client_urls(self.spec).iter().any(|url| url.starts_with("https://"))
    }

    fn write_settings(&self, install_dir: &Path, password: Option<&str>) -> Result<(), Failure> {
        let urls = variables::client_urls(self.spec).join(",");
        let files = TLS_FILES
            .iter()
            .filter(|_| self.has_tls())
            .map(|it| install_dir.join(it).display().to_string());
        let mut all =
            BTreeMap::from_iter(TLS_VARIABLES.map(str::to_owned).into_iter().zip(files.clone()));
        all.insert("ETCDCTL_ENDPOINTS".to_owned(), urls.clone());
        if *self.login() != Login::Certificate {
            all.insert("ETCDCTL_USER".to_owned(), self.name.to_owned());
        }
        all.extend(password.map(|it| ("ETCDCTL_PASSWORD".to_owned(), it.to_owned())));
        self.put(
            VARIABLES_FILE,
            &format!(
                "{INSTALL_IN}{}\n{}",
                json!(install_dir.to_string_lossy()),
                variables::shell(&all)
            ),
        )?;
        let Some(password) = password else { return Ok(()) };
        let hosts = urls.replace("https://", "").replace("http://", "");
        let protocol = if self.has_tls() { "https" } else { "http" };
        let settings = [
            ("hosts", &*hosts),
            ("protocol", protocol),
            ("username", self.name),
            ("password", password),
        ];
        let settings = settings
            .map(|(key, value)| (key, value.to_owned()))
            .into_iter()
            .chain(["cacert", "cert", "key"].into_iter().zip(files));
        // A JSON string is also a YAML string.
        let lines: String =
            settings.map(|(key, value)| format!("  {key}: {}\n", json!(value))).collect();
        let comment =
            format!("# Only for Patroni. For other applications, see {APPLICATIONS_GUIDE}");
        self.put(PATRONI_FILE, &format!("etcd3:\n{lines}{comment}\n"))
    }

    fn put(&self, name: &str, text: &str) -> Result<(), Failure> {
        let (disk, file) = (&*self.environment.disk, self.dir.join(name));
        if let (None, Some(all)) = (&self.pki, self.dir.parent()) {
            pki::gitignore::add(all);
        }
        let written = disk
            .create_dir_all(&self.dir)
            .and_then(|()| disk::replace(disk, &file, text.as_bytes()));
        written
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))
    }

    pub(super) fn describe(&self, install_dir: &Path, output: Output, ui: &mut Ui) {
        let (name, expires) = (self.name, self.certificate().map(|it| it.expires()));
        if output == Output::Json {
            return ui.line(&json!({ "kind": "credentials", "user": name, "dir": self.dir, "expires": expires }).to_string());
        }
        if self.are_personal() {
            return ui.line(&format!("\n{name} logs in with the existing operator's certificate"));
        }
        ui.line(&format!(
            "\nCopy {} to {} on the application's machine, readable only by its user:",
            shown(&self.dir),
            install_dir.display()
        ));
        let mut add = |files: &str, what: &str| ui.line(&format!("  {files:36}{what}"));
        match expires {
            Some(expires) => {
                add(&TLS_FILES.join(", "), &format!("the certificate; it expires {expires}"));
            }
            None if !self.has_tls() => {}
            None if *self.login() == Login::Certificate => add(
                &TLS_FILES.join(", "),
                &format!("add these from your CA, with the common name {name}"),
            ),
            None => add(&TLS_FILES.join(", "), "add these from your CA, without a common name"),
        }
        add(VARIABLES_FILE, "the connection settings, as variables for etcdctl");
        if *self.login() == Login::Password {
            add(PATRONI_FILE, "the same settings, needed only by Patroni");
            add(PASSWORD_FILE, "the password; keep it, because etcd has only its hash");
        } else if let Login::PasswordFile(file) = self.login() {
            add(PASSWORD_FILE, &format!("add this: a copy of {} on the hosts", file.display()));
        }
        let prefixes = self.spec.accounts.roles.get(name);
        if prefixes.is_some_and(|all| all.keys().any(|prefix| has_extra_slash(name, prefix))) {
            ui.line("Traefik and APISIX need their prefix without the final slash.");
        }
        ui.line(&format!("Settings of tested applications: {APPLICATIONS_GUIDE}"));
    }

    /// Revokes the certificates of a deleted application, or says why they stay valid.
    pub(super) async fn revoke(
        &self,
        agent: &mut AgentClient<Channel>,
        output: Output,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (name, Some(pki)) = (self.name, &self.pki) else { return self.discard() };
        if self.spec.renewal.is_none() {
            session.warning(&format!("no certificate of {name} was revoked: that requires `renew = true` under [tls]. Its certificates stay valid until they expire, also for a new user of that name"));
            if self.certificate().is_some() {
                disk::replace(&*self.environment.disk, &self.dir.join(REMOVED_FILE), b"")?;
            }
            return self.discard();
        }
        let (mut issued, revoked) = certificates::recorded(agent).await.map_err(|error| {
            Failure::failed(format!(
                "cannot list the certificates: {error}. Run `etcd-manager pki revoke {name}`"
            ))
        })?;
        issued.retain(|it| it.holder == name && !revoked.contains(&it.serial));
        let local = self.certificate();
        let personal = local.as_ref().filter(|it| it.role().is_some());
        if issued.is_empty() && personal.is_some_and(|it| revoked.contains(&base::hex(&it.serial)))
        {
            return self.discard();
        }
        if issued.iter().any(|it| it.role != HolderRole::Client) || personal.is_some() {
            session.warning(&format!("{name} can no longer use `ctl`, but keeps a certificate for the agents. `etcd-manager pki revoke {name}` revokes it. If it is your own, `etcd-manager user add {name} --role root` restores `ctl`"));
            return self.discard();
        }
        let mut serials = Vec::from_iter(issued.into_iter().map(|it| it.serial));
        if local.is_some() && pki.dir.join(AUTHORITY).exists() {
            serials = revoke::revoke(pki, name, session).await?.0;
        } else {
            let (revoke, holder) = (serials.clone(), name.to_owned());
            agent
                .certificates(CertificatesRequest { revoke, holder, ..Default::default() })
                .await?;
            if !session.is_step {
                session.note(&format!(
                    "this revokes only the certificates of {name} that the cluster has recorded"
                ));
            }
        }
        for serial in serials {
            session.line(&match output {
                Output::Text => revoke::line(name, &serial),
                Output::Json => {
                    json!({ "kind": "revoked", "user": name, "serial": serial }).to_string()
                }
            });
        }
        Box::pin(records::update_stored_ca(pki, session)).await;
        self.discard()
    }

    /// Removes the password and the settings, so that a new user of this name does not inherit them.
    fn discard(&self) -> Result<(), Failure> {
        let files = [PASSWORD_FILE, PATRONI_FILE, VARIABLES_FILE].map(|name| self.dir.join(name));
        Ok(files.iter().filter(|file| file.exists()).try_for_each(std::fs::remove_file)?)
    }
}

/// Whether the names suggest an application that reads its prefix without the final slash.
fn has_extra_slash(user: &str, prefix: &str) -> bool {
    let names = format!("{user} {prefix}").to_lowercase();
    prefix.ends_with('/') && ["traefik", "apisix"].into_iter().any(|it| names.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_traefik_and_apisix_get_the_slash_hint() {
        assert!(has_extra_slash("gateway", "/apisix/") && has_extra_slash("traefik", "edge/"));
        assert!(!has_extra_slash("patroni", "/service/") && !has_extra_slash("apisix", "/apisix"));
    }
}
