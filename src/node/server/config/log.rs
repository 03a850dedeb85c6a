//! Logging settings: level, outputs and file rotation.

use serde::Deserialize;

use base::flags::Given;

use super::Refusal;

/// The name of the journald output.
const JOURNAL: &str = "systemd/journal";

/// `--log-level`, `--log-outputs` and rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// One of zap's levels.
    pub level: String,
    /// `--log-format=console`: tab-separated columns instead of JSON.
    pub is_console: bool,
    /// `stderr`, `stdout`, `systemd/journal` or paths.
    pub outputs: Vec<String>,
    /// Set with `--enable-log-rotation`. Applies to the single output that is a file.
    pub rotation: Option<Rotation>,
}

/// `--log-rotation-config-json`, as lumberjack reads it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// Maximum size of a file in MiB. 0 means 100.
    #[serde(rename = "maxsize")]
    pub size_max_mib: u32,
    /// Rotated files older than this many days are removed. 0 disables the limit.
    #[serde(rename = "maxage")]
    pub age_max_days: u32,
    /// The number of rotated files to keep. 0 keeps all.
    #[serde(rename = "maxbackups")]
    pub backups_max: u32,
    /// Accepted but ignored: file names always use UTC.
    pub(crate) localtime: bool,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
}

impl LogConfig {
    pub(super) fn build(given: &Given, notes: &mut Vec<String>) -> Result<Self, Refusal> {
        if given.text("logger") == "capnslog" {
            return Err(Refusal::invalid("--logger=capnslog is removed in v3.5".to_owned()));
        }
        let outputs = given.list("log-outputs");
        if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
            return Err(Refusal::invalid(format!(
                "multi logoutput for \"default\" is not supported: --log-outputs={}",
                outputs.join(",")
            )));
        }
        let has_journal = outputs.iter().any(|output| output == JOURNAL);
        if has_journal && outputs.len() > 1 {
            return Err(Refusal::invalid(format!(
                "running with systemd/journal but other '--log-outputs' values ({outputs:?}) are configured with 'default'; override 'default' value with something else"
            )));
        }
        let level = given.text("log-level").to_owned();
        let rotation = match given.switch("enable-log-rotation") {
            true => Some(rotation(given, &outputs)?),
            false => None,
        };
        if rotation.as_ref().is_some_and(|rotation| rotation.localtime) {
            notes.push("localtime of --log-rotation-config-json has no effect: rotated files are named in UTC".to_owned());
        }
        Ok(Self { level, is_console: given.text("log-format") == "console", outputs, rotation })
    }
}

/// Whether an output is a path.
fn is_file(output: &str) -> bool {
    !["default", "stderr", "stdout", JOURNAL].contains(&output)
}

fn rotation(given: &Given, outputs: &[String]) -> Result<Rotation, Refusal> {
    let files = outputs.iter().filter(|output| is_file(output)).count();
    if files > 1 || (outputs.len() == 1 && files == 0) {
        return Err(Refusal::invalid(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
                .to_owned(),
        ));
    }
    serde_json::from_str(given.text("log-rotation-config-json")).map_err(|error| {
        let kind = if error.is_data() { "invalid" } else { "improperly formatted" };
        Refusal::invalid(format!("{kind} log rotation config: {error}"))
    })
}
