//! The global flags, and the clients and printer that they describe.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use base::flags::parse_duration;
use clap::Args;
use tokio::sync::OnceCell;

use crate::{
    connection::{Client, Credential, Settings},
    console,
    dial::{self, Security},
    failure::Failure,
    output::Printer,
};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_BYTES_MAX: usize = 2 << 20;
const RESPONSE_BYTES_MAX: usize = (1 << 31) - 1;

/// The process's surroundings, which `main` reads once.
#[derive(Debug, Clone)]
pub struct Environment {
    /// The path of this program. `etcd-node` is looked for near it.
    pub program: PathBuf,
    pub variables: BTreeMap<OsString, OsString>,
}

impl Environment {
    /// The value of a variable, unless it is empty.
    pub(crate) fn raw_variable(&self, name: &str) -> Option<&OsString> {
        self.variables.get(&OsString::from(name)).filter(|value| !value.is_empty())
    }

    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.raw_variable(name).map(|value| value.to_string_lossy().into_owned())
    }
}

// A field's name must differ from those of all commands, because clap identifies arguments by it.
#[derive(Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct Globals {
    /// Members to connect to, separated by commas [default: 127.0.0.1:2379]
    #[arg(long, value_name = "URLS")]
    endpoints: Vec<String>,
    /// Output format: simple, json, fields, table or protobuf [default: simple]
    #[arg(short = 'w', long, value_name = "FORMAT")]
    write_out: Option<String>,
    /// Print keys, values and IDs in hexadecimal
    #[arg(long)]
    hex: bool,
    /// Log in as this user; prompts if the password is not given
    #[arg(long = "user", value_name = "NAME[:PASSWORD]")]
    login: Option<String>,
    /// Password of --user, whose name may then contain a colon
    #[arg(long = "password", value_name = "PASSWORD")]
    login_password: Option<String>,
    /// Read the password of --user from this file
    #[arg(long, value_name = "FILE", conflicts_with = "login_password")]
    password_file: Option<PathBuf>,
    /// Send this token instead of logging in
    #[arg(long, value_name = "TOKEN")]
    auth_jwt_token: Option<String>,
    /// CA bundle that verifies the servers [default: the system's]
    #[arg(long, value_name = "FILE")]
    cacert: Option<OsString>,
    /// Client certificate
    #[arg(long, value_name = "FILE")]
    cert: Option<OsString>,
    /// Private key of the client certificate
    #[arg(long = "key", value_name = "FILE")]
    key_file: Option<OsString>,
    /// With false, use TLS for endpoints without a scheme [default: true]
    #[arg(long, default_value = "true")]
    insecure_transport: bool,
    /// Accept any server certificate; for tests only
    #[arg(long)]
    insecure_skip_tls_verify: bool,
    /// Read the endpoints from this domain's SRV records
    #[arg(short = 'd', long, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Suffix of the service name in the SRV records
    #[arg(long, value_name = "NAME")]
    discovery_srv_name: Option<String>,
    /// With false, use only HTTPS records, and verify servers against the domain [default: true]
    #[arg(long, default_value = "true")]
    insecure_discovery: bool,
    /// Time limit for connecting and logging in with --user [default: 2s]
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    dial_timeout: Duration,
    /// Time limit for a request [default: 5s; none for `txn` and `snapshot save`]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    command_timeout: Option<Duration>,
    /// Ping a silent server after this time; at least 10s is used, and 0 disables pings
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    keepalive_time: Duration,
    /// Reconnect if a ping gets no reply for this long [default: 6s]
    #[arg(long, value_name = "DURATION", default_value = "6s", value_parser = parse_duration)]
    keepalive_timeout: Duration,
    /// Largest request to send [default: 2 MiB]
    #[arg(long, value_name = "BYTES")]
    max_request_bytes: Option<usize>,
    /// Largest response to accept [default: 2 GiB]
    #[arg(long, value_name = "BYTES")]
    max_recv_bytes: Option<usize>,
    /// Log connections and retries to standard error
    #[arg(long)]
    debug: bool,
}

/// What every command gets. Passwords are asked for and names looked up only when needed, and once.
pub(crate) struct Context<'a> {
    pub(crate) environment: &'a Environment,
    pub(crate) printer: Printer,
    globals: Globals,
    settings: OnceCell<Rc<Settings>>,
    endpoints: OnceCell<Vec<String>>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(globals: Globals, environment: &'a Environment) -> Result<Self, Failure> {
        let printer = Printer::new(globals.write_out.as_deref().unwrap_or("simple"), globals.hex)?;
        Ok(Self {
            environment,
            printer,
            globals,
            settings: OnceCell::new(),
            endpoints: OnceCell::new(),
        })
    }

    /// A client for all endpoints.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        Box::pin(Client::new(self.settings()?, self.endpoints().await?)).await
    }

    pub(crate) async fn client_of(&self, endpoint: &str) -> Result<Client, Failure> {
        Box::pin(Client::new(self.settings()?, &[endpoint.to_owned()])).await
    }

    /// `--command-timeout`, for the commands that have no limit by default.
    pub(crate) fn explicit_timeout(&self) -> Option<Duration> {
        self.globals.command_timeout
    }

    pub(crate) async fn endpoints(&self) -> Result<&[String], Failure> {
        let found = self.endpoints.get_or_try_init(|| Box::pin(self.find_endpoints())).await?;
        Ok(found.as_slice())
    }

    async fn find_endpoints(&self) -> Result<Vec<String>, Failure> {
        let globals = &self.globals;
        if let Some(domain) = given(globals.discovery_srv.as_deref()) {
            let service = given(globals.discovery_srv_name.as_deref());
            return dial::discover(domain, service, globals.insecure_discovery).await;
        }
        if globals.endpoints.is_empty() {
            return Ok(vec!["127.0.0.1:2379".to_owned()]);
        }
        let all = globals.endpoints.iter().flat_map(|list| list.split(',')).map(str::trim);
        Ok(all.filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect())
    }

    pub(crate) fn settings(&self) -> Result<Rc<Settings>, Failure> {
        if let Some(settings) = self.settings.get() {
            return Ok(Rc::clone(settings));
        }
        let globals = &self.globals;
        let domain =
            given(globals.discovery_srv.as_deref()).filter(|_| !globals.insecure_discovery);
        let security = Security {
            certificate: file("cert", globals.cert.as_ref())?,
            key: file("key", globals.key_file.as_ref())?,
            authorities: file("cacert", globals.cacert.as_ref())?,
            server_name: domain.map(str::to_owned),
            is_required: !globals.insecure_transport,
            skips_verification: globals.insecure_skip_tls_verify,
        };
        let password = match &globals.password_file {
            Some(path) => Some(read_password(path)?),
            None => globals.login_password.clone(),
        };
        let credential = match given(globals.auth_jwt_token.as_deref()) {
            Some(token) => Credential::Token(token.to_owned()),
            None => credential(globals.login.as_deref(), password.as_deref(), "Password: ")?,
        };
        let limit = |flag: Option<usize>| flag.filter(|bytes| *bytes > 0);
        let settings = Rc::new(Settings {
            security,
            credential,
            dial_timeout: globals.dial_timeout,
            command_timeout: globals.command_timeout.unwrap_or(COMMAND_TIMEOUT),
            keepalive_time: globals.keepalive_time,
            keepalive_timeout: globals.keepalive_timeout,
            request_bytes_max: limit(globals.max_request_bytes).unwrap_or(REQUEST_BYTES_MAX),
            response_bytes_max: limit(globals.max_recv_bytes).unwrap_or(RESPONSE_BYTES_MAX),
            is_verbose: globals.debug,
        });
        drop(self.settings.set(Rc::clone(&settings)));
        Ok(settings)
    }
}

/// An empty value of a flag means the same as none.
pub(crate) fn given(value: Option<&str>) -> Option<&str> {
    value.filter(|value| !value.is_empty())
}

fn file(flag: &str, value: Option<&OsString>) -> Result<Option<PathBuf>, Failure> {
    match value {
        Some(path) if path.is_empty() => Err(Failure::arguments(format!("--{flag} is empty"))),
        _ => Ok(value.map(PathBuf::from)),
    }
}

/// The content of a file without its final line break.
fn read_password(path: &Path) -> Result<String, Failure> {
    let unusable =
        |cause: &str| Failure::arguments(format!("--password-file {}: {cause}", path.display()));
    let content = disk::read_small_text(path).map_err(|error| unusable(&error.to_string()))?;
    match content.trim_end_matches(['\n', '\r']) {
        "" => Err(unusable("the file is empty")),
        password => Ok(password.to_owned()),
    }
}

/// Combines `NAME[:PASSWORD]` and a separate password, and asks if neither has one.
pub(crate) fn credential(
    login: Option<&str>,
    password: Option<&str>,
    prompt: &str,
) -> Result<Credential, Failure> {
    let Some(login) = given(login) else { return Ok(Credential::None) };
    let (user, password) = match (given(password), login.split_once(':')) {
        (Some(password), _) => (login, password.to_owned()),
        (None, Some((user, password))) => (user, password.to_owned()),
        (None, None) => match console::password(prompt)? {
            typed if typed.is_empty() => {
                return Err(Failure::failed(format!("no password was given for {login}")));
            }
            typed => (login, typed),
        },
    };
    if user.is_empty() || password.is_empty() {
        return Ok(Credential::None);
    }
    Ok(Credential::Password { user: user.to_owned(), password })
}
