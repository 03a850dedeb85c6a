//! `etcd-pages DIR`: writes the man pages and shell completions. `scripts/package/build` runs it;
//! it is not shipped.

mod pages;

use std::{
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
};

fn main() -> ExitCode {
    let Some(dir) = std::env::args_os().nth(1) else {
        print_error("etcd-pages: missing output directory; usage: etcd-pages DIR");
        return ExitCode::from(2);
    };
    match pages::write(Path::new(&dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&format!("etcd-pages: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Prints an error. If standard error is closed, there is nowhere to report that.
fn print_error(text: &str) {
    drop(writeln!(io::stderr().lock(), "{text}"));
}
