//! Prints an error together with its sources, on one line.

use std::{error::Error, fmt};

/// Displays `error: source: source of the source`. A source that its error already quotes is not repeated.
#[derive(Debug)]
pub struct ErrorChain<'a>(pub &'a (dyn Error + 'static));

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut text, mut next) = (self.0.to_string(), self.0.source());
        f.write_str(&text)?;
        while let Some(source) = next {
            let cause = source.to_string();
            if !text.contains(&format!(": {cause}")) {
                write!(f, ": {cause}")?;
            }
            (text, next) = (cause, source.source());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("read control file")]
    struct Outer(#[source] std::io::Error);

    #[derive(Debug, thiserror::Error)]
    #[error("cannot read the key: {0}. Check the path")]
    struct Quoting(#[source] std::io::Error);

    #[test]
    fn a_quoted_source_is_not_repeated() {
        let error = Quoting(std::io::Error::other("disk gone"));
        assert_eq!(ErrorChain(&error).to_string(), error.to_string());
    }

    #[test]
    fn the_chain_is_printed_outermost_first() {
        let error = Outer(std::io::Error::other("disk gone"));
        assert_eq!(ErrorChain(&error).to_string(), "read control file: disk gone");
    }
}
