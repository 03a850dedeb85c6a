//! Lists the backups of a store, skipping objects that cannot be named or read.

use std::{collections::BTreeMap, io};

use bucket::Refusal;

use super::{Backup, Store, ids};
use crate::id::BackupId;

/// The result of listing a store.
#[derive(Debug, Default)]
pub struct Survey {
    /// The readable backups, the latest state first.
    pub backups: Vec<Backup>,
    /// Whether the store refused to return the manifest of a later backup than all of those.
    pub lacks_latest: bool,
    /// One sentence for each kind of object that was skipped.
    pub warnings: Vec<String>,
}

impl Store {
    /// Lists the backups. One that is archived or denied is neither damaged nor restorable, and is skipped.
    ///
    /// # Errors
    /// The directory cannot be read, or the object store fails.
    pub fn survey(&self) -> io::Result<Survey> {
        Ok(self.survey_with_files(|_, _| None)?.0)
    }

    /// Also returns the names and sizes of all files, from the same listing. A backup that `cached`
    /// returns for that listing is not read.
    pub(crate) fn survey_with_files(
        &self,
        cached: impl Fn(BackupId, &BTreeMap<String, u64>) -> Option<Backup>,
    ) -> io::Result<(Survey, BTreeMap<String, u64>)> {
        let (names, foreign) = match self.bucket().map(bucket::Bucket::list).transpose()? {
            Some(listing) => {
                let warning = listing.warning();
                (listing.objects, warning)
            }
            None => (self.files()?, None),
        };
        let (mut backups, mut unreadable) = (Vec::new(), Vec::new());
        for id in ids(&names).into_iter().rev() {
            match cached(id, &names).map_or_else(|| self.backup(id, &names), |it| Ok(Some(it))) {
                Err(error)
                    if matches!(Refusal::of(&error), Some(Refusal::Archived | Refusal::Denied)) =>
                {
                    unreadable.push((id, error));
                }
                found => backups.extend(found?),
            }
        }
        let skipped = unreadable.first().map(|(id, error)| match unreadable.len() - 1 {
            0 => format!("skipped backup {id}, which cannot be read: {error}"),
            more => format!("skipped backup {id} and {more} older, which cannot be read: {error}"),
        });
        let lacks_latest = unreadable.first().map(|it| it.0) > backups.first().map(|it| it.id);
        let warnings = skipped.into_iter().chain(foreign).collect();
        Ok((Survey { backups, lacks_latest, warnings }, names))
    }
}
