//! The five output formats. A response implements [`Report`] for the formats that it has upstream.

pub(crate) mod json;
mod table;

use std::fmt::Display;

use prost::Message;
use wire::{
    etcdserverpb::{CompactionResponse, ResponseHeader},
    mvccpb::KeyValue,
};

use self::json::Object;
pub(crate) use self::table::Table;
use crate::{
    console,
    failure::{Failure, UNSUPPORTED},
    go,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Json,
    Fields,
    Table,
    Protobuf,
}

const FORMATS: [(&str, Format); 5] = [
    ("simple", Format::Simple),
    ("json", Format::Json),
    ("fields", Format::Fields),
    ("table", Format::Table),
    ("protobuf", Format::Protobuf),
];

pub(crate) trait Report {
    fn simple(&self, text: &mut Text);

    fn json(&self, is_hex: bool) -> String;

    /// Returns whether the format is supported.
    fn fields(&self, _text: &mut Text) -> bool {
        false
    }

    fn table(&self) -> Option<Table> {
        None
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    is_hex: bool,
    /// `--print-value-only`.
    omits_keys: bool,
}

impl Printer {
    pub(crate) fn new(format: &str, is_hex: bool) -> Result<Self, Failure> {
        let Some((_, format)) = FORMATS.into_iter().find(|(name, _)| *name == format) else {
            let names = FORMATS.map(|(name, _)| name).join(", ");
            return Err(Failure::new(
                UNSUPPORTED,
                format!("--write-out must be one of {names}, not {format:?}"),
            ));
        };
        Ok(Self { format, is_hex, omits_keys: false })
    }

    pub(crate) fn omitting_keys(self, omits_keys: bool) -> Self {
        Self { omits_keys, ..self }
    }

    pub(crate) fn print(self, report: &dyn Report) -> Result<(), Failure> {
        let mut text = Text { bytes: Vec::new(), printer: self };
        let bytes = match self.format {
            Format::Simple => {
                report.simple(&mut text);
                Some(text.bytes)
            }
            Format::Json => Some((report.json(self.is_hex) + "\n").into_bytes()),
            Format::Fields => report.fields(&mut text).then_some(text.bytes),
            Format::Table => report.table().map(|table| table.to_string().into_bytes()),
            Format::Protobuf => report.protobuf(),
        };
        let text = "the request succeeded, but its response cannot be printed in this format; use simple or json";
        console::write(&bytes.ok_or_else(|| Failure::new(UNSUPPORTED, text))?)
    }
}

/// Output in the `simple` or `fields` format. Keys and values need not be UTF-8.
pub(crate) struct Text {
    bytes: Vec<u8>,
    printer: Printer,
}

impl Text {
    pub(crate) fn line(&mut self, line: impl Display) {
        self.raw_line(&[line.to_string().as_bytes()]);
    }

    pub(crate) fn raw_line(&mut self, parts: &[&[u8]]) {
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        self.bytes.push(b'\n');
    }

    /// The rows of a table in the `simple` format.
    pub(crate) fn rows(&mut self, table: &Table) {
        for row in &table.rows {
            self.line(row.join(", "));
        }
    }

    /// A key and its value in the `simple` format.
    pub(crate) fn pair(&mut self, pair: &KeyValue) {
        for bytes in [&pair.key, &pair.value].into_iter().skip(self.printer.omits_keys.into()) {
            if self.printer.is_hex {
                self.bytes
                    .extend(bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()));
                self.line("");
            } else {
                self.raw_line(&[bytes]);
            }
        }
    }

    pub(crate) fn field(&mut self, name: &str, value: impl Display) {
        self.line(format_args!("\"{name}\" : {value}"));
    }

    pub(crate) fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.field(name, go::quote(value));
    }

    pub(crate) fn member_id(&mut self, name: &str, id: u64) {
        self.field(name, if self.printer.is_hex { format!("{id:x}") } else { id.to_string() });
    }

    pub(crate) fn lease_id(&mut self, name: &str, id: i64) {
        self.field(name, if self.printer.is_hex { lease_id(id) } else { id.to_string() });
    }

    pub(crate) fn header(&mut self, header: Option<ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.member_id("ClusterID", header.cluster_id);
        self.member_id("MemberID", header.member_id);
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    /// A key and its value in the `fields` format. Each name starts with `prefix`.
    pub(crate) fn pair_fields(&mut self, prefix: &str, pair: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &pair.key);
        self.field(&format!("{prefix}CreateRevision"), pair.create_revision);
        self.field(&format!("{prefix}ModRevision"), pair.mod_revision);
        self.field(&format!("{prefix}Version"), pair.version);
        self.quoted(&format!("{prefix}Value"), &pair.value);
        self.lease_id(&format!("{prefix}Lease"), pair.lease);
    }
}

/// Sixteen characters, which include the sign of a negative ID.
pub(crate) fn lease_id(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

/// A response that has only a header, and the line that reports it in the `simple` format.
pub(crate) struct Done {
    pub(crate) header: Option<ResponseHeader>,
    pub(crate) line: String,
}

impl Report for Done {
    fn simple(&self, text: &mut Text) {
        text.line(&self.line);
    }

    fn json(&self, _: bool) -> String {
        Object::response(self.header).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // All such responses have the same encoding.
        Some(CompactionResponse { header: self.header }.encode_to_vec())
    }
}
