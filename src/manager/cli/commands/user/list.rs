//! `user list`: prints the users with their roles and access.

use agent::{UserList, UserRow};
use base::layout::printable;
use clap::Args;
use ops::{
    connect,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use tonic::transport::Channel;
use wire::agentpb::{UsersRequest, agent_client::AgentClient};

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    ui::Ui,
};

pub(super) const NOT_ENFORCED: &str = "warning: authentication is off, so prefixes are not enforced: every client can read and write all keys. Once each client has a user, set `enabled = true` under [auth] and run `etcd-manager apply` (docs/access/authentication.md)";

#[derive(Debug, Args)]
pub(super) struct List {
    /// Output format; docs/access/authentication.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

pub(super) async fn run(arguments: &List, ui: &mut Ui) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file, &arguments.agent_options).await?;
    let list = fetch(&mut agent).await?;
    match arguments.output {
        Output::Text => ui.print(&table(&list.users)),
        Output::Json => ui.line(&format!("{:#}", serde_json::json!(list))),
    }
    if !list.enabled {
        ui.error(NOT_ENFORCED);
    }
    Ok(Outcome::Done)
}

pub(super) async fn fetch(agent: &mut AgentClient<Channel>) -> Result<UserList, Failure> {
    let answer = agent.users(UsersRequest {}).await?;
    serde_json::from_str(&answer.into_inner().json)
        .map_err(|error| Failure::failed(format!("cannot parse the list of users: {error}")))
}

fn table(users: &[UserRow]) -> String {
    let mut rows =
        vec![["USER", "IN SPEC", "LOGIN", "ROLES", "ACCESS"].map(str::to_owned).to_vec()];
    for user in users {
        let [roles, access] =
            [&user.roles, &user.access].map(|it| Vec::from_iter(it.clone()).join(", "));
        let access = if user.exists { &access } else { "none: it does not exist in etcd" };
        let (declared, login) = user.login.as_deref().map_or(("no", ""), |login| ("yes", login));
        let cells = [&*user.name, declared, login, &roles, access];
        rows.push(cells.map(|cell| printable(if cell.is_empty() { "-" } else { cell })).to_vec());
    }
    base::table(&rows)
}
