//! Errors and warnings in a configuration file. Each has a code, position, reason and suggested
//! fix, and is rendered with its source line.

use std::{fmt, ops::Range, path::Path};

use annotate_snippets::{AnnotationKind, Group, Level, Renderer, Snippet, renderer::DecorStyle};

use crate::secrets::masked;

/// Further diagnostics are dropped.
const ERRORS_MAX: usize = 200;

macro_rules! codes {
    ($($name:ident = $text:literal),* $(,)?) => {
        /// A stable error code. Each has a page in docs/errors.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = $text] $name,)*
        }

        impl Code {
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];

            #[must_use]
            pub(crate) const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text),* }
            }
        }
    };
}

codes! {
    Unreadable = "E-SPEC-01",
    Syntax = "E-SPEC-02",
    UnknownKey = "E-SPEC-03",
    WrongType = "E-SPEC-04",
    MissingKey = "E-SPEC-05",
    IllegalName = "E-SPEC-06",
    IllegalHost = "E-SPEC-07",
    IllegalUrl = "E-SPEC-08",
    DuplicateName = "E-SPEC-09",
    AddressTaken = "E-SPEC-10",
    DirsOverlap = "E-SPEC-11",
    UnknownFlag = "E-SPEC-12",
    FlagValue = "E-SPEC-13",
    ReservedFlag = "E-SPEC-14",
    NoNodes = "E-SPEC-15",
    MemberCount = "E-SPEC-16",
    IllegalUser = "E-SPEC-17",
    OutOfRange = "E-SPEC-18",
    IllegalVariable = "E-SPEC-19",
    KeysConflict = "E-SPEC-20",
    PathTooLong = "E-SPEC-21",
    FlagsDiffer = "E-SPEC-22",
    NoTls = "E-SPEC-23",
    RiskyFlag = "E-SPEC-24",
    KeyOnHostsOnly = "E-SPEC-25",
    OpenChoice = "E-SPEC-26",
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Whether a diagnostic prevents the spec from being used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Error,
    Warning,
}

/// One error or warning. `Display` renders it with its source line, without colour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnostic {
    pub code: Code,
    pub severity: Severity,
    /// Counted from 1. Zero if the file could not be read.
    pub line: usize,
    /// Counted in characters from 1. Zero if the file could not be read.
    pub column: usize,
    /// The problem, in one sentence.
    pub reason: String,
    /// The suggested fix, in one sentence.
    pub remedy: String,
    rendered: String,
}

impl Diagnostic {
    /// A sentence that points to the page of this diagnostic's code.
    #[must_use]
    pub fn explain_hint(&self) -> String {
        format!("For details, run `etcd-manager explain {}`.", self.code)
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.rendered)
    }
}

/// All errors and warnings of a file, in source order.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct SpecErrors {
    /// At least one of them is an error.
    pub diagnostics: Vec<Diagnostic>,
}

impl fmt::Display for SpecErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, diagnostic) in self.diagnostics.iter().enumerate() {
            if at > 0 {
                f.write_str("\n\n")?;
            }
            write!(f, "{diagnostic}")?;
        }
        let first_error = self.diagnostics.iter().find(|it| it.severity == Severity::Error);
        first_error.map_or(Ok(()), |error| write!(f, "\n\n{}", error.explain_hint()))
    }
}

/// A diagnostic before rendering, with byte offsets.
#[derive(Debug)]
pub(crate) struct RawDiagnostic {
    pub(crate) code: Code,
    pub(crate) span: Range<usize>,
    pub(crate) reason: String,
    pub(crate) remedy: String,
    /// A related span and its label.
    pub(crate) also: Option<(Range<usize>, String)>,
}

/// Collects the diagnostics of one file.
#[derive(Debug)]
pub(crate) struct Report<'a> {
    file: String,
    text: &'a str,
    found: Vec<(Severity, RawDiagnostic)>,
    /// Spans whose error is already reported.
    ignored: Vec<Range<usize>>,
    /// Whether the file is yet to be applied, so that [`Report::error_in_draft`] has an effect.
    pub(crate) is_draft: bool,
}

impl<'a> Report<'a> {
    pub(crate) fn new(file: &Path, text: &'a str) -> Self {
        let file = file.display().to_string();
        Self { file, text, found: Vec::new(), ignored: Vec::new(), is_draft: false }
    }

    /// Reports a mistake that earlier builds accepted. A spec that they stored must still load.
    pub(crate) fn error_in_draft(
        &mut self,
        code: Code,
        span: &Range<usize>,
        reason: String,
        remedy: String,
    ) {
        if self.is_draft {
            self.error(code, span, reason, remedy);
        }
    }

    /// Drops later diagnostics that start in `span`, which would only repeat its error.
    pub(crate) fn ignore_within(&mut self, span: Range<usize>) {
        self.ignored.push(span);
    }

    pub(crate) fn error(
        &mut self,
        code: Code,
        span: &Range<usize>,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        let (reason, remedy) = (reason.into(), remedy.into());
        self.push(
            Severity::Error,
            RawDiagnostic { code, span: span.clone(), reason, remedy, also: None },
        );
    }

    pub(crate) fn warning(
        &mut self,
        code: Code,
        span: &Range<usize>,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        let (reason, remedy) = (reason.into(), remedy.into());
        self.push(
            Severity::Warning,
            RawDiagnostic { code, span: span.clone(), reason, remedy, also: None },
        );
    }

    /// Ignores duplicates, because an error in `[defaults]` is found once per node.
    pub(crate) fn push(&mut self, severity: Severity, error: RawDiagnostic) {
        let known = self.found.iter().any(|(_, known)| {
            known.code == error.code && known.span == error.span && known.reason == error.reason
        });
        let is_ignored = self.ignored.iter().any(|span| span.contains(&error.span.start));
        if known || is_ignored || self.found.len() >= ERRORS_MAX {
            return;
        }
        self.found.push((severity, error));
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.found.iter().any(|(severity, _)| *severity == Severity::Error)
    }

    /// Renders all diagnostics in source order, with secrets masked.
    pub(crate) fn finish(mut self) -> Vec<Diagnostic> {
        self.found.sort_by_key(|(_, error)| (error.span.start, error.span.end));
        let Self { file, text, found, .. } = self;
        let text = &masked(text);
        found.into_iter().map(|(severity, error)| render(&file, text, severity, error)).collect()
    }
}

/// The error for an unreadable file.
pub(crate) fn unreadable(file: &Path, reason: String, remedy: String) -> SpecErrors {
    let code = Code::Unreadable;
    let level =
        Level::ERROR.primary_title(format!("{}: {reason}", file.display())).id(code.as_str());
    let groups = [Group::with_title(level).element(Level::HELP.message(remedy.clone()))];
    let rendered = renderer().render(&groups);
    let severity = Severity::Error;
    let diagnostic = Diagnostic { code, severity, line: 0, column: 0, reason, remedy, rendered };
    SpecErrors { diagnostics: vec![diagnostic] }
}

fn render(file: &str, text: &str, severity: Severity, error: RawDiagnostic) -> Diagnostic {
    let RawDiagnostic { code, span, reason, remedy, also } = error;
    let (line, column) = locate(text, span.start);
    let level = match severity {
        Severity::Error => Level::ERROR,
        Severity::Warning => Level::WARNING,
    };
    let mut snippet = Snippet::source(text)
        .path(file)
        .annotation(AnnotationKind::Primary.span(first_line(text, &span)));
    if let Some((span, label)) = also {
        let location = first_line(text, &span);
        snippet = snippet.annotation(AnnotationKind::Context.span(location).label(label));
    }
    let title = level.primary_title(reason.clone()).id(code.as_str());
    let groups = [title.element(snippet).element(Level::HELP.message(remedy.clone()))];
    let rendered = renderer().render(&groups);
    Diagnostic { code, severity, line, column, reason, remedy, rendered }
}

/// The width is large enough that ordinary lines are never cut.
const fn renderer() -> Renderer {
    Renderer::plain().decor_style(DecorStyle::Ascii).term_width(200)
}

/// The part of a span on its first line, so that a whole table is shown by its header.
fn first_line(text: &str, span: &Range<usize>) -> Range<usize> {
    let start = span.start.min(text.len());
    let end = span.end.clamp(start, text.len());
    let line = text.get(start..end).unwrap_or_default();
    start..start + line.find(['\n', '\r']).unwrap_or(line.len())
}

fn locate(text: &str, at: usize) -> (usize, usize) {
    let before = text.get(..at).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    (line, column)
}

/// The known name closest to a misspelt one, if any is close enough.
pub(crate) fn nearest<'a>(
    given: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let given = given.to_lowercase().replace('_', "-");
    known
        .into_iter()
        .map(|name| (strsim::damerau_levenshtein(&given, name), name))
        .filter(|(distance, name)| *distance <= name.len().max(3) / 3)
        .min()
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use crate::diagnostic::nearest;

    #[test]
    fn typos_get_a_suggestion_and_unrelated_words_do_not() {
        let known = ["client-port", "peer-port", "host", "flags"];
        assert_eq!(nearest("clinet-port", known), Some("client-port"));
        assert_eq!(nearest("client_port", known), Some("client-port"));
        assert_eq!(nearest("Hots", known), Some("host"));
        assert_eq!(nearest("colour", known), None);
    }
}
