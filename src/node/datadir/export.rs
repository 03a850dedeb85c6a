//! Writes a consistent view of the store in bbolt format: to a file, or as a stream for a follower
//! or a backup.

use std::{io, ops::Bound, ops::ControlFlow, path::Path};

use backend::{Bucket, Inspection, View, Visit};
use bolt::{BoltError, Layout, Sink, Writer};
use disk::Disk;

/// Copies all buckets of `view` to `writer`.
///
/// # Errors
/// The writer's errors, or `Read` if the store cannot be read.
fn fill(writer: &mut Writer, view: &View) -> Result<(), BoltError> {
    fill_from(writer, |bucket, visit| {
        view.scan(bucket, Bound::Unbounded, Bound::Unbounded, visit).map_err(io::Error::other)
    })
}

fn fill_from(
    writer: &mut Writer,
    scan: impl Fn(Bucket, &mut Visit<'_>) -> io::Result<()>,
) -> Result<(), BoltError> {
    for bucket in Bucket::ALL {
        writer.bucket(bucket.name().as_bytes())?;
        let mut failure = None;
        scan(bucket, &mut |key, value| match writer.put(key, value) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        })
        .map_err(|source| BoltError::Read { path: bucket.name().into(), source })?;
        if let Some(error) = failure {
            return Err(error);
        }
    }
    Ok(())
}

/// Writes the bbolt file for `view` to a new file at `path`.
///
/// # Errors
/// `Write` if the disk fails, or `Read` if the store cannot be read.
pub fn to_file(disk: &dyn Disk, view: &View, path: &Path) -> Result<(), BoltError> {
    begin_file(disk, view, path)?.finish().map(|_layout| ())
}

/// Like [`to_file`], with the key space of the bbolt file `source`, followed by the later rows of `view`.
///
/// # Errors
/// `Write` if the disk fails, or `Read` if the store or the source cannot be read.
pub fn to_file_with_keys_of(
    disk: &dyn Disk,
    source: &Path,
    view: &View,
    path: &Path,
) -> Result<(), BoltError> {
    let (source, mut writer) = (bolt::Reader::open(disk, source)?, Writer::create(disk, path)?);
    fill_from(&mut writer, |bucket, visit| {
        let (mut last, mut flow) = (Vec::new(), ControlFlow::Continue(()));
        if bucket == Bucket::Key {
            let copied = source.scan(bucket.name().as_bytes(), &mut |key, row| {
                key.clone_into(&mut last);
                flow = visit(key, row);
                flow
            });
            copied.map_err(io::Error::other)?;
        }
        if flow.is_break() {
            return Ok(());
        }
        let from = if last.is_empty() { Bound::Unbounded } else { Bound::Excluded(&last[..]) };
        view.scan(bucket, from, Bound::Unbounded, visit).map_err(io::Error::other)
    })?;
    writer.finish().map(|_layout| ())
}

/// Like [`to_file`], but leaves the file open for further buckets.
pub(crate) fn begin_file(disk: &dyn Disk, view: &View, path: &Path) -> Result<Writer, BoltError> {
    let mut writer = Writer::create(disk, path)?;
    fill(&mut writer, view)?;
    Ok(writer)
}

/// Computes the layout of the bbolt file for `view`. Scans the whole view but writes nothing.
///
/// # Errors
/// `Read` if the store cannot be read.
pub fn measure(view: &View) -> Result<Layout, BoltError> {
    let mut writer = Writer::measure();
    fill(&mut writer, view)?;
    writer.finish()
}

/// Like [`measure`], for the store of a stopped member.
pub(crate) fn measure_stopped(store: &Inspection) -> Result<Layout, BoltError> {
    write_stopped(store, Writer::measure())
}

/// Copies the store of a stopped member to `writer`, and finishes it.
pub fn write_stopped(store: &Inspection, mut writer: Writer) -> Result<Layout, BoltError> {
    fill_from(&mut writer, |bucket, visit| store.scan(bucket, visit).map_err(io::Error::other))?;
    writer.finish()
}

/// Streams the bbolt file for `view` to `sink`. `layout` must come from [`measure`] on the same
/// view.
///
/// # Errors
/// `Write` if the sink fails, or `Read` if the store cannot be read.
pub fn stream(view: &View, layout: Layout, sink: Sink) -> Result<(), BoltError> {
    let mut writer = Writer::stream(layout, sink)?;
    fill(&mut writer, view)?;
    writer.finish().map(|_layout| ())
}
