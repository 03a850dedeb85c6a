//! Parses TOML into sections of typed values with source spans. It checks key names and types
//! against `keys`, but does not interpret them.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::{
    diagnostic::{Code, Report, nearest},
    keys::{Key, Kind, Table},
    units, unquoted,
};

/// A value and its byte range in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Located<T> {
    pub(crate) value: T,
    pub(crate) span: Range<usize>,
}

impl<T> Located<T> {
    pub(crate) const fn new(value: T, span: Range<usize>) -> Self {
        Self { value, span }
    }
}

/// A table of names and values as text: flags or environment variables.
pub(crate) type Pairs = Vec<(Located<String>, Located<String>)>;

/// A value of the type that its key requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    /// `Kind::Text`, `Kind::Path`
    Text(String),
    /// `Kind::Port`, `Kind::Whole`, `Kind::Size`
    Whole(i64),
    Switch(bool),
    Duration(Duration),
    /// `Kind::Urls`, `Kind::Paths`, `Kind::Words`, `Kind::Windows`
    Urls(Vec<Located<String>>),
    /// `Kind::Flags`, `Kind::Environment`
    Pairs(Pairs),
}

/// One table of the file, with its correctly typed values.
#[derive(Debug, Default)]
pub(crate) struct Section {
    /// The span of the table's header.
    pub(crate) span: Range<usize>,
    values: BTreeMap<&'static str, Located<Value>>,
    /// All keys that are present, including those of the wrong type, which must not also be
    /// reported as missing.
    given: BTreeMap<&'static str, Range<usize>>,
}

macro_rules! getter {
    ($name:ident, $variant:ident, $type:ty) => {
        pub(crate) fn $name(&self, key: &str) -> Option<Located<&$type>> {
            match self.values.get(key) {
                Some(Located { value: Value::$variant(value), span }) => {
                    Some(Located::new(value, span.clone()))
                }
                _ => None,
            }
        }
    };
}

impl Section {
    getter!(text, Text, str);
    getter!(whole, Whole, i64);
    getter!(switch, Switch, bool);
    getter!(duration, Duration, Duration);
    getter!(urls, Urls, [Located<String>]);
    getter!(pairs, Pairs, [(Located<String>, Located<String>)]);

    pub(crate) fn value(&self, key: &str) -> Option<&Located<Value>> {
        self.values.get(key)
    }

    /// The span of a key if it is present, whatever its type.
    pub(crate) fn given(&self, key: &str) -> Option<&Range<usize>> {
        self.given.get(key)
    }
}

/// The whole file.
#[derive(Debug, Default)]
pub(crate) struct RawSpec {
    sections: BTreeMap<Table, Section>,
    pub(crate) nodes: Vec<Section>,
    pub(crate) roles: Vec<Section>,
    pub(crate) users: Vec<Section>,
    /// Whether parts of the file may be missing because they could not be parsed.
    pub(crate) broken: bool,
    none: Section,
}

impl RawSpec {
    /// Returns an empty section if the file lacks the table.
    pub(crate) fn section(&self, table: Table) -> &Section {
        self.sections.get(&table).unwrap_or(&self.none)
    }

    /// The highest [`Key::since`](crate::keys::Key::since) of the file's keys.
    pub(crate) fn newest_key(&self) -> Option<u32> {
        let lists =
            [(Table::Node, &self.nodes), (Table::Role, &self.roles), (Table::User, &self.users)];
        let listed =
            lists.into_iter().flat_map(|(table, all)| all.iter().map(move |it| (table, it)));
        let sections = self.sections.iter().map(|(table, it)| (*table, it)).chain(listed);
        let versions = sections.flat_map(|(table, section)| {
            table.keys().filter(|key| section.given(key.name).is_some()).map(|key| key.since)
        });
        versions.max()
    }

    /// Whether the file has the table, even an empty one.
    pub(crate) fn has(&self, table: Table) -> bool {
        self.sections.contains_key(&table)
    }
}

/// Parses as much of a spec as possible, and reports the rest.
pub(crate) fn read(text: &str, report: &mut Report<'_>) -> RawSpec {
    read_tables(text, &Table::ALL, report)
}

/// Like [`read`], for a file with these tables.
pub(crate) fn read_tables(text: &str, tables: &[Table], report: &mut Report<'_>) -> RawSpec {
    let (document, errors) = DeTable::parse_recoverable(text);
    let mut spec = RawSpec { broken: !errors.is_empty(), ..RawSpec::default() };
    for error in errors {
        let (message, span) = (error.message(), error.span().unwrap_or(0..0));
        // The character becomes part of a key or value, so any further error would mislead.
        if crate::odd_spaces::report(text, span.start, report) {
            return spec;
        }
        // The parser treats the rest of the file as array elements, so report only this error.
        if is_array_error(message)
            && let Some(array) = array_before(text, span.start)
        {
            let reason = "unclosed array, or missing comma between two values";
            report.error(Code::Syntax, &array, reason, "close it with `]`");
            return spec;
        }
        if unquoted::report(text, span.start, report) {
            continue;
        }
        let reason = format!("invalid TOML: {}", message.replace('\n', ", "));
        let remedy = "see https://toml.io/en/v1.0.0 for the syntax";
        report.error(Code::Syntax, &span, reason, remedy);
    }
    for (name, value) in document.get_ref() {
        let table = tables.iter().copied().find(|table| table.name() == name.get_ref());
        match table {
            None => unknown_table(name, tables, report),
            // This is the key of `[defaults]`, outside its table.
            Some(Table::User) if value.get_ref().is_str() => unknown_table(name, tables, report),
            Some(it @ Table::Node) => spec.nodes = read_list(it, value, &mut spec, report),
            Some(it @ Table::Role) => spec.roles = read_list(it, value, &mut spec, report),
            Some(it @ Table::User) => spec.users = read_list(it, value, &mut spec, report),
            Some(table) => {
                if let Some(section) = read_section(table, value, report) {
                    spec.sections.insert(table, section);
                } else {
                    spec.broken = true;
                }
            }
        }
    }
    spec
}

/// Whether the TOML parser's message is about an array value. The parser has no error kinds.
fn is_array_error(message: &str) -> bool {
    message.contains("array") && !message.contains("array table")
}

/// The span of the opening bracket of the last array before offset `at`.
fn array_before(text: &str, at: usize) -> Option<Range<usize>> {
    let (mut start, mut last) = (0, None);
    for line in text.get(..at)?.split_inclusive('\n') {
        if let Some((key, value)) = line.split_once('=')
            && value.trim_start().starts_with('[')
        {
            let at = start + key.len() + 1 + (value.len() - value.trim_start().len());
            last = Some(at..at + 1);
        }
        start += line.len();
    }
    last
}

fn unknown_table(
    name: &Spanned<std::borrow::Cow<'_, str>>,
    tables: &[Table],
    report: &mut Report<'_>,
) {
    let given = name.get_ref();
    let home =
        crate::keys::KEYS.iter().find(|key| key.name == given && tables.contains(&key.table));
    let remedy = match (home, nearest(given, tables.iter().map(|table| table.name()))) {
        (Some(key), _) => format!("`{given}` belongs under {}", key.table.header()),
        (None, Some(near)) => format!("did you mean `{near}`?"),
        (None, None) => {
            let all: Vec<_> = tables.iter().map(|table| table.header()).collect();
            let file = if tables == Table::ALL { "a spec" } else { "agent.toml" };
            format!("{file} has the tables {}", all.join(", "))
        }
    };
    report.error(Code::UnknownKey, &name.span(), format!("unknown key `{given}`"), remedy);
}

/// Reads an array of tables.
fn read_list(
    table: Table,
    value: &Spanned<DeValue<'_>>,
    spec: &mut RawSpec,
    report: &mut Report<'_>,
) -> Vec<Section> {
    let Some(items) = value.get_ref().as_array() else {
        // After a syntax error, this may be the remains of a header.
        if !std::mem::replace(&mut spec.broken, true) {
            let (name, header) = (table.name(), table.header());
            let found = format!("`{name}` cannot be {}", describe(value.get_ref()));
            let remedy = format!("give each {name} a `{header}` header, with double brackets");
            report.error(Code::WrongType, &value.span(), found, remedy);
        }
        return Vec::new();
    };
    spec.sections.insert(table, Section::default());
    items.iter().filter_map(|item| read_section(table, item, report)).collect()
}

fn read_section(
    table: Table,
    value: &Spanned<DeValue<'_>>,
    report: &mut Report<'_>,
) -> Option<Section> {
    let DeValue::Table(entries) = value.get_ref() else {
        let found = format!("`{}` cannot be {}", table.name(), describe(value.get_ref()));
        let remedy = format!("make it a table: {}", table.header());
        report.error(Code::WrongType, &value.span(), found, remedy);
        return None;
    };
    let mut section = Section { span: value.span(), ..Section::default() };
    for (name, value) in entries {
        match table.keys().find(|key| key.name == name.get_ref()) {
            None => unknown_key(table, name, report),
            Some(key) => {
                section.given.insert(key.name, name.span());
                if let Some(value) = read_value(key, value, report) {
                    section.values.insert(key.name, value);
                }
            }
        }
    }
    Some(section)
}

fn unknown_key(table: Table, name: &Spanned<std::borrow::Cow<'_, str>>, report: &mut Report<'_>) {
    let given = name.get_ref();
    let near = nearest(given, table.keys().map(|key| key.name));
    let dashed = given.replace('_', "-");
    let same_file = |other: Table| Table::ALL.contains(&other) == Table::ALL.contains(&table);
    let elsewhere = crate::keys::KEYS
        .iter()
        .find(|key| key.name == dashed && near.is_none() && same_file(key.table));
    let flag =
        base::flags::setting(given).is_some() && table.keys().any(|key| key.kind == Kind::Flags);
    let remedy = match (elsewhere, near) {
        (Some(key), _) => format!("`{dashed}` belongs under {}", key.table.header()),
        (None, _) if flag => {
            let name = table.name();
            format!("`{given}` is an etcd flag: put it under [{name}.flags]")
        }
        (None, Some(near)) => format!("did you mean `{near}`?"),
        (None, None) => {
            let all: Vec<_> = table.keys().map(|key| key.name).collect();
            format!("{} has the keys {}", table.header(), all.join(", "))
        }
    };
    let reason = format!("unknown key `{given}` in {}", table.header());
    report.error(Code::UnknownKey, &name.span(), reason, remedy);
}

fn read_value(
    key: &Key,
    value: &Spanned<DeValue<'_>>,
    report: &mut Report<'_>,
) -> Option<Located<Value>> {
    let span = value.span();
    let read = match (key.kind, value.get_ref()) {
        (Kind::Text | Kind::Path, DeValue::String(text)) => {
            let text = printable(key.name, text, &span, report)?;
            Some(Value::Text(text))
        }
        (Kind::Whole { .. }, DeValue::String(text))
            if key.name == "max-loss" && text == crate::keys::ANY_LOSS =>
        {
            Some(Value::Text(text.to_string()))
        }
        (Kind::Port, DeValue::Integer(_)) => whole(key, value, 1, 65_535, report),
        (Kind::Size { .. }, DeValue::String(text)) if units::size(text).is_none() => {
            let reason = format!("invalid size for `{}`: {text:?}", key.name);
            report.error(Code::WrongType, &span, reason, format!("use {}", key.kind.desired()));
            None
        }
        (Kind::Whole { min, max, .. }, DeValue::Integer(_))
        | (Kind::Size { min, max }, DeValue::Integer(_) | DeValue::String(_)) => {
            whole(key, value, min, max, report)
        }
        (Kind::Switch, DeValue::Boolean(on)) => Some(Value::Switch(*on)),
        (Kind::Duration, DeValue::String(text)) => read_duration(key, text, &span, report),
        (Kind::Urls | Kind::Paths | Kind::Words | Kind::Windows, DeValue::String(text)) => {
            let text = printable(key.name, text, &span, report)?;
            Some(Value::Urls(vec![Located::new(text, span.clone())]))
        }
        (Kind::Urls | Kind::Paths | Kind::Words | Kind::Windows, DeValue::Array(items)) => {
            let items = items.iter().filter_map(|item| read_url(key, item, report)).collect();
            Some(Value::Urls(items))
        }
        (Kind::Flags, DeValue::Table(entries)) => {
            let mut flags = read_pairs(entries, flag_text, report);
            for (name, given) in &mut flags {
                if let Some(converted) = units::for_etcd(&name.value, &given.value) {
                    given.value = converted;
                }
            }
            Some(Value::Pairs(flags))
        }
        (Kind::Environment, DeValue::Table(entries)) => {
            Some(Value::Pairs(read_pairs(entries, variable_text, report)))
        }
        (kind, other) => {
            wrong_type(key.name, &kind.desired(), other, &span, report);
            None
        }
    };
    read.map(|value| Located::new(value, span))
}

fn wrong_type(
    name: &str,
    desired: &str,
    found: &DeValue<'_>,
    span: &Range<usize>,
    report: &mut Report<'_>,
) {
    let reason = format!("`{name}` cannot be {}", describe(found));
    report.error(Code::WrongType, span, reason, format!("use {desired}"));
}

fn whole(
    key: &Key,
    value: &Spanned<DeValue<'_>>,
    min: i64,
    max: i64,
    report: &mut Report<'_>,
) -> Option<Value> {
    let number = value
        .get_ref()
        .as_integer()
        .and_then(|integer| i64::from_str_radix(integer.as_str(), integer.radix()).ok());
    let number = number.or_else(|| units::size(value.get_ref().as_str()?)?.try_into().ok());
    if let Some(number) = number.filter(|number| (min..=max).contains(number)) {
        return Some(Value::Whole(number));
    }
    let reason = format!("`{}` is out of range", key.name);
    let remedy = format!("use {}", key.kind.desired());
    report.error(Code::OutOfRange, &value.span(), reason, remedy);
    None
}

fn read_duration(
    key: &Key,
    text: &str,
    span: &Range<usize>,
    report: &mut Report<'_>,
) -> Option<Value> {
    match units::duration(text) {
        Some(duration) if !duration.is_zero() => Some(Value::Duration(duration)),
        Some(_) => {
            let reason = format!("`{}` is zero", key.name);
            report.error(Code::OutOfRange, span, reason, "use a duration greater than zero");
            None
        }
        None => {
            let reason = format!("invalid duration for `{}`: {text:?}", key.name);
            let remedy = "use a number with a unit, such as \"500ms\", \"1h30m\" or \"7d\"";
            report.error(Code::WrongType, span, reason, remedy);
            None
        }
    }
}

fn read_url(
    key: &Key,
    item: &Spanned<DeValue<'_>>,
    report: &mut Report<'_>,
) -> Option<Located<String>> {
    let span = item.span();
    let DeValue::String(text) = item.get_ref() else {
        wrong_type(key.name, &key.kind.desired(), item.get_ref(), &span, report);
        return None;
    };
    printable(key.name, text, &span, report).map(|text| Located::new(text, span))
}

/// Converts a table value to text, or describes the expected type.
type Scalar = fn(&DeValue<'_>) -> Result<String, &'static str>;

fn read_pairs(entries: &DeTable<'_>, scalar: Scalar, report: &mut Report<'_>) -> Pairs {
    let mut pairs = Vec::new();
    for (name, value) in entries {
        let span = value.span();
        match scalar(value.get_ref()) {
            Ok(text) => {
                if let Some(text) = printable(name.get_ref(), &text, &span, report) {
                    let name = Located::new(name.get_ref().to_string(), name.span());
                    pairs.push((name, Located::new(text, span)));
                }
            }
            Err(desired) => wrong_type(name.get_ref(), desired, value.get_ref(), &span, report),
        }
    }
    pairs
}

fn flag_text(value: &DeValue<'_>) -> Result<String, &'static str> {
    const DESIRED: &str = "a string, an integer, a boolean or an array of strings";
    match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map(|number| number.to_string())
            .map_err(|_too_large| "a 64-bit integer"),
        DeValue::Boolean(on) => Ok(on.to_string()),
        DeValue::Array(items) => {
            let texts: Option<Vec<&str>> =
                items.iter().map(|item| item.get_ref().as_str()).collect();
            texts.map(|texts| texts.join(",")).ok_or(DESIRED)
        }
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => Err(DESIRED),
    }
}

fn variable_text(value: &DeValue<'_>) -> Result<String, &'static str> {
    value.as_str().map(ToOwned::to_owned).ok_or("a string, in quotes")
}

/// Rejects control characters, which would break URLs, paths, environment files and log lines.
fn printable(
    name: &str,
    text: &str,
    span: &Range<usize>,
    report: &mut Report<'_>,
) -> Option<String> {
    if !text.contains(char::is_control) {
        return Some(text.to_owned());
    }
    let reason = format!("`{name}` contains a control character, such as a line break, tab or NUL");
    report.error(Code::OutOfRange, span, reason, "remove the control character");
    None
}

pub(crate) const fn describe(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "an integer",
        DeValue::Float(_) => "a float",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date or time",
        DeValue::Array(_) => "an array",
        DeValue::Table(_) => "a table",
    }
}
