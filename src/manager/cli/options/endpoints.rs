//! `--endpoints`, which makes a command talk to etcd instead of an agent.

use std::{ffi::OsString, path::PathBuf};

use clap::{Arg, ArgMatches, Args, Command, Id, builder::Resettable};
use ops::{
    connect::options::TlsOptions,
    endpoints::{EndpointOptions, OptionNames, Password},
    outcome::{Failure, USAGE},
};

/// The ID of `--endpoints`. The option of `adopt` has another one.
pub(crate) const ENDPOINTS: &str = "etcd_urls";
pub(crate) const UNMANAGED: &str = "Options for an unmanaged cluster";
pub(crate) const MANAGED_ONLY: [&str; 3] = ["agent", "context", "file"];

#[derive(Debug, Args)]
#[group(conflicts_with_all = MANAGED_ONLY)]
pub(crate) struct EndpointArgs {
    /// Client URLs of any etcd, separated by commas; needs no spec or agent. --cacert, --cert and
    /// --key then refer to etcd, and default to etcdctl's variables (docs/start/any-etcd.md)
    #[arg(long = "endpoints", value_name = "URLS", value_delimiter = ',', help_heading = UNMANAGED)]
    etcd_urls: Vec<String>,
    /// Also contact the URLs in the member list
    #[arg(long, requires = ENDPOINTS, help_heading = UNMANAGED)]
    cluster: bool,
    /// An etcd user with the role root [default: from ETCDCTL_USER]
    #[arg(long, value_name = "NAME", requires = ENDPOINTS, help_heading = UNMANAGED)]
    user: Option<String>,
    /// File with that user's password [default: from ETCDCTL_PASSWORD or ETCDCTL_USER]
    #[arg(long, value_name = "FILE", requires = ENDPOINTS, help_heading = UNMANAGED)]
    password_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct MetricsArgs {
    /// etcd's --listen-metrics-urls, separated by commas, if its client URLs serve no metrics, as
    /// in k3s and RKE2
    #[arg(long, value_name = "URLS", value_delimiter = ',', value_parser = metrics_url)]
    #[arg(requires = ENDPOINTS, help_heading = UNMANAGED)]
    pub(crate) metrics_urls: Vec<String>,
}

fn metrics_url(text: &str) -> Result<String, &'static str> {
    let is_http = matches!(text.split_once("://"), Some(("http" | "https", _)));
    is_http.then(|| text.to_owned()).ok_or("expected a URL such as http://127.0.0.1:2381")
}

impl EndpointArgs {
    pub(crate) const fn is_given(&self) -> bool {
        !self.etcd_urls.is_empty()
    }

    /// The same options, for another command.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let options = [
            ("--endpoints", self.is_given().then(|| self.etcd_urls.join(","))),
            ("--user", self.user.clone()),
            ("--password-file", self.password_file.as_ref().map(|it| it.display().to_string())),
        ];
        let given = options.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?]));
        given.flatten().chain(self.cluster.then(|| "--cluster".to_owned())).collect()
    }

    /// `None` without `--endpoints`.
    pub(crate) fn options(&self, tls: &TlsOptions) -> Result<Option<EndpointOptions>, Failure> {
        if !self.is_given() {
            return Ok(None);
        }
        let is_plain = self.etcd_urls.iter().all(|url| url.starts_with("http://"));
        self.credentials(tls, is_plain).map(Some)
    }

    /// Also reads etcdctl's variables. Those for TLS do not apply if all URLs are plain.
    pub(crate) fn credentials(
        &self,
        tls: &TlsOptions,
        is_plain: bool,
    ) -> Result<EndpointOptions, Failure> {
        let default = |name: &str| variable(name).filter(|_| !is_plain).map(PathBuf::from);
        let cert = tls.cert.clone().or_else(|| default("ETCDCTL_CERT"));
        let key = tls.key.clone().or_else(|| default("ETCDCTL_KEY"));
        if cert.is_some() != key.is_some() {
            let text =
                "a client certificate needs both --cert and --key, or ETCDCTL_CERT and ETCDCTL_KEY";
            return Err(Failure::new(USAGE, text));
        }
        Ok(EndpointOptions {
            urls: self.etcd_urls.clone(),
            discovers_members: self.cluster,
            cacert: tls.cacert.clone().or_else(|| default("ETCDCTL_CACERT")),
            cert,
            key,
            login: self.login()?,
            asks_to_skip_verification: variable("ETCDCTL_INSECURE_SKIP_TLS_VERIFY")
                .is_some_and(|it| !is_plain && it != "false" && it != "0"),
            names: OptionNames::ENDPOINTS,
        })
    }

    fn login(&self) -> Result<Option<(String, Password)>, Failure> {
        let text = |name: &str| variable(name).map(|it| it.to_string_lossy().into_owned());
        let inherited = text("ETCDCTL_USER").unwrap_or_default();
        let mut parts = inherited.splitn(2, ':');
        let inherited_user = parts.next().unwrap_or_default();
        let user = self.user.as_deref().unwrap_or(inherited_user);
        if user.is_empty() && self.password_file.is_none() {
            return Ok(None);
        }
        let inline = parts.next().filter(|_| user == inherited_user).map(str::to_owned);
        let password = text("ETCDCTL_PASSWORD").or(inline).map(Password::Text);
        match self.password_file.clone().map(Password::File).or(password) {
            Some(password) if !user.is_empty() => Ok(Some((user.to_owned(), password))),
            _ => Err(Failure::new(
                USAGE,
                "a login needs --user NAME and --password-file FILE, or ETCDCTL_USER=NAME:PASSWORD",
            )),
        }
    }
}

/// An environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// With `--endpoints`, the agents' variables do not apply, and `--cacert` needs no `--cert`.
pub(crate) fn adapt(program: Command, arguments: &[OsString]) -> Command {
    let is_option =
        |word: &OsString| word.to_string_lossy().split('=').next() == Some("--endpoints");
    if arguments.iter().any(is_option) { detach_from_agents(program) } else { program }
}

fn detach_from_agents(command: Command) -> Command {
    if !command.get_arguments().any(|it| it.get_id() == ENDPOINTS) {
        return command.mut_subcommands(detach_from_agents);
    }
    command.mut_args(|option: Arg| {
        if ["context", "cert", "key", "cacert"].contains(&option.get_id().as_str()) {
            option.env(None::<&'static str>).requires(Resettable::<Id>::Reset)
        } else {
            option
        }
    })
}

pub(crate) fn is_selected(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some((_, inner)) => is_selected(inner),
        None => matches!(matches.try_get_raw(ENDPOINTS), Ok(Some(_))),
    }
}
