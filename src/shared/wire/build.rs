//! Generates message types and gRPC services from `proto/*.proto` without a system protoc. Also
//! writes the descriptors of the client API, which drive the JSON gateway, and of the log.

use std::{env, error::Error, fs, path::PathBuf};

const FILES: [&str; 16] = [
    "raft.proto",
    "wal.proto",
    "v2.proto",
    "snap.proto",
    "kv.proto",
    "auth.proto",
    "lease.proto",
    "membership.proto",
    "rpc.proto",
    "raft_internal.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "otlp.proto",
    "agent.proto",
    "backup.proto",
];

/// The client API. Each method's `google.api.http` option gives its path in the JSON gateway.
const API: [&str; 3] = ["rpc.proto", "lock.proto", "election.proto"];

#[expect(clippy::disallowed_methods, reason = "a build script: cargo tells it where to write")]
fn main() -> Result<(), Box<dyn Error>> {
    let proto = PathBuf::from("proto");
    let files: Vec<PathBuf> = FILES.iter().map(|file| proto.join(file)).collect();
    let mut descriptors = protox::compile(&files, [&proto])?;
    descriptors.file.retain(|file| !file.name().starts_with("google/"));
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::Codec")
        .compile_fds(descriptors)?;
    for (name, files) in [("api.bin", &API[..]), ("log.bin", &["raft_internal.proto"])] {
        let mut compiler = protox::Compiler::new([&proto])?;
        compiler.include_imports(true).open_files(files)?;
        // Encoded by the compiler itself: prost's own descriptor types drop the options.
        let out = PathBuf::from(env::var("OUT_DIR")?).join(name);
        fs::write(out, compiler.encode_file_descriptor_set())?;
    }
    println!("cargo:rerun-if-changed=proto");
    Ok(())
}
