//! Masks secrets that were pasted into a spec. Diagnostics quote source lines, and end up in logs
//! and bug reports.

use std::ops::Range;

/// The prefix of an age private key.
pub(crate) const AGE_KEY: &str = "AGE-SECRET-KEY-";
/// A key with one of these suffixes holds a secret, not a file name.
const NAMES: [&str; 7] =
    ["password", "secret", "secret-key", "access-key", "account-key", "sas-token", "session-token"];

/// Replaces the letters and digits of each secret with `*`. Byte offsets are preserved.
pub(crate) fn masked(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let mut is_secret = vec![false; line.len()];
        for secret in secrets(line) {
            is_secret[secret].fill(true);
        }
        shown.extend(line.char_indices().map(|(at, letter)| {
            if is_secret[at] && letter.is_ascii_alphanumeric() { '*' } else { letter }
        }));
    }
    shown
}

fn secrets(line: &str) -> Vec<Range<usize>> {
    let (mut found, mut start) = (Vec::new(), 0);
    for part in line.split_inclusive(['=', ':']) {
        start += part.len();
        let name = part
            .trim_end_matches(|it: char| !it.is_alphanumeric())
            .to_ascii_lowercase()
            .replace('_', "-");
        if NAMES.iter().any(|end| name.ends_with(end)) {
            found.push(start..line.len());
            break;
        }
    }
    start = 0;
    for word in line.split_inclusive(['"', '\'', ' ']) {
        let end = start + word.len();
        found.extend(word.find(AGE_KEY).map(|at| start + at + AGE_KEY.len()..end));
        if let Some((_, rest)) = word.split_once("://") {
            let from = end - rest.len();
            found.extend(rest.rfind('@').map(|at| from..from + at));
            found.extend(rest.find('?').map(|at| from + at..end));
        }
        start = end;
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::load::parse;

    #[test]
    fn an_error_shows_its_line_without_the_secret_in_it() {
        for (lines, shown) in [
            ("to = ['ä', 's3://id:a/HUSH@b/x']", "'ä', 's3://**:*/****@b/x'"),
            ("to = { user = 'u', 'password' = 'HUSH' }", "'u', 'password' = '****'"),
            ("password: HUSH", "password: ****"),
            ("to = 'az://b?sig=HUSH'", "az://b?***=****"),
            ("AWS_SECRET_ACCESS_KEY=HUSH", "AWS_SECRET_ACCESS_KEY=****"),
            ("to = 'b'\npassword = 'HUSH'", "password = '****'"),
            ("to = 'b'\nrecipients = 'AGE-SECRET-KEY-HUSH'", "KEY-****"),
            ("to = 'b'\nkey-file = 'AGE-SECRET-KEY-HUSH'", "KEY-****"),
            ("to = 'b'\npassword-file = '/etc/p'", "'/etc/p'"),
        ] {
            let text = format!(
                "[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n[backup]\n{lines}\n"
            );
            let reported = parse("/c/cluster.toml".as_ref(), &text).unwrap_err().to_string();
            assert!(reported.contains(shown) && !reported.contains("HUSH"), "{reported}");
        }
    }
}
