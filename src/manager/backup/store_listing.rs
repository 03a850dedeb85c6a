//! Lists an object store again. Requests cost money and listings may be stale, so this starts from
//! what is known.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use crate::{
    chain::missing,
    delta::DeltaId,
    id::BackupId,
    inventory::{Change, FileId, Inventory},
    store::{Backup, Store, deltas_in, id_of, quarantined_in},
};

/// The manifests of this many latest backups are read at [`Depth::Latest`], because pruning relies on them.
const LATEST: usize = 10;
/// In a store with more deltas, [`Depth::Names`] lists only those after the latest backup.
const FULL_LISTING_MAX: usize = 2000;
/// The start of a name that all deltas of one hour share.
const HOUR_LETTERS: usize = "20270102T15".len();
/// After this many unlisted deltas were looked up in vain, the listing is believed.
const MISSES_MAX: usize = 10;

/// Which manifests a listing reads although the names and sizes of their backups' files are unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    #[default]
    Names,
    Latest,
    All,
}

/// Returns the store's files, and a warning about skipped objects. `names` has the files of its
/// backups at the last listing, and is updated.
pub(crate) fn relist(
    store: &Store,
    known: &Inventory,
    depth: Depth,
    names: &mut BTreeMap<String, u64>,
) -> io::Result<(Inventory, Option<String>)> {
    if depth == Depth::Names
        && known.deltas.len() > FULL_LISTING_MAX
        && first_loss(store, known)?.is_none()
    {
        return Ok((known.clone(), None));
    }
    let unread = match depth {
        Depth::Names => 0,
        Depth::Latest => LATEST,
        Depth::All => usize::MAX,
    };
    let intact = known.backups.iter().filter(|it| it.whole().is_some());
    let cached: BTreeMap<BackupId, &Backup> = intact.skip(unread).map(|it| (it.id, it)).collect();
    let (survey, mut files) = store.survey_with_files(|id, files| {
        // `/` is the character after `.`.
        let own = format!("{id}.")..format!("{id}/");
        let is_same = files.range(own.clone()).eq(names.range(own));
        cached.get(&id).filter(|_| is_same).map(|it| (*it).clone())
    })?;
    // Where deletion is denied, a damaged delta is emptied instead.
    let deltas = deltas_in(&files).into_iter().filter(|(_, bytes)| *bytes > 0).collect();
    let quarantined = quarantined_in(&files).collect();
    let mut found =
        Inventory { backups: survey.backups, deltas, quarantined, ..Inventory::default() };
    // A listing may lag behind the latest uploads.
    for backup in known.backups.iter().filter(|it| !files.contains_key(&format!("{}.json", it.id)))
    {
        store
            .find(backup.id)?
            .into_iter()
            .for_each(|it| found.apply(&Change::Backup(Box::new(it))));
    }
    let mut misses = 0;
    for &(id, _) in known.deltas.iter().rev() {
        if misses < MISSES_MAX && found.entry(FileId::Delta(id)).is_none() {
            match store.file_size(&id.to_string())?.filter(|bytes| *bytes > 0) {
                Some(bytes) => found.apply(&Change::Delta(id, bytes)),
                None => misses += 1,
            }
        }
    }
    files.retain(|name, _| id_of(name).is_some());
    *names = files;
    Ok((found, survey.warnings.into_iter().next()))
}

/// The first file that the latest state needs and the store no longer has, of those that were `known`.
pub fn first_loss(store: &Store, known: &Inventory) -> io::Result<Option<FileId>> {
    let Some(latest) = known.latest() else { return Ok(None) };
    if store.find(latest.id)?.is_none_or(|it| it.whole().is_none()) {
        return Ok(Some(FileId::Backup(latest.id)));
    }
    let needed = known.deltas.iter().map(|(id, _)| *id).filter(|id| !id.ends_by(Some(latest.id)));
    let (needed, mut files) = (Vec::from_iter(needed), BTreeMap::new());
    match store.bucket().filter(|_| known.deltas.len() > FULL_LISTING_MAX) {
        None => files = store.files()?,
        Some(bucket) => {
            let hour = |id: &DeltaId| id.to_string().chars().take(HOUR_LETTERS).collect::<String>();
            for hour in BTreeSet::from_iter(needed.iter().map(hour)) {
                let found = bucket.objects().list(&bucket.key(&hour))?.objects.into_iter();
                files.extend(found.map(|(rest, bytes)| (format!("{hour}{rest}"), bytes)));
            }
        }
    }
    files.retain(|_, bytes| *bytes > 0);
    for (id, _) in missing(&needed, &Vec::from_iter(deltas_in(&files).into_keys())) {
        if store.file_size(&id.to_string())? <= Some(0) {
            return Ok(Some(FileId::Delta(id)));
        }
    }
    Ok(None)
}
