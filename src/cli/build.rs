//! Lists the pages of the manual, which `manual.rs` embeds in the program.

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

const DOCS: &str = "../../docs";

#[expect(clippy::disallowed_methods, reason = "a build script: cargo tells it where to write")]
fn main() -> Result<(), Box<dyn Error>> {
    let (mut pending, mut pages) = (vec![PathBuf::from(DOCS)], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        } else if path.is_file() && path.extension().is_some_and(|it| it == "md") {
            pages.push(path.strip_prefix(DOCS)?.to_string_lossy().into_owned());
        }
    }
    pages.sort();
    let mut rows = String::new();
    for page in pages {
        let file = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/{DOCS}/\", {page:?})");
        writeln!(rows, "({page:?}, include_str!({file})),")?;
    }
    fs::write(Path::new(&env::var("OUT_DIR")?).join("pages.rs"), format!("&[\n{rows}]\n"))?;
    println!("cargo:rerun-if-changed={DOCS}");
    Ok(())
}
