//! This host's locations and the other hosts, as sources for each other.

use std::{io, path::Path, sync::Arc, time::Duration};

use base::Backoff;

use super::{
    location::Location,
    settings::{Context, Duty},
    task::Kind,
    work::{Listings, RETRY},
};
use crate::{inventory::ListedLocation, retention::rules_for, store_listing::Depth};

/// A host may get a file that this one lacks, so it is listed again after these pauses.
const RELIST: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(10 * 60));
/// The interval at which a relay is listed, and the longest waits for it to start its copy and to
/// finish it without a rate limit.
const RELAY_POLL: Duration = Duration::from_secs(1);
const RELAY_START_MAX: Duration = Duration::from_secs(10);
const RELAY_MAX: Duration = Duration::from_secs(30 * 60);
/// A host whose listing is very long is asked less often.
const PAUSE_PER_DELTA: Duration = Duration::from_micros(500);

/// The answer of another host.
#[derive(Debug, Default)]
pub struct HostListing {
    /// Its directories, and the object stores to which it uploads.
    pub locations: Vec<ListedLocation>,
    /// Whether it is taking or copying a backup. Only a relay is asked.
    pub is_busy: bool,
}

#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) name: String,
    locations: Vec<Arc<ListedLocation>>,
    is_busy: bool,
    listings: Listings,
    running: Option<Duration>,
    /// The listings since the last change here.
    count: u32,
    pub(super) failure: Option<String>,
}

impl Host {
    pub(super) fn directories(&self) -> impl Iterator<Item = &Arc<ListedLocation>> {
        self.locations.iter().filter(|it| !it.store.is_object_store())
    }
}

#[derive(Debug, Default)]
pub(super) struct Places {
    /// In order of preference.
    pub(super) own: Vec<Location>,
    pub(super) hosts: Vec<Host>,
}

impl Places {
    /// Follows the settings. A location that has left the spec stays until its tasks have ended.
    pub(super) fn configure(&mut self, context: &Context) {
        let (settings, mut earlier) = (&context.settings, std::mem::take(&mut self.own));
        let mut has_changed = false;
        for (store, duty) in &settings.locations {
            let known = earlier.extract_if(.., |it| it.listed.store.dir() == store.dir()).next();
            let mut location = known.unwrap_or_else(|| Location::new(store.clone()));
            if !location.listed.store.is_clone_of(store) {
                Arc::make_mut(&mut location.listed).store = store.clone();
            }
            let (was_kept, before) = (location.is_kept(), location.duty.replace(*duty));
            match before {
                None if location.listed_with.is_some() && *duty == Duty::Owner => {
                    location.renew(Depth::All, context.now);
                }
                _ if location.is_kept() && !was_kept => location.take_over(context.now),
                _ => {}
            }
            // A former uploader's last probe may be old.
            location
                .probed
                .take_if(|_| was_kept && before != Some(*duty) && *duty == Duty::Standby);
            has_changed |= before != Some(*duty);
            self.own.push(location);
        }
        let mut has_lost_directory = false;
        for mut location in earlier {
            has_lost_directory |= location.is_directory();
            has_changed |= location.duty.take().is_some();
            let is_desired = rules_for(&settings.rules, &location.listed.store).is_some();
            self.own.extend((is_desired || !location.work.running.is_empty()).then_some(location));
        }
        for location in &mut self.own {
            location.needs_plan |= has_changed;
            // The directory may hang, so uploads continue from the others without these results.
            if has_lost_directory && location.is_store() {
                location
                    .work
                    .running
                    .retain(|_, it| !matches!(it.action.kind(), Kind::Backup | Kind::Deltas));
                location.memory.sending.clear();
            }
        }
        let mut earlier = std::mem::take(&mut self.hosts);
        for name in &settings.hosts {
            let known = earlier.extract_if(.., |it| it.name == *name).next();
            self.hosts.push(known.unwrap_or_else(|| {
                let mut host = Host { name: name.clone(), ..Host::default() };
                host.listings.renew(context.now);
                host
            }));
        }
    }

    pub(super) fn find(&mut self, dir: &Path) -> Option<&mut Location> {
        self.own.iter_mut().find(|it| it.listed.store.dir() == dir)
    }

    pub(super) fn directories(&self) -> impl Iterator<Item = &Location> + Clone {
        self.own.iter().filter(|it| it.is_directory())
    }

    /// The listings that this host can read, with the object stores last.
    pub(super) fn all(&self) -> Vec<Arc<ListedLocation>> {
        let own = self.own.iter().filter(|it| it.is_kept()).filter_map(Location::listing);
        let mut all =
            Vec::from_iter(own.chain(self.hosts.iter().flat_map(|it| &it.locations)).cloned());
        all.sort_by_key(|it| it.store.is_object_store());
        all
    }

    /// The sources of a location. An object store gets only this host's files.
    pub(super) fn sources(&self, of: &Location) -> Vec<Arc<ListedLocation>> {
        if of.is_store() {
            return self.directories().filter_map(Location::listing).cloned().collect();
        }
        self.all().into_iter().filter(|it| !Arc::ptr_eq(it, &of.listed)).collect()
    }

    pub(super) fn renew_hosts(&mut self, now: Duration) {
        for host in &mut self.hosts {
            host.listings.renew(now);
            host.count = 0;
        }
    }

    /// Lists the hosts without holding up any plan.
    pub(super) fn poll_hosts(&mut self, now: Duration) {
        self.hosts.iter_mut().for_each(|it| it.listings.schedule(now));
    }

    /// Whether the listings of the hosts are fresh. Nothing waits for a host that is known to be down.
    pub(super) fn knows_hosts(&self) -> bool {
        self.hosts.iter().all(|it| it.listings.is_fresh() || it.failure.is_some())
    }

    pub(super) fn has_listed_hosts_since(&self, time: Duration) -> bool {
        self.hosts.iter().all(|it| it.listings.has_ended_since(time))
    }

    /// Starts the listings of hosts that are due.
    pub(super) fn hosts_to_list(&mut self, context: &Context) -> Vec<String> {
        let idle = self.hosts.iter_mut().filter(|it| it.running.is_none());
        let due = idle.filter(|it| it.listings.is_due(context)).map(|host| {
            host.listings.start();
            host.running = Some(context.now);
            host.name.clone()
        });
        due.collect()
    }

    pub(super) fn note_host(&mut self, name: &str, answer: io::Result<HostListing>, now: Duration) {
        let Some(host) = self.hosts.iter_mut().find(|it| it.name == name) else { return };
        let Some(started) = host.running.take() else { return };
        let pause = if answer.is_ok() { RELIST } else { RETRY }.nth(host.count);
        let listed = answer.iter().flat_map(|it| &it.locations).map(|it| it.inventory.deltas.len());
        let pause =
            pause.max(PAUSE_PER_DELTA * listed.sum::<usize>().try_into().unwrap_or(u32::MAX));
        host.listings.end(started);
        host.listings.schedule(now + pause);
        (host.failure, host.count) =
            (answer.as_ref().err().map(ToString::to_string), host.count + 1);
        let HostListing { locations, is_busy } = answer.unwrap_or_default();
        (host.locations, host.is_busy) = (locations.into_iter().map(Arc::new).collect(), is_busy);
        self.own.iter_mut().filter(|it| !it.is_store()).for_each(|it| it.needs_plan = true);
    }

    /// Whether the latest backup is left to this zone's relay, so that it enters each zone once.
    /// `since` is the time at which this host learnt of it.
    pub(super) fn awaits_relay(&mut self, since: Duration, context: &Context) -> bool {
        let Some(latest) = &context.settings.latest else { return false };
        let relay = self.hosts.iter_mut().find(|it| Some(&it.name) == latest.relay.as_ref());
        let Some(relay) = relay.filter(|it| it.failure.is_none()) else { return false };
        let has_it =
            relay.directories().filter_map(|it| it.inventory.latest()).any(|it| it.id >= latest.id);
        let paced = context.settings.rules.copy_rate.map_or(0, |rate| latest.bytes / rate);
        let limit =
            if relay.is_busy { RELAY_MAX + Duration::from_secs(paced) } else { RELAY_START_MAX };
        let waits = !has_it && context.now < since + limit;
        if waits {
            relay.listings.schedule(context.now + RELAY_POLL);
        }
        waits
    }
}
