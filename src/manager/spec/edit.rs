//! Edits the text of a spec, preserving comments and layout. The result is validated, and an edit
//! of one node must leave all other nodes unchanged.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, path::Path};

use toml_edit::{
    Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table, TableLike, Value, value,
};

use crate::{
    accounts::{Access, Accounts, Login, User},
    cluster::NodeSpec,
    diagnostic::SpecErrors,
    load::{Loaded, parse},
};

/// A change to one `[[node]]`, `[[user]]` or `[[role]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Appends the table.
    Add { name: String, keys: Vec<(&'static str, Setting)> },
    /// Removes the table.
    Remove { name: String },
    /// Sets keys of the table.
    Set { name: String, keys: Vec<(&'static str, Setting)> },
}

/// A value for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setting {
    Text(String),
    Number(i64),
    List(Vec<String>),
}

/// Why an edit failed.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    /// The original or the edited spec is invalid.
    #[error("{0}")]
    Spec(#[from] SpecErrors),
    /// The node does not exist, or already exists.
    #[error("{0}")]
    Name(String),
    /// The file's layout cannot be edited safely.
    #[error("cannot edit the spec: {0}. Edit the file by hand and apply it")]
    Manual(String),
}

/// Applies an edit to the text of the spec at `source`, and returns the new spec. Writes nothing.
pub fn edit(source: &Path, text: &str, edit: &Edit) -> Result<Loaded, EditError> {
    let before = parse(source, text)?;
    let after = rewrite(source, text, |document| carry_out(document, "node", edit))?;
    let name = edit.name();
    let others = |loaded: &Loaded| -> Vec<NodeSpec> {
        loaded.spec.nodes.iter().filter(|node| node.name != name).cloned().collect()
    };
    if others(&before) != others(&after) {
        return Err(EditError::Manual("the edit would change other nodes".to_owned()));
    }
    Ok(after)
}

/// Sets the `binary` of these nodes. Writes nothing.
pub fn with_binaries(before: &Loaded, binaries: &[(&str, &Path)]) -> Result<Loaded, EditError> {
    rewrite(&before.spec.source, &before.text, |document| {
        binaries.iter().try_for_each(|(name, path)| {
            let keys = vec![("binary", Setting::Text(path.display().to_string()))];
            carry_out(document, "node", &Edit::Set { name: (*name).to_owned(), keys })
        })
    })
}

/// Applies edits to the lists that they name, `user` or `role`. Writes nothing.
pub fn edit_accounts(before: &Loaded, edits: &[(&str, Edit)]) -> Result<Loaded, EditError> {
    rewrite(&before.spec.source, &before.text, |document| {
        edits.iter().try_for_each(|(list, edit)| {
            document.entry(list).or_insert_with(toml_edit::array);
            carry_out(document, list, edit)
        })
    })
}

/// Adds a user of `source` under `name`, with those of its roles that the spec lacks. Writes nothing.
pub fn copy_user(
    before: &Loaded,
    name: &str,
    user: &User,
    source: &Accounts,
) -> Result<Loaded, EditError> {
    let mut edits = Vec::new();
    for role in user.roles.iter().filter(|it| !before.spec.accounts.roles.contains_key(*it)) {
        let Some(granted) = source.roles.get(role) else { continue };
        let keys =
            [Access::ReadWrite, Access::Read, Access::Write].into_iter().filter_map(|access| {
                let prefixes =
                    Vec::from_iter(granted.keys().filter(|it| granted[*it] == access).cloned());
                (!prefixes.is_empty()).then(|| (access.key(), Setting::List(prefixes)))
            });
        edits.push(("role", Edit::Add { name: role.clone(), keys: keys.collect() }));
    }
    let roles = Vec::from_iter(user.roles.iter().cloned());
    let roles = (!roles.is_empty()).then_some(("roles", Setting::List(roles)));
    let login = match &user.login {
        Login::Certificate => None,
        Login::Password => Some(("login", Setting::Text("password".to_owned()))),
        Login::PasswordFile(file) => {
            Some(("password-file", Setting::Text(file.display().to_string())))
        }
    };
    let keys = roles.into_iter().chain(login).collect();
    edits.push(("user", Edit::Add { name: name.to_owned(), keys }));
    edit_accounts(before, &edits)
}

/// Sets a switch under `[tls]`, unless the spec sets it already. Writes nothing.
pub fn add_tls_switch(source: &Path, text: &str, key: &str, on: bool) -> Result<Loaded, EditError> {
    rewrite(source, text, |document| {
        let tls = document.get_mut("tls").and_then(Item::as_table_like_mut);
        let tls = tls.ok_or_else(|| EditError::Manual("it has no [tls] table".to_owned()))?;
        if !tls.contains_key(key) {
            tls.insert(key, value(on));
        }
        Ok(())
    })
}

/// Changes the document, keeping its line endings and byte order mark, and validates the result.
pub fn rewrite(
    source: &Path,
    text: &str,
    change: impl FnOnce(&mut DocumentMut) -> Result<(), EditError>,
) -> Result<Loaded, EditError> {
    let bare = text.trim_start_matches('\u{feff}');
    let mut document: DocumentMut =
        bare.parse().map_err(|error| EditError::Manual(format!("invalid TOML: {error}")))?;
    change(&mut document)?;
    let mut after = document.to_string();
    if has_windows_lines(text) {
        after = after.replace("\r\n", "\n").replace('\n', "\r\n");
    }
    if bare.len() < text.len() {
        after.insert(0, '\u{feff}');
    }
    Ok(parse(source, &after)?)
}

/// The keys set in a node's own table. Empty if there is no such node.
#[must_use]
pub fn keys_of(text: &str, name: &str) -> BTreeSet<String> {
    let Ok(document) = text.parse::<DocumentMut>() else {
        return BTreeSet::new();
    };
    let is_it = |node: &dyn TableLike| node.get("name").and_then(Item::as_str) == Some(name);
    let keys = |node: &dyn TableLike| node.iter().map(|(key, _)| key.to_owned()).collect();
    match document.get("node") {
        Some(Item::ArrayOfTables(nodes)) => {
            nodes.iter().find(|node| is_it(*node)).map_or_default(|node| keys(node))
        }
        Some(Item::Value(Value::Array(nodes))) => {
            let mut tables = nodes.iter().filter_map(Value::as_inline_table);
            tables.find(|node| is_it(*node)).map_or_default(|node| keys(node))
        }
        _ => BTreeSet::new(),
    }
}

impl Edit {
    /// The name of the edited node.
    pub fn name(&self) -> &str {
        let (Self::Add { name, .. } | Self::Remove { name } | Self::Set { name, .. }) = self;
        name
    }
}

fn carry_out(document: &mut DocumentMut, list: &str, edit: &Edit) -> Result<(), EditError> {
    let names = names(document, list)?;
    let index = names.iter().position(|name| name == edit.name());
    match (edit, index) {
        (Edit::Add { name, .. }, Some(_)) => {
            Err(EditError::Name(format!("{list} {name:?} already exists")))
        }
        (Edit::Remove { name } | Edit::Set { name, .. }, None) => Err(EditError::Name(format!(
            "{list} {name:?} not found; the {list}s are {}",
            names.join(", ")
        ))),
        (Edit::Add { name, keys }, None) => add(document, list, name, keys),
        (Edit::Remove { name }, Some(at)) => remove(document, list, name, at),
        (Edit::Set { keys, .. }, Some(at)) => set_at(document, list, at, keys),
    }
}

fn names(document: &DocumentMut, list: &str) -> Result<Vec<String>, EditError> {
    let name = |node: &dyn TableLike| {
        node.get("name").and_then(Item::as_str).map_or_default(ToOwned::to_owned)
    };
    match document.get(list) {
        Some(Item::ArrayOfTables(nodes)) => Ok(nodes.iter().map(|node| name(node)).collect()),
        Some(Item::Value(Value::Array(nodes))) => {
            Ok(nodes.iter().filter_map(Value::as_inline_table).map(|node| name(node)).collect())
        }
        _ => Err(not_tables(list)),
    }
}

fn add(
    document: &mut DocumentMut,
    list: &str,
    name: &str,
    keys: &[(&'static str, Setting)],
) -> Result<(), EditError> {
    let mut table = Table::new();
    table.insert("name", value(name));
    for (key, setting) in keys {
        table.insert(key, Item::Value(setting.written()));
    }
    match document.get_mut(list) {
        Some(Item::ArrayOfTables(nodes)) => {
            table.decor_mut().set_prefix("\n");
            nodes.push(table);
        }
        Some(Item::Value(Value::Array(nodes))) => push(nodes, table.into_inline_table()),
        _ => return Err(not_tables(list)),
    }
    Ok(())
}

fn remove(document: &mut DocumentMut, list: &str, name: &str, at: usize) -> Result<(), EditError> {
    match document.get_mut(list) {
        Some(Item::ArrayOfTables(nodes)) => {
            let gone = nodes.remove(at);
            let kept = kept_comments(prefix(&gone), name, at == 0);
            give_to_next(document, gone.position(), &kept);
        }
        Some(Item::Value(Value::Array(nodes))) => take(nodes, at),
        _ => return Err(not_tables(list)),
    }
    Ok(())
}

fn set_at(
    document: &mut DocumentMut,
    list: &str,
    at: usize,
    keys: &[(&'static str, Setting)],
) -> Result<(), EditError> {
    let node: Option<&mut dyn TableLike> = match document.get_mut(list) {
        Some(Item::ArrayOfTables(nodes)) => table_at(nodes, at),
        Some(Item::Value(Value::Array(nodes))) => nodes
            .get_mut(at)
            .and_then(Value::as_inline_table_mut)
            .map(|node| -> &mut dyn TableLike { node }),
        _ => None,
    };
    let Some(node) = node else {
        return Err(not_tables(list));
    };
    for (key, setting) in keys {
        match node.get_mut(key) {
            Some(Item::Value(old)) => {
                let decor = old.decor().clone();
                *old = setting.written();
                *old.decor_mut() = decor;
            }
            _ => drop(node.insert(key, Item::Value(setting.written()))),
        }
    }
    Ok(())
}

fn not_tables(list: &str) -> EditError {
    EditError::Manual(format!("its {list}s are not [[{list}]] tables"))
}

fn table_at(nodes: &mut ArrayOfTables, at: usize) -> Option<&mut dyn TableLike> {
    nodes.get_mut(at).map(|node| -> &mut dyn TableLike { node })
}

impl Setting {
    fn written(&self) -> Value {
        match self {
            Self::Text(text) => text.as_str().into(),
            Self::Number(number) => (*number).into(),
            Self::List(items) if items.len() == 1 => items[0].as_str().into(),
            Self::List(items) => Value::Array(items.iter().map(String::as_str).collect::<Array>()),
        }
    }
}

/// Whether every line ends with CRLF.
fn has_windows_lines(text: &str) -> bool {
    text.contains('\n') && text.matches('\n').count() == text.matches("\r\n").count()
}

/// Comments and blank lines above a table's header.
pub(crate) fn prefix(table: &Table) -> &str {
    table.decor().prefix().and_then(|prefix| prefix.as_str()).unwrap_or_default()
}

/// Selects the comments to keep when a table is removed. The paragraph directly above it is
/// dropped. Above the first node it may describe all nodes, so it is kept unless it names this one.
fn kept_comments(prefix: &str, name: &str, is_first: bool) -> String {
    let lines: Vec<&str> = prefix.split_inclusive('\n').collect();
    let blank = lines.iter().rposition(|line| line.trim().is_empty());
    let own = blank.map_or(0, |at| at + 1);
    let (above, paragraph) = lines.split_at(own);
    let names_it = paragraph.iter().any(|line| {
        line.split(|letter: char| !(letter.is_alphanumeric() || "_-.".contains(letter)))
            .any(|word| word.trim_end_matches('.') == name)
    });
    if is_first && !names_it {
        return prefix.to_owned();
    }
    let kept = above.concat();
    if kept.trim().is_empty() { String::new() } else { kept }
}

/// Attaches a removed table's remaining comments to whatever follows it.
fn give_to_next(document: &mut DocumentMut, position: Option<isize>, kept: &str) {
    if kept.is_empty() {
        return;
    }
    let Some(position) = position else { return };
    let mut next: Option<&mut Table> = None;
    follow(document.as_table_mut(), position, &mut next);
    if let Some(table) = next {
        let own = prefix(table).trim_start_matches(['\r', '\n']).to_owned();
        let gap = if own.is_empty() || ends_blank(kept) { "" } else { "\n" };
        table.decor_mut().set_prefix(format!("{kept}{gap}{own}"));
        return;
    }
    let rest = document.trailing().as_str().unwrap_or_default().to_owned();
    document.set_trailing(format!("{kept}{rest}"));
}

fn ends_blank(comments: &str) -> bool {
    comments.lines().last().is_none_or(|line| line.trim().is_empty())
}

/// Finds the first table after position `after`.
fn follow<'a>(table: &'a mut Table, after: isize, next: &mut Option<&'a mut Table>) {
    let consider = |table: &'a mut Table, next: &mut Option<&'a mut Table>| {
        let own = table.position().filter(|own| *own > after && !table.is_implicit());
        let best = next.as_ref().and_then(|best| best.position());
        if own.is_some_and(|own| best.is_none_or(|best| own < best)) {
            *next = Some(table);
        } else {
            follow(table, after, next);
        }
    };
    for (_, item) in table.iter_mut() {
        match item {
            Item::Table(child) => consider(child, next),
            Item::ArrayOfTables(children) => {
                for child in children.iter_mut() {
                    consider(child, next);
                }
            }
            Item::None | Item::Value(_) => {}
        }
    }
}

/// Appends an element, with the same layout as the last one.
pub(crate) fn push(nodes: &mut Array, mut node: InlineTable) {
    let last = nodes.iter().last().and_then(|last| last.decor().prefix()?.as_str());
    let indent =
        last.and_then(|prefix| prefix.rfind('\n').map(|at| prefix.split_at(at).1.to_owned()));
    let mut prefix = indent.unwrap_or_else(|| " ".to_owned());
    // A comment after the last element stays with that element.
    let rest = nodes.trailing().as_str().unwrap_or_default().to_owned();
    if rest.contains('#') {
        prefix = format!("{}{prefix}", rest.trim_end());
        nodes.set_trailing("\n");
    }
    node.fmt();
    let mut element = Value::InlineTable(node);
    element.decor_mut().set_prefix(prefix);
    nodes.push_formatted(element);
}

/// Removes an element. A new first element inherits the removed one's whitespace.
pub(crate) fn take(nodes: &mut Array, at: usize) {
    let gone = nodes.remove(at);
    if at == 0
        && let Some(first) = nodes.get_mut(0)
    {
        *first.decor_mut() = gone.decor().clone();
    }
}
