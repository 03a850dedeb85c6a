//! A cut of the store as a bbolt file: on the disk, or as a stream for a follower or a client's backup.

use std::{io, ops::Bound, ops::ControlFlow};

use backend::{Bucket, View};
use bolt::{BoltError, Layout, Sink, Writer};

/// Gives all buckets of a cut to a writer.
///
/// # Errors
/// The writer's; `Read` if the store cannot be read.
pub(crate) fn fill(writer: &mut Writer, view: &View) -> Result<(), BoltError> {
    for bucket in Bucket::ALL {
        writer.bucket(bucket.name().as_bytes())?;
        let mut failure = None;
        view.scan(bucket, Bound::Unbounded, Bound::Unbounded, &mut |key, value| match writer
            .put(key, value)
        {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        })
        .map_err(|error| BoltError::Read {
            path: bucket.name().into(),
            source: io::Error::other(error),
        })?;
        if let Some(error) = failure {
            return Err(error);
        }
    }
    Ok(())
}

/// How the file of a cut will be laid out. Costs a walk over the cut, and no space on the disk.
///
/// # Errors
/// `Read`.
pub fn measure(view: &View) -> Result<Layout, BoltError> {
    let mut writer = Writer::measure();
    fill(&mut writer, view)?;
    writer.finish()
}

/// Gives the file of a cut that was measured to a sink.
///
/// # Errors
/// `Write`: the sink's; `Read`.
pub fn stream(view: &View, layout: Layout, sink: Sink) -> Result<(), BoltError> {
    let mut writer = Writer::stream(layout, sink)?;
    fill(&mut writer, view)?;
    writer.finish().map(|_layout| ())
}
