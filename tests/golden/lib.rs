//! Golden file comparison for tests. `UPDATE_EXPECT=1` rewrites the files for review.

use std::path::Path;

/// Asserts that `found` equals the content of `file`, which is relative to the crate under test.
///
/// # Panics
/// If they differ. The message shows the first differing line.
#[expect(clippy::disallowed_methods, reason = "a kept file of the source tree needs no sync")]
pub fn assert_golden(file: &str, found: &str) {
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        let dir = Path::new(file).parent().expect("the path has no parent directory");
        std::fs::create_dir_all(dir).expect("create the directory");
        std::fs::write(file, found).expect("write the kept file");
        return;
    }
    let kept = std::fs::read_to_string(file).unwrap_or_default();
    let pairs = kept.lines().zip(found.lines());
    let line = pairs.take_while(|(kept, found)| kept == found).count();
    assert!(
        kept == found,
        "{file}: differs from line {} on; see it with UPDATE_EXPECT=1 and git diff\nkept:  {:?}\nfound: {:?}",
        line + 1,
        kept.lines().nth(line),
        found.lines().nth(line),
    );
}
