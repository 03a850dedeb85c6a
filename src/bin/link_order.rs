//! The package's build script: has a release build of `etcd-node` linked in the order of `etcd-node.ld`
//! (docs/decisions/0032-the-order-of-functions.md).
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a build script talks to cargo this way"
)]

use std::{env, error::Error, fs, path::Path, process::Command};

const ORDER: &str = "src/bin/etcd-node.ld";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={ORDER}");
    if env::var("PROFILE")? == "release" && links_with_lld()? {
        let order = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join(ORDER);
        println!("cargo::rustc-link-arg-bin=etcd-node=-T{}", order.display());
    }
    Ok(())
}

/// Links an empty program as this build would, and looks for the name that LLD leaves in it. GNU ld needs more than ten
/// minutes for the order's patterns, and other linkers do not read them.
fn links_with_lld() -> Result<bool, Box<dyn Error>> {
    const MARK: &[u8] = b"Linker: LLD";
    let program = Path::new(&env::var("OUT_DIR")?).join("empty");
    let source = program.with_extension("rs");
    fs::write(&source, "fn main() {}")?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS")?;
    let linked = Command::new(env::var("RUSTC")?)
        .args(["--target", &env::var("TARGET")?])
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(flags.split_terminator('\x1f'))
        .args([&source, Path::new("-o"), &program])
        .output()?;
    Ok(linked.status.success() && fs::read(program)?.windows(MARK.len()).any(|it| it == MARK))
}
