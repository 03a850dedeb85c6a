//! `--initial-cluster` and related flags: the members of a new cluster, or those that a joining
//! member expects.

use std::collections::BTreeMap;

use base::flags::{self, Given};

use super::{
    Refusal,
    registry::{self, Registry},
};

/// Whether this member forms a cluster or joins one. Ignored once it has a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitialState {
    /// Form a cluster from the members of `--initial-cluster`.
    New,
    /// Join their running cluster.
    Existing,
}

/// Where the initial members come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberSource {
    /// `--initial-cluster`.
    Named,
    /// `--discovery`: a discovery service.
    Service {
        /// The URL of the discovery token.
        url: String,
        /// `--discovery-proxy`, or empty.
        proxy: String,
    },
    /// `--discovery-endpoints`: a discovery service with API v3.
    Registry(Box<Registry>),
    /// `--discovery-srv`: SRV records.
    Srv {
        domain: String,
        /// `--discovery-srv-name`, or empty.
        service: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialCluster {
    /// With discovery, `members` holds only this member until the source has been queried.
    pub source: MemberSource,
    /// Sorted peer URLs by member name.
    pub members: BTreeMap<String, Vec<String>>,
    /// `--initial-cluster-token`.
    pub token: String,
    /// `--initial-cluster-state`.
    pub state: InitialState,
    /// `--force-new-cluster`: turn this member's data into a single-member cluster.
    pub is_forced: bool,
}

/// Checks that at most one source of members is set.
pub(super) fn check_one_source(given: &Given) -> Result<(), Refusal> {
    let sources = ["initial-cluster", "discovery", "discovery-endpoints", "discovery-srv"];
    let set = sources.iter().filter(|name| !given.text(name).is_empty()).count();
    if set > 1 {
        return Err(Refusal::invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\", \"discovery-endpoints\" or \"discovery-srv\""
                .to_owned(),
        ));
    }
    Ok(())
}

fn source(given: &Given) -> MemberSource {
    let text = |name: &str| given.text(name).to_owned();
    if !given.text("discovery").is_empty() {
        MemberSource::Service { url: text("discovery"), proxy: text("discovery-proxy") }
    } else if !given.text("discovery-srv").is_empty() {
        MemberSource::Srv { domain: text("discovery-srv"), service: text("discovery-srv-name") }
    } else {
        MemberSource::Named
    }
}

impl InitialCluster {
    /// Without `--initial-cluster`, this member is the only one.
    pub(super) fn build(given: &Given, name: &str, peer_urls: &[String]) -> Result<Self, Refusal> {
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let pairs = flags::parse_members(given.text("initial-cluster")).map_err(|error| {
            Refusal::invalid(format!("error setting up initial cluster: {error}"))
        })?;
        for (member, url) in pairs {
            members.entry(member.to_owned()).or_default().push(url.to_owned());
        }
        if members.is_empty() {
            let name = if name.is_empty() { "default" } else { name };
            members.insert(name.to_owned(), peer_urls.to_vec());
        }
        for urls in members.values_mut() {
            urls.sort_unstable();
        }
        let state = match given.text("initial-cluster-state") {
            "existing" => InitialState::Existing,
            _ => InitialState::New,
        };
        let registry = registry::build(given)?.map(Box::new);
        let source = registry.map_or_else(|| source(given), MemberSource::Registry);
        let token = match &source {
            // As in etcd, the discovery URL is the token, so different URLs give different
            // clusters.
            MemberSource::Service { url, .. } => url.clone(),
            MemberSource::Registry(registry) => registry.token.clone(),
            MemberSource::Named | MemberSource::Srv { .. } => {
                given.text("initial-cluster-token").to_owned()
            }
        };
        Ok(Self { source, members, token, state, is_forced: given.switch("force-new-cluster") })
    }

    /// Checks, as etcd does before a first start, that this member is listed and that no URL
    /// appears twice.
    ///
    /// # Errors
    /// With etcd's texts.
    pub fn verify_listed(&self, name: &str) -> Result<(), Refusal> {
        if !self.members.contains_key(name) {
            return Err(Refusal::invalid(format!(
                "couldn't find local name {name:?} in the initial cluster configuration"
            )));
        }
        let mut all: Vec<&String> = self.members.values().flatten().collect();
        all.sort_unstable();
        if all.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(Refusal::invalid(format!("initial cluster {self} has duplicate url")));
        }
        Ok(())
    }

    /// Checks that this member is listed with exactly the URLs that it advertises.
    ///
    /// # Errors
    /// With etcd's texts.
    pub fn verify_advertised(&self, name: &str, advertised: &[String]) -> Result<(), Refusal> {
        let listed = self.members.get(name).map_or_default(Vec::as_slice);
        let missing = |urls: &[String], from: &[String]| -> Vec<String> {
            urls.iter().filter(|url| !from.contains(url)).cloned().collect()
        };
        let lacking = missing(listed, advertised);
        if !lacking.is_empty() {
            let lacking: Vec<String> = lacking.iter().map(|url| format!("{name}={url}")).collect();
            return Err(Refusal::invalid(format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
                lacking.join(","),
                advertised.join(",")
            )));
        }
        let extra = missing(advertised, listed);
        if !extra.is_empty() {
            return Err(Refusal::invalid(format!(
                "--initial-advertise-peer-urls has {} but missing from --initial-cluster={self}",
                extra.join(",")
            )));
        }
        Ok(())
    }
}

/// Formats the members in the syntax of `--initial-cluster`.
impl std::fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let pairs = self
            .members
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
        f.write_str(&pairs.collect::<Vec<_>>().join(","))
    }
}
