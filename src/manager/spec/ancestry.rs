//! Estimates from its lines whether a spec file is based on the applied revision.

use std::collections::BTreeSet;

/// How a spec file relates to the applied revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ancestry {
    /// It includes all changes since each earlier revision, or nothing shows otherwise.
    Newest,
    /// It is a copy of this earlier revision.
    CopyOf(u64),
    /// It is based on an earlier revision and would undo later changes. The text gives the
    /// evidence.
    Outdated(String),
}

/// Compares `text` with the applied spec `newest`. `earlier` holds the known previous revisions,
/// oldest first.
pub fn ancestry<'a>(
    text: &str,
    newest: &str,
    earlier: impl DoubleEndedIterator<Item = (u64, &'a str)>,
) -> Ancestry {
    if text == newest {
        return Ancestry::Newest;
    }
    let (own, current) = (lines(text), lines(newest));
    let mut found = Ancestry::Newest;
    for (revision, other) in earlier.rev().filter(|(_, other)| *other != newest) {
        if other == text {
            return Ancestry::CopyOf(revision);
        }
        let before = lines(other);
        let missing = current.iter().find(|line| !before.contains(*line) && !own.contains(*line));
        let gone = before.iter().find(|line| !current.contains(*line) && own.contains(*line));
        if found == Ancestry::Newest {
            let missing = missing.map(|line| format!("it lacks `{line}`"));
            let shown = missing.or_else(|| gone.map(|line| format!("it still contains `{line}`")));
            found = shown.map_or(Ancestry::Newest, Ancestry::Outdated);
        }
    }
    found
}

fn lines(text: &str) -> BTreeSet<&str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "count = 5000\n[[node]]\nname = \"n1\"\n";
    const SECOND: &str = "count = 5000\n[[node]]\nname = \"n1\"\n[[node]]\nname = \"n2\"\n";

    fn evaluate(text: &str) -> Ancestry {
        ancestry(text, SECOND, [(1, FIRST)].into_iter())
    }

    fn outdated(line: &str) -> Ancestry {
        Ancestry::Outdated(line.to_owned())
    }

    #[test]
    fn a_file_that_lacks_an_added_line_is_outdated() {
        assert_eq!(evaluate(SECOND), Ancestry::Newest);
        assert_eq!(evaluate(&SECOND.replace("5000", "6000")), Ancestry::Newest);
        assert_eq!(evaluate(&format!("{SECOND}[[node]]\nname = \"n3\"\n")), Ancestry::Newest);
        assert_eq!(evaluate(FIRST), Ancestry::CopyOf(1));
        let lacks = outdated("it lacks `name = \"n2\"`");
        assert_eq!(evaluate(&format!("# a note\n{FIRST}")), lacks);
        // Unrelated edits, even in both texts, do not hide it.
        let more = "a = 1\nb = 2\nc = 3\nd = 4\n";
        let newest = format!("{more}{SECOND}");
        let earlier = [(1, FIRST), (2, SECOND)].into_iter();
        assert_eq!(ancestry(&format!("{more}{FIRST}"), &newest, earlier), lacks);
    }

    #[test]
    fn a_file_that_has_a_removed_line_is_outdated() {
        let text = format!("# a note\n{SECOND}");
        let evaluated = ancestry(&text, FIRST, [(1, SECOND)].into_iter());
        assert_eq!(evaluated, outdated("it still contains `name = \"n2\"`"));
        assert_eq!(ancestry(&text, FIRST, std::iter::empty()), Ancestry::Newest, "no history");
    }
}
