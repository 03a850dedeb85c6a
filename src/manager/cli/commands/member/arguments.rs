//! The subcommands of `member` that edit the spec, and their options.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::{
    edit_spec::EditArgs,
    options::{SshArgs, parsed::Parsed},
};

#[derive(Debug, Subcommand)]
pub(crate) enum MemberVerb {
    /// Add a node. It joins as a learner and is promoted once it has caught up
    Add(MemberAdd),
    /// Remove a node from the spec and the cluster, and archive its data directory
    Remove(MemberRemove),
    /// Replace a member with an empty one, for example after a disk change
    ///
    /// Increments the node's `incarnation` in the spec. The member is removed and its data
    /// directory archived. The node then rejoins as a learner and is promoted once it has caught
    /// up.
    Replace(MemberReplace),
    /// Change a node's host, ports or URLs
    Move(MemberMove),
}

#[derive(Debug, Args)]
pub(crate) struct MemberAdd {
    /// Name of the new node
    pub(crate) name: String,
    /// IP address or host name of the node's machine
    #[arg(long)]
    pub(crate) host: String,
    /// Data directory [default: from the spec]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) addresses: AddressArgs,
    #[command(flatten)]
    pub(crate) ssh: Parsed<SshArgs>,
    #[command(flatten)]
    pub(crate) how: EditArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MemberRemove {
    /// Node name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) how: EditArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MemberReplace {
    /// Node name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) how: EditArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MemberMove {
    /// Node name
    pub(crate) name: String,
    /// IP address or host name of the new machine. Data is not copied: the member is replaced,
    /// unless both hosts are this machine
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// The new host is the same machine under another name or address, so keep its data
    #[arg(long, requires = "host", conflicts_with = "ssh")]
    pub(crate) keep_data: bool,
    #[command(flatten)]
    pub(crate) addresses: AddressArgs,
    #[command(flatten)]
    pub(crate) ssh: Parsed<SshArgs>,
    #[command(flatten)]
    pub(crate) how: EditArgs,
}

/// The options for a node's ports, URLs and zone.
#[derive(Debug, Args)]
pub(crate) struct AddressArgs {
    /// Client port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) client_port: Option<u16>,
    /// Peer port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) peer_port: Option<u16>,
    /// Metrics port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) metrics_port: Option<u16>,
    /// URL to advertise to clients. By default the node also listens on its port
    #[arg(long = "client-url", value_name = "URL")]
    pub(crate) client_urls: Vec<String>,
    /// URL to advertise to peers. By default the node also listens on its port
    #[arg(long = "peer-url", value_name = "URL")]
    pub(crate) peer_urls: Vec<String>,
    /// URL to listen on for clients
    #[arg(long = "listen-client-url", value_name = "URL", conflicts_with = "client_port")]
    pub(crate) listen_client_urls: Vec<String>,
    /// URL to listen on for peers
    #[arg(long = "listen-peer-url", value_name = "URL", conflicts_with = "peer_port")]
    pub(crate) listen_peer_urls: Vec<String>,
    /// Failure domain, such as a rack or availability zone
    #[arg(long)]
    pub(crate) zone: Option<String>,
}
