//! Reports revisions that can no longer be restored although the retention keeps them. A loss in one
//! location is reported only if no other location has those revisions. Pure.

use std::time::Duration;

use spec::{BackupSpec, StoreUrl};

use super::{
    location::Location,
    places::{Host, Places},
    settings::{Context, Effect, LostHistory},
};
use crate::{
    catalog::Catalog,
    inventory::{Inventory, ListedLocation},
    loss::{Loss, Revisions},
    store_listing::Depth,
};

/// Another host may prune a shared location by its own clock, which may be this far ahead.
const CLOCKS_DIFFER_S: u64 = 60;
/// A lost file may be replaced within this time.
const GRACE: Duration = Duration::from_secs(5);
/// The interval at which the other locations are searched again for lost revisions.
const RECHECK: Duration = Duration::from_secs(60);
/// A loss is a warning for this long.
const SHOWN_MS: u64 = 24 * 60 * 60 * 1000;
/// Only the latest losses are warnings. The events have the others.
const SHOWN_MAX: usize = 5;
const REMAINING: &str = "further files are missing or damaged";

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// Losses of one location, for which the others have not been searched yet.
    suspected: Vec<(Duration, LostHistory)>,
    /// When the running search started, and the object stores that it waits for.
    searching: Option<(Duration, bool)>,
    searched: Option<Duration>,
    /// The wall clock a few seconds ago. Files were pruned by it, even if it was set back since.
    earlier_ms: [(Duration, u64); 2],
}

impl Losses {
    /// Examines the changes between two inventories, which no action explains.
    pub(super) fn observe(
        &mut self,
        now: &ListedLocation,
        earlier: &Inventory,
        rules: &[BackupSpec],
        context: &mut Context,
    ) {
        if !context.saved.lost.is_empty() {
            self.found(&now.restorable_with(now.inventory.clone()), context);
        }
        let latest_ms = self.earlier_ms.iter().map(|it| it.1).fold(context.wall_ms, u64::max);
        let loss = now.lost_since(earlier, rules, latest_ms / 1000 + CLOCKS_DIFFER_S);
        let Some(Loss { revisions, cause }) = loss else { return };
        let location = context.name(&now.store);
        if now.store.is_object_store() {
            context.announce(format!(
                "{location}: {cause}. The files that a host still has are uploaded again"
            ));
            context.effects.push(Effect::Emptied);
        }
        let noticed_ms = context.wall_ms;
        self.suspected.push((context.now, LostHistory { location, revisions, cause, noticed_ms }));
    }

    /// Starts or ends a search of all locations for the lost revisions.
    pub(super) fn step(&mut self, places: &mut Places, context: &mut Context) {
        if context.now > self.earlier_ms[1].0 + GRACE {
            self.earlier_ms = [self.earlier_ms[1], (context.now, 0)];
        }
        self.earlier_ms[1].1 = self.earlier_ms[1].1.max(context.wall_ms);
        let Some((started, lists_stores)) = self.searching else {
            return self.start(places, context);
        };
        let is_listed = |it: &&Location| lists_stores || !it.is_store();
        let own = places.own.iter().filter(|it| it.duty.is_some());
        if !places.has_listed_hosts_since(started)
            || !own.clone().filter(is_listed).all(|it| it.listings.has_ended_since(started))
        {
            return;
        }
        // Another host's knowledge of an object store may be older than the loss.
        let others = places.hosts.iter().flat_map(Host::directories);
        let own = own.filter(|it| is_listed(it) || it.is_kept());
        let all = own.filter_map(Location::listing).chain(others).map(|it| (**it).clone());
        let restorable = Revisions::restorable(&Catalog::new(all.collect()));
        let later = Vec::from_iter(self.suspected.extract_if(.., |(at, _)| *at >= started));
        self.found(&restorable, context);
        self.suspected.extend(later);
        for (_, report) in self.suspected.extract_if(.., |(at, _)| *at + GRACE <= started) {
            context.announce(report.to_string());
            context.saved.lost.push(report);
        }
        let lost = &mut context.saved.lost;
        lost.retain(|it| context.wall_ms.abs_diff(it.noticed_ms) < SHOWN_MS);
        lost.drain(..lost.len().saturating_sub(SHOWN_MAX));
        (self.searching, self.searched) = (None, Some(started));
        self.start(places, context);
    }

    fn start(&mut self, places: &mut Places, context: &Context) {
        let lost = &context.saved.lost;
        let is_new = self.suspected.iter().any(|(at, _)| context.is_due(*at + GRACE));
        if !is_new
            && (lost.is_empty() || self.searched.is_some_and(|at| !context.is_due(at + RECHECK)))
        {
            return;
        }
        // An operator may have put a file back there, or deleted it together with this host's.
        let lists_stores = is_new || lost.iter().any(|it| StoreUrl::is_meant(&it.location));
        let own = places.own.iter_mut().filter(|it| lists_stores || !it.is_store());
        own.for_each(|it| it.renew(if is_new { Depth::All } else { Depth::Names }, context.now));
        places.poll_hosts(context.now);
        self.searching = Some((context.now, lists_stores));
    }

    fn found(&mut self, restorable: &[Revisions], context: &mut Context) {
        let left = |report: &LostHistory| Revisions::without(&report.revisions, restorable);
        for (_, report) in &mut self.suspected {
            report.revisions = left(report);
        }
        // The cause may name a file that has been put back.
        for report in context.saved.lost.iter_mut().filter(|it| left(it) != it.revisions) {
            (report.revisions, report.cause) = (left(report), REMAINING.to_owned());
        }
        self.suspected.retain(|(_, report)| !report.revisions.is_empty());
        context.saved.lost.retain(|report| !report.revisions.is_empty());
    }
}
