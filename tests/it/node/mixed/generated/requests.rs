//! Generates encoded requests from the protobuf definitions. Most values come from small sets, so
//! that requests refer to each other's keys, leases and users. The rest are extreme or invalid.

use prost::encoding::{self, WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use rand::{RngExt, rngs::StdRng};

/// `--max-request-bytes` of the members.
pub(super) const REQUEST_BYTES_MAX: usize = 100_000;

/// Requests that are left out, because they stop stock members or make those diverge from each
/// other. docs/etcd-node/compatibility.md lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Omitted {
    /// An open-ended deletion in a transaction, which may hit a key that the transaction puts.
    OverlappingDelete,
    UnknownSortTarget,
    /// An unknown alarm, or a second kind beside this one.
    AlarmsOtherThan(i32),
    UnknownAction,
    RangeInTxn,
    InvalidPeerUrls,
    OversizedName,
}

#[derive(Debug)]
pub(super) struct Generator {
    pub(super) random: StdRng,
    pub(super) omitted: Vec<Omitted>,
    /// Peer URLs on which nothing listens.
    pub(super) peer_urls: [String; 2],
    /// The only member that requests may name: a learner that was never started.
    pub(super) member: u64,
    /// A recent revision.
    pub(super) revision: i64,
}

impl Generator {
    pub(super) fn request(&mut self, message: &MessageDescriptor) -> Vec<u8> {
        let mut encoded = self.message(message, 0);
        if message.name() == "TxnRequest" {
            for _ in 0..self.pick(&[0, 0, 0, 0, 0, 1, 1, 47, 49, 110, 3000]) {
                encoded = delimited(2, delimited(4, encoded));
            }
        }
        encoded
    }

    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.random.random_range(0..values.len())].clone()
    }

    fn omits(&self, what: Omitted) -> bool {
        self.omitted.contains(&what)
    }

    fn message(&mut self, message: &MessageDescriptor, depth: usize) -> Vec<u8> {
        let mut fields: Vec<_> =
            message.fields().filter(|it| it.containing_oneof().is_none()).collect();
        for oneof in message.oneofs() {
            fields.push(self.pick(&oneof.fields().collect::<Vec<_>>()));
        }
        let mut encoded = Vec::new();
        for field in &fields {
            for _ in 0..self.count(field, depth) {
                encoded.extend(self.field(field, depth));
            }
        }
        if self.random.random_ratio(1, if depth == 0 { 5 } else { 20 }) {
            encoded.extend(self.unknown_field());
        }
        encoded
    }

    fn count(&mut self, field: &FieldDescriptor, depth: usize) -> usize {
        match (field.name(), field.kind()) {
            // A new voter would cost the quorum.
            ("isLearner", _) => 1,
            ("peerURLs", _) if self.omits(Omitted::InvalidPeerUrls) => 1,
            ("request_range", _) if depth == 1 && self.omits(Omitted::RangeInTxn) => 0,
            ("sort_target", _) if self.omits(Omitted::UnknownSortTarget) => 0,
            ("request_txn", _) if depth > 4 => 0,
            _ if field.is_list() => self.pick(&[0, 1, 1, 2]),
            ("lease" | "range_end", _) => usize::from(self.random.random_ratio(1, 3)),
            (_, Kind::Bool) => usize::from(self.random.random_ratio(1, 8)),
            _ => usize::from(self.random.random_ratio(19, 20)),
        }
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Vec<u8> {
        let content = match field.kind() {
            Kind::Message(message) => self.message(&message, depth + 1),
            Kind::String | Kind::Bytes => self.text(field, depth),
            _ => {
                let mut encoded = Vec::new();
                encoding::int64::encode(field.number(), &self.number(field), &mut encoded);
                return encoded;
            }
        };
        delimited(field.number(), content)
    }

    fn text(&mut self, field: &FieldDescriptor, depth: usize) -> Vec<u8> {
        let is_odd = self.random.random_ratio(1, 12);
        match (field.name(), field.kind()) {
            ("peerURLs", _) if !is_odd || self.omits(Omitted::InvalidPeerUrls) => {
                self.pick(&self.peer_urls.clone()).into()
            }
            ("range_end", _) if depth > 0 && self.omits(Omitted::OverlappingDelete) => {
                self.pick(&["", "b", "d"]).into()
            }
            ("range_end", _) => self.pick(&["", "\0", "b", "d"]).into(),
            ("hashedPassword", _) if !is_odd => self.pick(&["", "YQ==", "YR==\n", "YQ"]).into(),
            (_, Kind::String) if is_odd && self.omits(Omitted::OversizedName) => {
                vec![b'x'; self.pick(&[0, 73, 32_768])]
            }
            _ if is_odd => {
                vec![b'x'; self.pick(&[0, 73, 32_769, REQUEST_BYTES_MAX, 7 * REQUEST_BYTES_MAX])]
            }
            _ => self.pick(&[&b"a"[..], b"a", b"a", b"b", b"b", b"c", b"\0", b"a\xff"]).to_vec(),
        }
    }

    fn number(&mut self, field: &FieldDescriptor) -> i64 {
        let only_alarm = (1..=2).find(|it| self.omits(Omitted::AlarmsOtherThan(*it)));
        if let ("alarm", Some(alarm)) = (field.name(), only_alarm) {
            return alarm.into();
        }
        match (field.name(), field.kind()) {
            (_, Kind::Bool) => 1,
            ("action", _) if self.omits(Omitted::UnknownAction) => self.random.random_range(0..3),
            _ if self.random.random_ratio(1, 12) => {
                self.pick(&[-1, 99, 1 << 32, i32::MIN.into(), i64::MIN, i64::MAX])
            }
            (_, Kind::Enum(values)) => {
                self.pick(&values.values().collect::<Vec<_>>()).number().into()
            }
            (_, Kind::Uint64) => self.member.cast_signed(),
            ("TTL", _) => 600,
            (name, _) if name.contains("rev") => {
                self.pick(&[0, 0, 0, 1, self.revision, self.revision + 50])
            }
            _ => self.random.random_range(0..4),
        }
    }

    /// A field that some protobuf libraries keep, and others refuse.
    fn unknown_field(&mut self) -> Vec<u8> {
        let key = |number, kind| {
            let mut encoded = Vec::new();
            encode_key(number, kind, &mut encoded);
            encoded
        };
        let (start, end) = (key(900, WireType::StartGroup), key(900, WireType::EndGroup));
        let mut beyond_29_bits = Vec::new();
        encode_varint(1 << 33, &mut beyond_29_bits);
        self.pick(&[
            [delimited(900, vec![0xff; 9]), vec![]],
            [key(900, WireType::SixtyFourBit), vec![7; 8]],
            [start.repeat(500), end.repeat(500)],
            [start, key(901, WireType::EndGroup)],
            [key(1, WireType::ThirtyTwoBit), vec![7; 4]],
            [key(900, WireType::Varint), [vec![0xff; 9], vec![0x7f]].concat()],
            [beyond_29_bits, vec![0]],
        ])
        .concat()
    }
}

fn delimited(number: u32, mut content: Vec<u8>) -> Vec<u8> {
    let mut encoded = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut encoded);
    encode_varint(content.len() as u64, &mut encoded);
    encoded.append(&mut content);
    encoded
}
