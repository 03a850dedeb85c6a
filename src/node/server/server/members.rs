//! Membership requests from clients. Each is validated like etcd's strict reconfiguration check and
//! then proposed. `state` validates it again at apply time. See docs/internals/etcd-behaviour.md, "Members".

mod promote;
mod rules;

use base::{MemberId, flags};
use state::{ApiError, membership::Member};
use wire::raftpb::{ConfChange, ConfChangeType};

use self::rules::HEALTH_INTERVAL;
use super::Server;

/// Whether a new member votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberKind {
    /// Votes immediately.
    Voter,
    /// Replicates the log without voting until it is promoted.
    Learner,
}

/// Validates, trims and sorts a member's peer URLs.
///
/// # Errors
/// etcd's error text for an empty list or an invalid URL.
pub fn parse_peer_urls(urls: &[String]) -> Result<Vec<String>, String> {
    if urls.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    let mut sorted = Vec::with_capacity(urls.len());
    for url in urls {
        let (_, address) = flags::parse_url(url).map_err(|error| error.reason)?;
        if !is_host_and_port(address) {
            return Err(format!("URL address does not have the form \"host:port\": {url}"));
        }
        sorted.push(url.trim().to_owned());
    }
    sorted.sort_unstable();
    Ok(sorted)
}

/// Stricter than the parser of flags, because a stock member panics on a committed URL that it
/// cannot parse.
fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_name = |it: &str| it.chars().all(|c| c.is_ascii_alphanumeric() || "-._~".contains(c));
    let is_ipv6 = |it: &str| {
        let (ip, zone) = it.split_once("%25").unwrap_or((it, "0"));
        ip.parse::<std::net::Ipv6Addr>().is_ok() && !zone.is_empty() && is_name(zone)
    };
    let bracketed = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    port.bytes().all(|it| it.is_ascii_digit()) && bracketed.map_or_else(|| is_name(host), is_ipv6)
}

impl Server {
    /// Adds a member with these URLs (see [`parse_peer_urls`]). Returns it and the new member list.
    ///
    /// # Errors
    /// `NotEnoughStarted`, `Unhealthy`; `MemberExists`, `PeerUrlExists`, `TooManyLearners`; as
    /// [`Server::propose`].
    pub async fn add_member(
        &self,
        peer_urls: &[String],
        member_kind: MemberKind,
    ) -> Result<(Member, Vec<Member>), ApiError> {
        let since_1970 = self.clock.wall().duration_since(std::time::UNIX_EPOCH);
        let now = since_1970.unwrap_or_default().as_secs();
        let is_learner = member_kind == MemberKind::Learner;
        let member = Member { is_learner, ..Member::new("", peer_urls, "", Some(now)) };
        self.evaluate_add(member_kind).inspect_err(|error| {
            tracing::warn!(member = %member.id, ?peer_urls, %error, "rejecting member add request");
        })?;
        let kind = match member_kind {
            MemberKind::Voter => ConfChangeType::ConfChangeAddNode,
            MemberKind::Learner => ConfChangeType::ConfChangeAddLearnerNode,
        };
        let members = self.change(kind, member.id, Some(member.to_json())).await?;
        Ok((member, members))
    }

    fn evaluate_add(&self, kind: MemberKind) -> Result<(), ApiError> {
        if !self.settings.strict_reconfig {
            return Ok(());
        }
        let voters = self.membership.voters();
        if kind == MemberKind::Voter && !rules::may_add_voter(&voters) {
            return Err(ApiError::NotEnoughStarted);
        }
        if rules::keeps_quorum_after_add(voters.len(), self.connected_long_enough(&voters)) {
            Ok(())
        } else {
            Err(ApiError::Unhealthy)
        }
    }

    /// Removes a member permanently; its ID is never reused. Returns the remaining members.
    ///
    /// # Errors
    /// `NotEnoughStarted`, `Unhealthy`; `MemberNotFound`; as [`Server::propose`].
    pub async fn remove_member(&self, id: MemberId) -> Result<Vec<Member>, ApiError> {
        self.evaluate_remove(id).inspect_err(|error| {
            tracing::warn!(member = %id, %error, "rejecting member remove request");
        })?;
        self.change(ConfChangeType::ConfChangeRemoveNode, id, None).await
    }

    fn evaluate_remove(&self, id: MemberId) -> Result<(), ApiError> {
        if !self.settings.strict_reconfig || self.membership.is_learner(id) {
            return Ok(());
        }
        let voters = self.membership.voters();
        if !rules::may_remove_voter(&voters, id) {
            return Err(ApiError::NotEnoughStarted);
        }
        let transport = self.transport.get();
        let active = transport.and_then(|transport| transport.active_since(id));
        // Removing a member that is down cannot break the active quorum.
        if id != self.member && active.is_none() {
            return Ok(());
        }
        if rules::leaves_quorum(voters.len(), self.connected_long_enough(&voters)) {
            Ok(())
        } else {
            Err(ApiError::Unhealthy)
        }
    }

    /// Changes a member's peer URLs (see [`parse_peer_urls`]). Returns the new member list.
    ///
    /// # Errors
    /// `MemberNotFound`, `PeerUrlExists`; as [`Server::propose`].
    pub async fn update_member(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<Vec<Member>, ApiError> {
        // Older members take the learner flag from the update.
        let is_learner = self.membership.is_learner(id);
        let member = Member { id, peer_urls, is_learner, ..Member::default() };
        self.change(ConfChangeType::ConfChangeUpdateNode, id, Some(member.to_json())).await
    }

    async fn change(
        &self,
        kind: ConfChangeType,
        id: MemberId,
        context: Option<String>,
    ) -> Result<Vec<Member>, ApiError> {
        let change = ConfChange {
            r#type: kind.into(),
            node_id: id.get(),
            context: context.map(Into::into),
            ..ConfChange::default()
        };
        let members = self.propose_conf_change(change).await?;
        let change = kind.as_str_name();
        tracing::info!(change, member = %id, "applied a configuration change through raft");
        Ok(members)
    }

    /// Counts the `members` that have been connected for [`HEALTH_INTERVAL`], including this one.
    fn connected_long_enough(&self, members: &[Member]) -> usize {
        let Some(since) = self.clock.now().checked_sub(HEALTH_INTERVAL) else { return 0 };
        let connected =
            |member: &&Member| member.id == self.member || self.connected_since(since, member.id);
        members.iter().filter(connected).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_that_would_crash_a_stock_member_are_refused() {
        for address in ["[fe80:1]:1", "[fe80::1%lo]:1", "[::1%25]:1", "a]:1", "a%zz:1", "a:+1"] {
            for url in [format!("http://{address}"), format!("unix://{address}")] {
                assert!(parse_peer_urls(&[url]).is_err(), "{address}");
            }
        }
        for url in ["http://[::1]:1", "https://[fe80::1%25lo]:1", "unix://a_b.c:1"] {
            assert!(parse_peer_urls(&[url.to_owned()]).is_ok(), "{url}");
        }
    }

    #[test]
    fn peer_urls_are_trimmed_sorted_and_validated_like_etcd() {
        let parse = |urls: &[&str]| {
            parse_peer_urls(&urls.iter().map(|&url| url.to_owned()).collect::<Vec<_>>())
        };
        let sorted = parse(&[" http://b:2", "http://a:1 "]).unwrap();
        assert_eq!(sorted, ["http://a:1", "http://b:2"]);
        for (urls, reason) in [
            (&[][..], "no valid URLs given"),
            (&["ftp://a:1"][..], "URL scheme must be http, https, unix, or unixs: ftp://a:1"),
            (&["http://a:1/x"][..], "URL must not contain a path: http://a:1/x"),
            (
                &["http://ok:1", "http://a"][..],
                "URL address does not have the form \"host:port\": http://a",
            ),
        ] {
            assert_eq!(parse(urls).unwrap_err(), reason);
        }
    }
}
