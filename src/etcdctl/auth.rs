//! `auth`, `user` and `role`.

use std::io;

use bytes::Bytes;
use clap::{Args, Subcommand};
use prost::Message;
use wire::{
    authpb::{Permission, UserAddOptions, permission::Type},
    etcdserverpb as pb,
};

use crate::{
    connection::Client,
    console,
    context::{Context, given},
    failure::Failure,
    go,
    kv::{self, Keys, UNBOUNDED},
    output::{Done, Report, Text, json::Object},
};

const ROOT: &str = "root";

#[derive(Debug, Subcommand)]
pub(crate) enum Auth {
    /// Require clients to log in; the user root must exist, and gets the role root
    Enable,
    /// Allow every client everything
    Disable,
    /// Print whether authentication is enabled
    Status,
}

impl Auth {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let client = context.client().await?;
        match self {
            Self::Enable => {
                if let Err(error) = client.call(pb::AuthEnableRequest {}).await {
                    if !error.is("etcdserver: root user does not have root role") {
                        return Err(error.into());
                    }
                    client.call(pb::AuthRoleAddRequest { name: ROOT.into() }).await?;
                    client
                        .call(pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() })
                        .await?;
                    client.call(pb::AuthEnableRequest {}).await?;
                }
                console::line("Authentication Enabled")
            }
            Self::Disable => {
                client.call(pb::AuthDisableRequest {}).await?;
                console::line("Authentication Disabled")
            }
            Self::Status => context.printer.print(&client.call(pb::AuthStatusRequest {}).await?),
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// Create a user
    Add(NewUser),
    /// Delete a user
    Delete {
        /// The user's name
        name: String,
    },
    /// Print a user's roles
    Get {
        /// The user's name
        name: String,
        /// Print the permissions of each role
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    List,
    /// Change a user's password
    Passwd {
        /// The user's name
        name: String,
        /// With false, read the password once from standard input, without a prompt
        #[arg(long, default_value = "true")]
        interactive: bool,
    },
    /// Give a role to a user
    GrantRole {
        /// The user's name
        name: String,
        /// The role's name
        role: String,
    },
    /// Take a role from a user
    RevokeRole {
        /// The user's name
        name: String,
        /// The role's name
        role: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NewUser {
    /// The user's name, optionally followed by a colon and the password
    name: String,
    /// With false, read the password once from standard input, without a prompt
    #[arg(long, default_value = "true")]
    interactive: bool,
    /// The password; the name may then contain a colon
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<String>,
    /// Create a user who is identified only by a client certificate
    #[arg(long)]
    no_password: bool,
}

impl NewUser {
    fn request(&self) -> Result<pb::AuthUserAddRequest, Failure> {
        let whole = self.name.as_str();
        let (name, password) =
            match (given(self.new_user_password.as_deref()), whole.split_once(':')) {
                _ if self.no_password => (whole, String::new()),
                (Some(password), _) => (whole, password.to_owned()),
                (None, Some(("", _))) => {
                    return Err(Failure::arguments("the user's name is empty"));
                }
                (None, Some((name, password))) => (name, password.to_owned()),
                (None, None) => (whole, new_password(whole, self.interactive)?),
            };
        let options = Some(UserAddOptions { no_password: self.no_password });
        Ok(pb::AuthUserAddRequest {
            name: name.to_owned(),
            password,
            options,
            hashed_password: String::new(),
        })
    }
}

fn new_password(user: &str, is_interactive: bool) -> Result<String, Failure> {
    if !is_interactive {
        let mut line = String::new();
        io::stdin().read_line(&mut line).map_err(|error| console::unreadable(&error))?;
        // Upstream uses only the first word, and a script may log in with it.
        return Ok(line.split_whitespace().next().unwrap_or_default().to_owned());
    }
    let password = console::password(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::arguments("the password is empty"));
    }
    if console::password(&format!("Repeat the password of {user}: "))? != password {
        return Err(Failure::arguments(
            "the passwords differ. To read only one from a pipe, pass --interactive=false",
        ));
    }
    Ok(password)
}

impl User {
    pub(crate) async fn run(self, context: &Context<'_>) -> Result<(), Failure> {
        let (client, printer) = (context.client().await?, context.printer);
        let (line, header) = match self {
            Self::Add(user) => {
                let request = user.request()?;
                (format!("User {} created", request.name), client.call(request).await?.header)
            }
            Self::Delete { name } => (
                format!("User {name} deleted"),
                client.call(pb::AuthUserDeleteRequest { name }).await?.header,
            ),
            Self::Passwd { name, interactive } => {
                let password = new_password(&name, interactive)?;
                let request = pb::AuthUserChangePasswordRequest {
                    name,
                    password,
                    hashed_password: String::new(),
                };
                ("Password updated".to_owned(), client.call(request).await?.header)
            }
            Self::GrantRole { name, role } => (
                format!("Role {role} is granted to user {name}"),
                client.call(pb::AuthUserGrantRoleRequest { user: name, role }).await?.header,
            ),
            Self::RevokeRole { name, role } => (
                format!("Role {role} is revoked from user {name}"),
                client.call(pb::AuthUserRevokeRoleRequest { name, role }).await?.header,
            ),
            Self::List => return printer.print(&client.call(pb::AuthUserListRequest {}).await?),
            Self::Get { name, detail } => {
                let response = client.call(pb::AuthUserGetRequest { name: name.clone() }).await?;
                if !detail {
                    return printer.print(&Named { name, response });
                }
                console::line(format_args!("User: {name}"))?;
                for role in response.roles {
                    console::line("")?;
                    printer.print(&read_role(&client, role).await?)?;
                }
                return Ok(());
            }
        };
        printer.print(&Done { header, line })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Role {
    /// Create a role
    Add {
        /// The role's name
        name: String,
    },
    /// Delete a role
    Delete {
        /// The role's name
        name: String,
    },
    /// Print a role's permissions
    Get {
        /// The role's name
        name: String,
    },
    /// List all roles
    List,
    /// Allow a role to read or write a key or a range
    GrantPermission {
        /// The role's name
        name: String,
        /// read, write or readwrite
        access: String,
        #[command(flatten)]
        keys: Keys,
    },
    /// Remove a role's permission for a key or a range
    RevokePermission {
        /// The role's name
        name: String,
        #[command(flatten)]
        keys: Keys,
    },
}

impl Role {
    pub(crate) async fn run(self, context: &Context<'_>) -> Result<(), Failure> {
        let (client, printer) = (context.client().await?, context.printer);
        let (line, header) = match self {
            Self::Add { name } => (
                format!("Role {name} created"),
                client.call(pb::AuthRoleAddRequest { name }).await?.header,
            ),
            Self::Delete { name } => (
                format!("Role {name} deleted"),
                client.call(pb::AuthRoleDeleteRequest { role: name }).await?.header,
            ),
            Self::Get { name } => return printer.print(&read_role(&client, name).await?),
            Self::List => return printer.print(&client.call(pb::AuthRoleListRequest {}).await?),
            Self::GrantPermission { name, access, keys } => {
                let access = Type::from_str_name(&access.to_uppercase());
                let access = access
                    .ok_or_else(|| Failure::arguments("ACCESS must be read, write or readwrite"))?;
                let (key, range_end) = permitted(&keys)?;
                let perm = Some(Permission { perm_type: access.into(), key, range_end });
                (
                    format!("Role {name} updated"),
                    client.call(pb::AuthRoleGrantPermissionRequest { name, perm }).await?.header,
                )
            }
            Self::RevokePermission { name, keys } => {
                let (key, range_end) = permitted(&keys)?;
                let start = keys.key.display();
                let subject = match &range_end[..] {
                    [] => format!("key {start}"),
                    UNBOUNDED => format!("range [{start}, <open ended>"),
                    end => format!("range [{start}, {})", String::from_utf8_lossy(end)),
                };
                let line = format!("Permission of {subject} is revoked from role {name}");
                (
                    line,
                    client
                        .call(pb::AuthRoleRevokePermissionRequest { role: name, key, range_end })
                        .await?
                        .header,
                )
            }
        };
        printer.print(&Done { header, line })
    }
}

/// The range of a permission. Its key is never empty, and upstream ignores the end after an empty key.
fn permitted(keys: &Keys) -> Result<(Bytes, Bytes), Failure> {
    let (key, end) = keys.range()?;
    Ok(if key.is_empty() { (UNBOUNDED.into(), Bytes::new()) } else { (key, end) })
}

async fn read_role(
    client: &Client,
    name: String,
) -> Result<Named<pb::AuthRoleGetResponse>, Failure> {
    Ok(Named { response: client.call(pb::AuthRoleGetRequest { role: name.clone() }).await?, name })
}

/// A response about a user or role, which does not repeat the name.
struct Named<T> {
    name: String,
    response: T,
}

impl Report for Named<pb::AuthRoleGetResponse> {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!("Role {}", self.name));
        for (title, excluded) in [("KV Read:", Type::Write), ("KV Write:", Type::Read)] {
            text.line(title);
            if self.name == ROOT && self.response.perm.is_empty() {
                text.line("\t[, <open ended>");
            }
            for permission in self.response.perm.iter().filter(|it| it.perm_type() != excluded) {
                let (key, end) = (&permission.key[..], &permission.range_end[..]);
                let mut line: Vec<&[u8]> = match end {
                    [] => vec![&b"\t"[..], key],
                    UNBOUNDED => vec![&b"\t["[..], key, b", <open ended>"],
                    _ => vec![&b"\t["[..], key, b", ", end, b")"],
                };
                if !key.is_empty() && kv::prefix_range(permission.key.clone()).1 == end {
                    line.extend([&b" (prefix "[..], key, b")"]);
                }
                text.raw_line(&line);
            }
        }
    }

    fn json(&self, _: bool) -> String {
        let permission = |it: &Permission| {
            Object::default()
                .scalar("permType", &it.perm_type)
                .bytes("key", &it.key)
                .bytes("range_end", &it.range_end)
                .end()
        };
        Object::response(self.response.header).list("perm", &self.response.perm, permission).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.response.header);
        for permission in &self.response.perm {
            text.field("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            text.quoted("Key", &permission.key);
            text.quoted("RangeEnd", &permission.range_end);
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Report for Named<pb::AuthUserGetResponse> {
    fn simple(&self, text: &mut Text) {
        let roles = self.response.roles.iter().fold(String::new(), |line, role| line + " " + role);
        text.line(format_args!("User: {}\nRoles:{roles}", self.name));
    }

    fn json(&self, _: bool) -> String {
        Object::response(self.response.header).texts("roles", &self.response.roles).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Report for pb::AuthRoleListResponse {
    fn simple(&self, text: &mut Text) {
        self.roles.iter().for_each(|role| text.line(role));
    }

    fn json(&self, _: bool) -> String {
        Object::response(self.header).texts("roles", &self.roles).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        text.line(
            self.roles
                .iter()
                .fold("\"Roles\" :".to_owned(), |line, role| line + " " + &go::quote(role)),
        );
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Report for pb::AuthUserListResponse {
    fn simple(&self, text: &mut Text) {
        self.users.iter().for_each(|user| text.line(user));
    }

    fn json(&self, _: bool) -> String {
        Object::response(self.header).texts("users", &self.users).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Report for pb::AuthStatusResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!(
            "Authentication Status: {}\nAuthRevision: {}",
            self.enabled, self.auth_revision
        ));
    }

    fn json(&self, _: bool) -> String {
        Object::response(self.header)
            .scalar("enabled", &self.enabled)
            .scalar("authRevision", &self.auth_revision)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
