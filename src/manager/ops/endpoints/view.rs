//! Finds the members behind a list of URLs, and sets aside those that disagree with the majority.

use std::{cmp::Reverse, collections::BTreeSet};

use base::{ClusterId, MemberId, layout::printable};
use client::{Client, HashPoll, Member, Voter};
use futures::future::join_all;
use host::problem::{Problem, ProblemCode};

use super::{
    EndpointOptions, Endpoints,
    agreement::Suspects,
    answer::{Conflicts, MemberAnswer},
    describe, login_problem,
};
use crate::outcome::{Failure, REFUSED};

/// A cluster of which at least one member has answered.
#[derive(Default)]
pub(crate) struct ClusterView {
    pub(crate) id: ClusterId,
    /// Empty behind a grpc-proxy, which hides them.
    pub(crate) members: Vec<Member>,
    /// One per member that answered, however many URLs lead to it.
    pub(crate) answers: Vec<MemberAnswer>,
    /// The URLs that did not answer for this cluster, each with the cause.
    pub(crate) unreachable: Vec<(String, String)>,
    /// The members whose advertised URLs lead elsewhere, as a loopback address or a balancer does.
    pub(crate) hidden: Vec<MemberId>,
    pub(crate) split: Option<Split>,
    pub(crate) suspects: Suspects,
    /// Set if a member rejected the caller.
    login_problem: Option<String>,
}

/// The URLs lead to several clusters. The view describes the largest.
pub(crate) struct Split {
    pub(crate) text: String,
    /// Whether the others have left a majority that still serves.
    pub(crate) has_majority: bool,
}

impl Split {
    pub(crate) fn refusal(&self) -> Failure {
        let next = "Pass the URLs of only the cluster that you mean to --endpoints, without --cluster. If they should be one cluster, run `etcd-manager doctor` with these URLs first";
        Failure::new(REFUSED, format!("{}. {next}", self.text))
    }
}

impl ClusterView {
    /// Refuses URLs that lead to several clusters.
    pub(crate) async fn connect(options: &EndpointOptions) -> Result<Self, Failure> {
        let view = Self::survey(options).await?;
        view.split.as_ref().map(Split::refusal).map_or(Ok(view), Err)
    }

    pub(crate) async fn survey(options: &EndpointOptions) -> Result<Self, Failure> {
        let endpoints = options.endpoints()?;
        let mut view = Self::default();
        view.ask(&endpoints, &endpoints.urls()).await;
        if !view.answers.iter().all(MemberAnswer::is_proxy) {
            view.answers.retain(|it| !it.is_proxy());
            if options.discovers_members {
                view.discover(&endpoints).await;
            }
        }
        // An unhealthy member's list may be stale.
        view.answers.sort_by_key(|it| (it.members.is_err(), it.fault.is_some()));
        if view.answers.first().is_none_or(|it| it.members.is_err()) {
            return Err(Failure::failed(view.unreadable().text + &options.suspicions()));
        }
        let conflicts = Conflicts::among(&view.answers).await;
        view.keep_largest_side(&conflicts);
        Ok(view)
    }

    async fn ask(&mut self, endpoints: &Endpoints, urls: &[&str]) {
        let answers = join_all(urls.iter().map(|url| MemberAnswer::ask(endpoints, url))).await;
        for (url, answer) in urls.iter().zip(answers) {
            match answer {
                Ok(answer) => self.answers.push(answer),
                Err(error) => {
                    self.login_problem =
                        self.login_problem.take().or_else(|| login_problem(&error));
                    self.unreachable.push(((*url).to_owned(), describe(&error)));
                }
            }
        }
    }

    async fn discover(&mut self, endpoints: &Endpoints) {
        let given = endpoints.urls();
        let mut rest = Vec::from_iter(self.answers.iter().flat_map(MemberAnswer::listed).cloned());
        rest.retain(|it| self.answer_of(it.id).is_none());
        // A loopback URL that several members advertise is not an address on this machine.
        let is_shared = |url: &str| {
            let all = self.answers.iter().flat_map(MemberAnswer::listed);
            let owners = all.filter(|it| it.client_urls.iter().any(|own| own == url));
            BTreeSet::from_iter(owners.map(|it| it.id)).len() > 1
                && spec::host_and_port(url).is_some_and(|(host, _)| agent::is_loopback(host))
        };
        let all =
            BTreeSet::from_iter(rest.iter().flat_map(|it| &it.client_urls).map(String::as_str));
        let (shared, mut urls): (Vec<&str>, Vec<&str>) =
            all.into_iter().partition(|it| is_shared(it));
        // The member list must not move the password or the data to plain text.
        let scheme = if endpoints.tls.is_some() { "https://" } else { "http" };
        urls.retain(|url| !given.contains(url) && url.starts_with(scheme));
        self.ask(endpoints, &urls).await;
        let leads_elsewhere = |url: &String| {
            shared.contains(&url.as_str()) || self.answers.iter().any(|it| it.reader.url == *url)
        };
        let hidden = rest.iter().filter(|it| it.client_urls.iter().any(leads_elsewhere));
        self.hidden = hidden.map(|it| it.id).filter(|id| self.answer_of(*id).is_none()).collect();
    }

    fn keep_largest_side(&mut self, conflicts: &Conflicts) {
        let ids = Vec::from_iter(self.answers.iter().map(|it| it.status.member));
        let mut sides: Vec<(Vec<usize>, Vec<MemberAnswer>)> = Vec::new();
        for (at, answer) in self.answers.drain(..).enumerate() {
            let fits = |side: &[usize]| side.iter().all(|it| !conflicts.split.contains(&(at, *it)));
            if let Some((positions, answers)) = sides.iter_mut().find(|it| fits(&it.0)) {
                positions.push(at);
                answers.push(answer);
            } else {
                sides.push((vec![at], vec![answer]));
            }
        }
        sides.sort_by_key(|it| Reverse(size(&it.1)));
        let (positions, largest) = sides.remove(0);
        let others = Vec::from_iter(sides.into_iter().map(|it| it.1));
        self.id = largest[0].status.cluster;
        self.members = largest[0].listed().iter().filter(|it| it.id.get() != 0).cloned().collect();
        self.members.sort_by(|a, b| a.name.cmp(&b.name));
        self.split = (!others.is_empty()).then(|| describe_split(&largest, &others));
        for url in others.iter().flatten().map(|it| &it.reader.url) {
            if self.members.iter().any(|it| it.client_urls.contains(url)) {
                self.unreachable.push((url.clone(), format!("{url} serves a separate cluster")));
            }
        }
        for answer in largest {
            if self.answer_of(answer.status.member).is_none() {
                self.answers.push(answer);
            }
        }
        let within = conflicts
            .diverged
            .iter()
            .filter(|(a, b)| positions.contains(a) && positions.contains(b));
        let voters = Vec::from_iter(self.voters().map(|it| it.id));
        self.suspects = Suspects::of(&within.map(|&(a, b)| (ids[a], ids[b])).collect(), &voters);
    }

    fn unreadable(&self) -> Failure {
        let errors = || self.answers.iter().filter_map(|it| it.members.as_ref().err());
        if let Some(problem) =
            self.login_problem.clone().or_else(|| errors().find_map(login_problem))
        {
            return Failure::failed(format!("cannot read from the cluster: {problem}"));
        }
        let mut causes: Vec<String> = self.unreachable.iter().map(|it| it.1.clone()).collect();
        causes.extend(errors().map(describe));
        causes.dedup();
        let next = if causes.iter().any(|it| it.contains("not supported for learner")) {
            "A learner cannot list the members. Pass a voter's URL to --endpoints"
        } else {
            "Check that etcd runs at --endpoints. With TLS, check --cacert, --cert and --key"
        };
        Failure::failed(format!("cannot read from the cluster: {}.\n{next}", causes.join("; ")))
    }

    /// The split and the diverged members, without remedies.
    pub(crate) fn disagreements(&self) -> Vec<Problem> {
        let split =
            self.split.iter().map(|it| Problem::of_cluster(ProblemCode::ClusterSplit, &it.text));
        let positions = self.answers.iter().map(|MemberAnswer { status, .. }| {
            let name = self.name_of(status.member);
            format!("{name} has revision {} at index {}", status.revision, status.applied)
        });
        let names = Vec::from_iter(self.suspects.members.iter().map(|id| self.name_of(*id)));
        let outvoted = (self.suspects.are_outvoted || names.is_empty()).then_some(names.as_slice());
        split.chain(divergence(outvoted, &Vec::from_iter(positions).join(", "))).collect()
    }

    pub(crate) fn answer_of(&self, id: MemberId) -> Option<&MemberAnswer> {
        self.answers.iter().find(|it| it.status.member == id)
    }

    /// A member's printable name, or its ID if it has never started.
    pub(crate) fn name_of(&self, id: MemberId) -> String {
        let named = self.members.iter().find(|it| it.id == id && !it.name.is_empty());
        named.map_or_else(|| id.to_string(), |it| printable(&it.name))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| !it.is_learner)
    }

    /// Leaves out the suspects.
    pub(crate) fn healthy_voters(&self) -> impl Iterator<Item = &MemberAnswer> {
        let serving = self.answers.iter().filter(|it| it.is_healthy_voter());
        serving.filter(|it| !self.suspects.members.contains(&it.status.member))
    }

    /// The healthy voters, the leader last. Behind a grpc-proxy there are none, because any member
    /// may answer.
    pub(crate) fn hash_poll(&self) -> HashPoll {
        let mut healthy = Vec::from_iter(self.healthy_voters().filter(|it| !it.is_proxy()));
        healthy.sort_by_key(|it| it.status.leader == Some(it.status.member));
        let voters = healthy.into_iter().map(|MemberAnswer { reader, status, .. }| {
            let voter = Voter { client: reader.client.clone(), id: Some(status.member) };
            (self.unique_name_of(status.member), Ok(voter))
        });
        HashPoll { count: self.voters().count(), voters: voters.collect() }
    }

    /// Like [`Self::name_of`], but the ID if several members have the name.
    pub(crate) fn unique_name_of(&self, id: MemberId) -> String {
        let name = self.name_of(id);
        let is_shared = self.members.iter().any(|it| it.id != id && self.name_of(it.id) == name);
        if is_shared { id.to_string() } else { name }
    }

    /// Clients that can write, the suspects last. Only `restore --prefix` and `history` may call this.
    pub(crate) fn into_writers(mut self) -> Vec<Client> {
        self.answers.sort_by_key(|it| self.suspects.members.contains(&it.status.member));
        self.answers.into_iter().map(|it| it.reader.client).collect()
    }
}

/// One problem for each outvoted member, or a dispute if there is no majority.
pub(crate) fn divergence(outvoted: Option<&[String]>, evidence: &str) -> Vec<Problem> {
    let Some(names) = outvoted else {
        let text =
            format!("the members' data differs, and no majority is known to agree ({evidence})");
        return vec![Problem::of_cluster(ProblemCode::DataDisputed, text)];
    };
    let text = format!("its data differs from the majority's ({evidence})");
    names.iter().map(|name| Problem::of_node(ProblemCode::MemberDivergent, name, &text)).collect()
}

/// The number of a side's voters, whether or not they were asked.
fn size(side: &[MemberAnswer]) -> usize {
    side[0].listed().iter().filter(|it| !it.is_learner).count()
}

fn describe_split(largest: &[MemberAnswer], others: &[Vec<MemberAnswer>]) -> Split {
    let describe = |side: &[MemberAnswer]| {
        let urls = Vec::from_iter(side.iter().map(|it| it.reader.url.as_str()));
        format!("{} ({})", urls.join(" and "), side[0].identity())
    };
    // An unrelated cluster is a mistake in the URLs, and either one may be meant.
    let has_left = |stray: &MemberAnswer| {
        largest[0].listed().iter().any(|it| {
            it.client_urls.contains(&stray.reader.url)
                || stray.listed().iter().any(|own| own.peer_urls == it.peer_urls)
        })
    };
    let has_majority = largest.iter().any(MemberAnswer::is_healthy_voter)
        && others.iter().all(|side| size(side) <= size(largest) && has_left(&side[0]))
        && others
            .iter()
            .flatten()
            .filter(|it| it.is_healthy_voter())
            .all(|it| it.listed().len() < size(largest));
    let (own, rest) =
        (describe(largest), Vec::from_iter(others.iter().map(|it| describe(it))).join(", "));
    let text = if has_majority {
        format!("the cluster is split: {rest} runs apart from the majority at {own}")
    } else {
        format!("the URLs lead to {} separate clusters: {own}, {rest}", others.len() + 1)
    };
    Split { text, has_majority }
}
