//! Remembers the path of the offline key for each context. The paths have their own file, because
//! 1.3 rejects unknown keys in the contexts file.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use disk::RealDisk;

use super::context;
use crate::{host_files::write_file, outcome::Failure};

fn file() -> Option<PathBuf> {
    Some(context::path()?.with_extension("offline-keys"))
}

fn read() -> BTreeMap<String, PathBuf> {
    let text = file().and_then(|file| fs::read_to_string(file).ok());
    toml::from_str(&text.unwrap_or_default()).unwrap_or_default()
}

pub fn get(context: &str) -> Option<PathBuf> {
    read().remove(context)
}

/// `None` forgets the context's key.
pub fn set(context: &str, key_file: Option<&Path>) -> Result<(), Failure> {
    let (mut all, key_file) = (read(), key_file.map(std::path::absolute).transpose()?);
    if all.remove(context) == key_file {
        return Ok(());
    }
    all.extend(key_file.map(|path| (context.to_owned(), path)));
    let text = toml::to_string(&all).map_err(io::Error::other)?;
    Ok(file().iter().try_for_each(|file| write_file(&RealDisk, file, text.as_bytes()))?)
}
