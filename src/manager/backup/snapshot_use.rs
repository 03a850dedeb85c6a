//! Finds the application and the alarms in a snapshot, for the instructions of a restore.

use std::{collections::BTreeSet, io, ops::ControlFlow, path::Path};

use disk::Disk;
use prost::Message;
use wire::{etcdserverpb::AlarmMember, mvccpb::KeyValue};

use crate::snapshot::bolt_error;

#[derive(Debug, Clone, Default)]
pub struct SnapshotUse {
    pub is_kubernetes: bool,
    /// etcd's names of the active alarms, such as `NOSPACE`.
    pub alarms: Vec<String>,
}

impl SnapshotUse {
    pub fn read(disk: &dyn Disk, snapshot: &Path) -> io::Result<Self> {
        let reader = bolt::Reader::open(disk, snapshot).map_err(bolt_error)?;
        let (mut is_kubernetes, mut alarms) = (false, BTreeSet::new());
        let keys = reader.scan(b"key", &mut |_, value| {
            // Every API server creates this namespace, below its --etcd-prefix.
            is_kubernetes |= KeyValue::decode(value)
                .is_ok_and(|it| it.key.ends_with(b"/namespaces/kube-system"));
            if is_kubernetes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        keys.map_err(bolt_error)?;
        let scanned = reader.scan(b"alarm", &mut |key, _| {
            alarms.extend(AlarmMember::decode(key).map(|it| it.alarm().as_str_name().to_owned()));
            ControlFlow::Continue(())
        });
        scanned.map_err(bolt_error)?;
        Ok(Self { is_kubernetes, alarms: alarms.into_iter().collect() })
    }
}
