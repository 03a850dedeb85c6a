//! Formats a log line as zap does: level, ts, caller, msg, then the event's fields.

use std::{fmt, fmt::Write as _, time::SystemTime};

use serde_json::Value;
use tracing::field::{Field, Visit};

/// A log line under construction.
#[derive(Debug)]
pub(super) struct Line {
    level: &'static str,
    time: SystemTime,
    caller: Option<String>,
    message: String,
    fields: String,
}

impl Line {
    pub(super) fn begin(level: &'static str, time: SystemTime) -> Self {
        Self { level, time, caller: None, message: String::new(), fields: String::new() }
    }

    /// Adds the source location, shortened to the last directory and the file name as in zap.
    pub(super) fn caller(&mut self, file: &str, line: u32) {
        let short = file.rmatch_indices('/').nth(1).and_then(|(at, _)| file.get(at + 1..));
        self.caller = Some(format!("{}:{line}", short.unwrap_or(file)));
    }

    pub(super) fn json(self) -> String {
        let Self { level, time, caller, message, fields } = self;
        let (time, message) = (humantime::format_rfc3339_micros(time), Value::from(message));
        let caller = caller.map_or_default(|it| format!(",\"caller\":{}", Value::from(it)));
        format!("{{\"level\":\"{level}\",\"ts\":\"{time}\"{caller},\"msg\":{message}{fields}}}\n")
    }

    /// Formats the time, level, caller, message and fields, separated by tabs.
    pub(super) fn columns(self) -> String {
        let Self { level, time, caller, message, fields } = self;
        let time = humantime::format_rfc3339_micros(time);
        let caller = caller.map_or_default(|it| it + "\t");
        let fields = fields.strip_prefix(',').map_or_default(|it| format!("\t{{{it}}}"));
        format!("{time}\t{level}\t{caller}{}{fields}\n", message.replace('\n', "\\n"))
    }

    fn put(&mut self, field: &Field, value: impl Into<Value>) {
        let value = value.into();
        match field.name() {
            "message" => {
                self.message = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            }
            name => {
                let name = Value::from(name.replace('_', "-"));
                write!(self.fields, ",{name}:{value}").expect("writing to a String cannot fail");
            }
        }
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_line_is_json_with_zap_s_keys_in_zap_s_order() {
        let mut line = Line::begin("info", UNIX_EPOCH + Duration::from_micros(1_500_000));
        line.caller("src/node/server/server/publish.rs", 7);
        line.message = "said \"so\"\n".to_owned();
        line.fields.push_str(",\"member-id\":\"8e9e\"");
        let text = line.json();
        assert_eq!(
            text,
            "{\"level\":\"info\",\"ts\":\"1970-01-01T00:00:01.500000Z\",\"caller\":\"server/publish.rs:7\",\"msg\":\"said \\\"so\\\"\\n\",\"member-id\":\"8e9e\"}\n"
        );
        let parsed: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(parsed["msg"], "said \"so\"\n");
    }

    #[test]
    fn a_console_line_has_tab_separated_columns() {
        let mut line = Line::begin("warn", UNIX_EPOCH);
        line.caller("src/node/server/run.rs", 7);
        line.message = "two\nlines".to_owned();
        line.fields.push_str(",\"a\":1,\"b\":2");
        let expected =
            "1970-01-01T00:00:00.000000Z\twarn\tserver/run.rs:7\ttwo\\nlines\t{\"a\":1,\"b\":2}\n";
        assert_eq!(line.columns(), expected);
    }

    #[test]
    fn a_caller_at_the_top_is_not_shortened() {
        let mut line = Line::begin("warn", UNIX_EPOCH);
        line.caller("main.rs", 1);
        assert!(line.json().contains("\"caller\":\"main.rs:1\""));
    }
}
