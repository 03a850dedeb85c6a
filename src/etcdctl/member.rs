//! `member`: lists and changes the membership directly, without the manager's safety checks.

use clap::Subcommand;
use prost::Message;
use wire::etcdserverpb::{
    self as pb, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, ResponseHeader,
};

use crate::{
    context::{Context, given},
    failure::Failure,
    go,
    output::{
        Report, Table, Text,
        json::{self, Object},
    },
    parse,
};

#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    /// Add a member, and print the settings that it must start with
    Add {
        /// The new member's name
        name: String,
        /// The new member's peer URLs, separated by commas (required)
        #[arg(long, value_name = "URLS")]
        peer_urls: Option<String>,
        /// Add it as a learner, which does not vote
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member
    Remove {
        /// The member's hexadecimal ID
        #[arg(value_parser = parse::member_id)]
        id: u64,
    },
    /// Change a member's peer URLs
    Update {
        /// The member's hexadecimal ID
        #[arg(value_parser = parse::member_id)]
        id: u64,
        /// The new peer URLs, separated by commas (required)
        #[arg(long, value_name = "URLS")]
        peer_urls: Option<String>,
    },
    /// Print each member's ID, status, name, peer URLs, client URLs and whether it is a learner
    List {
        /// l for a linearizable read, or s for a serializable one, which works without a quorum
        #[arg(long, default_value = "l")]
        consistency: String,
    },
    /// Make a learner a voter
    Promote {
        /// The learner's hexadecimal ID
        #[arg(value_parser = parse::member_id)]
        id: u64,
    },
}

impl Member {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let client = context.client().await?;
        let changed = |id: u64, verb: &str, header: Option<ResponseHeader>| {
            Some(format!(
                "Member {id:16x} {verb} cluster {:16x}",
                header.unwrap_or_default().cluster_id
            ))
        };
        let report = match self {
            Self::Add { name, peer_urls, learner } => {
                let urls = split(peer_urls.as_deref())?;
                let response = client
                    .call(MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: *learner })
                    .await?;
                let added = response.member.clone().unwrap_or_default();
                let verb = if added.is_learner { "added as learner to" } else { "added to" };
                let settings = start_settings(name, added.id, &urls, &response.members);
                let summary = changed(added.id, verb, response.header).map(|line| line + &settings);
                let encoded = response.encode_to_vec();
                Membership {
                    header: response.header,
                    added: Some(added),
                    members: response.members,
                    summary,
                    encoded,
                }
            }
            Self::Remove { id } => {
                let response = client.call(MemberRemoveRequest { id: *id }).await?;
                Membership::new(
                    response.header,
                    response.members,
                    changed(*id, "removed from", response.header),
                )
            }
            Self::Update { id, peer_urls } => {
                let request =
                    MemberUpdateRequest { id: *id, peer_ur_ls: split(peer_urls.as_deref())? };
                let response = client.call(request).await?;
                Membership::new(
                    response.header,
                    response.members,
                    changed(*id, "updated in", response.header),
                )
            }
            Self::Promote { id } => {
                let response = client.call(MemberPromoteRequest { id: *id }).await?;
                Membership::new(
                    response.header,
                    response.members,
                    changed(*id, "promoted in", response.header),
                )
            }
            Self::List { consistency } => {
                let linearizable = !parse::is_serializable(consistency)?;
                let response = client.call(MemberListRequest { linearizable }).await?;
                Membership::new(response.header, response.members, None)
            }
        };
        context.printer.print(&report)
    }
}

fn split(urls: Option<&str>) -> Result<Vec<String>, Failure> {
    let urls = given(urls).ok_or_else(|| Failure::arguments("--peer-urls is required"))?;
    Ok(urls.split(',').map(str::to_owned).collect())
}

fn start_settings(name: &str, id: u64, urls: &[String], members: &[pb::Member]) -> String {
    let mut cluster = Vec::new();
    for member in members {
        let name = if member.id == id { name } else { &member.name };
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    format!(
        "\n\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        go::quote(name),
        go::quote(cluster.join(",")),
        go::quote(urls.join(","))
    )
}

/// The response to any membership request.
struct Membership {
    header: Option<ResponseHeader>,
    added: Option<pb::Member>,
    members: Vec<pb::Member>,
    /// The `simple` output of a change. `None` for a list.
    summary: Option<String>,
    encoded: Vec<u8>,
}

impl Membership {
    fn new(
        header: Option<ResponseHeader>,
        members: Vec<pb::Member>,
        summary: Option<String>,
    ) -> Self {
        // All responses except that of `add` have the same encoding.
        let response = pb::MemberListResponse { header, members };
        Self {
            header,
            added: None,
            encoded: response.encode_to_vec(),
            members: response.members,
            summary,
        }
    }

    fn list(&self) -> Table {
        let row = |member: &pb::Member| {
            vec![
                format!("{:x}", member.id),
                if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
                member.name.clone(),
                member.peer_ur_ls.join(","),
                member.client_ur_ls.join(","),
                member.is_learner.to_string(),
            ]
        };
        let titles = &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Table { titles, rows: self.members.iter().map(row).collect() }
    }
}

impl Report for Membership {
    fn simple(&self, text: &mut Text) {
        match &self.summary {
            Some(summary) => text.line(summary),
            None => text.rows(&self.list()),
        }
    }

    fn json(&self, is_hex: bool) -> String {
        let id = |id: u64| if is_hex { json::string(&format!("{id:x}")) } else { id.to_string() };
        let member = |member: &pb::Member| {
            Object::default()
                .always("ID", id(member.id))
                .text("name", &member.name)
                .texts("peerURLs", &member.peer_ur_ls)
                .texts("clientURLs", &member.client_ur_ls)
                .scalar("isLearner", &member.is_learner)
                .end()
        };
        let header = self.header.map(|header| {
            Object::default()
                .always("cluster_id", id(header.cluster_id))
                .always("member_id", id(header.member_id))
                .scalar("revision", &header.revision)
                .scalar("raft_term", &header.raft_term)
                .end()
        });
        let object = Object::default().optional("header", header);
        object
            .optional("member", self.added.as_ref().map(member))
            .list("members", &self.members, member)
            .end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        for member in &self.members {
            text.member_id("ID", member.id);
            text.quoted("Name", &member.name);
            member.peer_ur_ls.iter().for_each(|url| text.quoted("PeerURL", url));
            member.client_ur_ls.iter().for_each(|url| text.quoted("ClientURL", url));
            text.field("IsLearner", member.is_learner);
            text.line("");
        }
        self.summary.is_none()
    }

    fn table(&self) -> Option<Table> {
        self.summary.is_none().then(|| self.list())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encoded.clone())
    }
}
