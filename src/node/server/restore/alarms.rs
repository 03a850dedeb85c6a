//! Clears the old cluster's alarms from a restored store. They name members that no longer exist,
//! but would make the new cluster reject requests.

use std::ops::{Bound, ControlFlow};

use backend::{Backend, Bucket, WriteBatch};
use base::MemberId;
use prost::Message;
use state::StateError;
use wire::etcdserverpb::{AlarmMember, AlarmType};

use super::RestoreError;

const CORRUPT: &str = "Its members disagreed about their data, so check the restored keys";
const NOSPACE: &str = "If the data still exceeds the quota, a write raises it again: then run `etcd-manager defrag --compact`";

/// How a restore treats the source's alarms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alarms {
    /// Keeps them, as `etcdutl` does.
    Keep,
    /// Clears them, unless a CORRUPT alarm names `source`, the member whose data is restored.
    Clear { source: Option<MemberId> },
}

impl Alarms {
    /// Updates the store, and returns one note for each kind of alarm that was cleared.
    pub(super) fn apply(self, backend: &Backend) -> Result<Vec<String>, RestoreError> {
        let Self::Clear { source } = self else { return Ok(Vec::new()) };
        let (mut batch, mut found) = (WriteBatch::default(), Vec::new());
        let mut visit = |key: &[u8], _: &[u8]| {
            found.extend(AlarmMember::decode(key).ok());
            batch.delete(Bucket::Alarm, key.to_vec());
            ControlFlow::Continue(())
        };
        backend
            .scan(Bucket::Alarm, Bound::Unbounded, Bound::Unbounded, &mut visit)
            .map_err(StateError::from)?;
        let notes = notes(&found, source)?;
        backend.write(batch).map_err(StateError::from)?;
        Ok(notes)
    }
}

/// R5: data that its own cluster reported as corrupt is not passed on as healthy.
fn notes(found: &[AlarmMember], source: Option<MemberId>) -> Result<Vec<String>, RestoreError> {
    let members = |kind: AlarmType| {
        let of_kind = found.iter().filter(move |alarm| alarm.alarm == i32::from(kind));
        of_kind.map(|alarm| MemberId::new(alarm.member_id))
    };
    if let Some(member) = members(AlarmType::Corrupt).find(|member| Some(*member) == source) {
        return Err(RestoreError::CorruptSource { member });
    }
    let note = |(kind, advice): (AlarmType, &str)| {
        let members: Vec<String> = members(kind).map(|member| member.to_string()).collect();
        let (name, list) = (kind.as_str_name(), members.join(", "));
        (!members.is_empty())
            .then(|| format!("cleared the old cluster's {name} alarm of member {list}. {advice}"))
    };
    let kinds = [(AlarmType::Corrupt, CORRUPT), (AlarmType::Nospace, NOSPACE)];
    Ok(kinds.into_iter().filter_map(note).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_corrupt_alarm_of_the_source_is_refused() {
        let alarm = |member_id, kind: AlarmType| AlarmMember { member_id, alarm: kind.into() };
        let found = [
            alarm(0xa1, AlarmType::Corrupt),
            alarm(0xb2, AlarmType::Nospace),
            alarm(0xc3, AlarmType::Nospace),
        ];
        assert!(notes(&[], Some(MemberId::new(0xa1))).unwrap().is_empty());
        assert!(notes(&found, Some(MemberId::new(0xa1))).is_err());
        for source in [None, Some(MemberId::new(0xb2))] {
            let notes = notes(&found, source).unwrap();
            assert!(notes[0].contains("CORRUPT") && notes[0].contains("a1"), "{notes:?}");
            assert!(notes[1].contains("NOSPACE") && notes[1].contains("b2, c3"), "{notes:?}");
        }
    }
}
