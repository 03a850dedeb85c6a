//! `alarm`, `defrag`, `move-leader` and `downgrade`.

use clap::{Subcommand, builder::NonEmptyStringValueParser};
use prost::Message;
use tokio::time::Instant;
use wire::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, DefragmentRequest, DowngradeRequest,
    DowngradeResponse, MoveLeaderRequest, StatusRequest, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction,
};

use crate::{
    console,
    context::Context,
    endpoint::Scope,
    failure::{FAILED, Failure},
    go,
    output::{Done, Report, Text, json::Object},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Alarm {
    /// Clear all alarms, and print them
    Disarm,
    /// Print the active alarms
    List,
}

impl Alarm {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let client = context.client().await?;
        let active = client.call(AlarmRequest::default()).await?;
        if matches!(self, Self::List) {
            return context.printer.print(&active);
        }
        let mut cleared = AlarmResponse::default();
        for AlarmMember { member_id, alarm } in active.alarms {
            let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
            cleared.alarms.extend(client.call(request).await?.alarms);
        }
        context.printer.print(&cleared)
    }
}

impl Report for AlarmResponse {
    fn simple(&self, text: &mut Text) {
        for alarm in &self.alarms {
            let member = if alarm.member_id == 0 {
                String::new()
            } else {
                format!("memberID:{} ", alarm.member_id)
            };
            text.line(format_args!("{member}alarm:{}", alarm.alarm().as_str_name()));
        }
    }

    fn json(&self, _: bool) -> String {
        let alarm = |it: &AlarmMember| {
            Object::default().scalar("memberID", &it.member_id).scalar("alarm", &it.alarm).end()
        };
        Object::response(self.header).list("alarms", &self.alarms, alarm).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        for alarm in &self.alarms {
            text.member_id("MemberID", alarm.member_id);
            text.field("AlarmType", alarm.alarm().as_str_name());
            text.line("");
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

pub(crate) async fn defragment(scope: &Scope, context: &Context<'_>) -> Result<(), Failure> {
    let mut result = Ok(());
    for endpoint in scope.endpoints(context).await? {
        let client = context.client_of(&endpoint).await?;
        let start = Instant::now();
        let response = client.call(DefragmentRequest {}).await;
        let took = go::duration(start.elapsed());
        match response {
            Ok(_) => console::line(format_args!(
                "Finished defragmenting etcd member[{endpoint}]. took {took}"
            ))?,
            Err(error) => {
                console::warn(format_args!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({error})"
                ));
                result = Err(Failure::silent(FAILED));
            }
        }
    }
    result
}

pub(crate) async fn move_leader(target_id: u64, context: &Context<'_>) -> Result<(), Failure> {
    let endpoints = context.endpoints().await?;
    for endpoint in endpoints {
        let client = context.client_of(endpoint).await?;
        let status = client.call(StatusRequest {}).await?;
        if status.header.unwrap_or_default().member_id == status.leader {
            let header = client.call(MoveLeaderRequest { target_id }).await?.header;
            let line = format!("Leadership transferred from {:x} to {target_id:x}", status.leader);
            return context.printer.print(&Done { header, line });
        }
    }
    Err(Failure::arguments(format!(
        "--endpoints must include the leader, and {} does not",
        endpoints.join(",")
    )))
}

#[derive(Debug, Subcommand)]
pub(crate) enum Downgrade {
    /// Check that the cluster can be downgraded to a version
    Validate {
        /// The previous minor version, for example 3.6
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        target_version: String,
    },
    /// Lower the cluster version, so that members can be replaced with older ones
    Enable {
        /// The previous minor version, for example 3.6
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        target_version: String,
    },
    /// Cancel a downgrade
    Cancel,
}

impl Downgrade {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let (verb, action, version) = match self {
            Self::Validate { target_version } => {
                ("validate", DowngradeAction::Validate, target_version.clone())
            }
            Self::Enable { target_version } => {
                ("enable", DowngradeAction::Enable, target_version.clone())
            }
            Self::Cancel => ("cancel", DowngradeAction::Cancel, String::new()),
        };
        let response = context
            .client()
            .await?
            .call(DowngradeRequest { action: action.into(), version })
            .await?;
        context.printer.print(&Downgraded { verb, response })
    }
}

struct Downgraded {
    verb: &'static str,
    response: DowngradeResponse,
}

impl Report for Downgraded {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!(
            "Downgrade {} success, cluster version {}",
            self.verb, self.response.version
        ));
    }

    fn json(&self, _: bool) -> String {
        Object::response(self.response.header).text("version", &self.response.version).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}
