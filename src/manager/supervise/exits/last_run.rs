//! Finds out from a log how etcd's last run went. Every phrase is searched anywhere in
//! a line, so the prefixes of journals and container runtimes need no parsing.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read as _},
};

use super::{
    field,
    signs::{SIGNS, Sign, Symptom, Weight},
};

/// The rest of a longer line is read as further lines.
const PIECE_BYTES_MAX: u64 = 64 << 10;
/// Input with a longer line is not a log.
const LINE_BYTES_MAX: u64 = 16 << 20;
const LOG_BYTES_MAX: u64 = 1 << 30;
const QUOTE_CHARS_MAX: usize = 400;

const STARTS: [&str; 3] = ["etcd version: ", "\"msg\":\"running: ", "starting an etcd"];
/// The data directory has been opened.
const OPENED: [&str; 2] = ["starting member ", "starting local member"];
const HAS_LEADER: [&str; 5] = [
    "ready to serve client requests",
    "published local member",
    "published {name",
    " elected leader ",
    " changed leader from ",
];
const STOPS: [&str; 2] = ["received signal; shutting down", "signal, shutting down"];
const FATAL: [&str; 8] = [
    "\"level\":\"fatal\"",
    "\"level\":\"panic\"",
    " c | ",
    "panic: ",
    "fatal error: ",
    "level=fatal",
    "failed to verify flags",
    "error verifying flags",
];
/// These lines quote settings or clients' requests, which can contain any phrase.
const QUOTING: [&str; 9] = [
    "took too long",
    "\"request stats\"",
    "trace[",
    "failed to apply request",
    "recognized and used environment",
    "etcdserver: permission denied",
    "auth: permission denied",
    "\"msg\":\"closing etcd server",
    "\"msg\":\"closed etcd server",
];

/// How far a run came.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// The log begins in the middle of the run.
    #[default]
    Unknown,
    Starting,
    /// It has lost its leader, or has waited for one.
    Leaderless,
    Serving,
}

/// A line of the log. Its text has not been made printable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quote {
    pub line: u64,
    pub text: String,
}

/// The member's settings, as far as they are known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    pub name: Option<String>,
    pub id: Option<String>,
    pub peer_url: Option<String>,
    pub data_dir: Option<String>,
    pub wal_dir: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Run {
    pub stage: Stage,
    pub identity: Identity,
    /// The signal that asked it to stop.
    pub stop: Option<Quote>,
    /// The first fatal message, which may have no known phrase.
    pub fatal: Option<Quote>,
    /// The line with which it has begun a new cluster, although an earlier run had served.
    pub began_empty: Option<Quote>,
    joins: bool,
    /// By position in `SIGNS`, the first line with that sign since the member last had a leader.
    signs: BTreeMap<usize, Quote>,
}

#[derive(Debug, Default)]
pub struct Log {
    pub lines: u64,
    pub last: Run,
    /// The latest earlier run that shows anything.
    pub earlier: Option<Run>,
    has_served: bool,
}

impl Log {
    /// # Errors
    /// The input cannot be read. `FileTooLarge` if it, or one of its lines, exceeds the limit.
    pub fn read(input: impl BufRead) -> io::Result<Self> {
        Self::read_within(io::BufReader::new(disk::decoded(input)), LINE_BYTES_MAX, LOG_BYTES_MAX)
    }

    fn read_within(mut input: impl BufRead, line_max: u64, total_max: u64) -> io::Result<Self> {
        let (mut log, mut bytes, mut line, mut total) = (Self::default(), Vec::new(), 0, 0);
        while input.by_ref().take(PIECE_BYTES_MAX).read_until(b'\n', &mut bytes)? > 0 {
            (line, total) = (line + bytes.len() as u64, total + bytes.len() as u64);
            if line > line_max || total > total_max {
                let (subject, limit) =
                    if line > line_max { ("a line", line_max) } else { ("it", total_max) };
                let text = format!(
                    "{subject} is longer than {}. Pipe the end of the log from `tail -c 10M` into `etcd-manager doctor --log -`",
                    base::shown_bytes(limit)
                );
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
            }
            log.add(&plain(&String::from_utf8_lossy(&bytes)));
            if bytes.ends_with(b"\n") {
                (log.lines, line) = (log.lines + 1, 0);
            }
            bytes.clear();
        }
        Ok(log)
    }

    fn add(&mut self, line: &str) {
        let lower = line.to_ascii_lowercase();
        let has = |phrases: &[&str]| phrases.iter().any(|it| lower.contains(it));
        if has(&QUOTING) {
            return;
        }
        let number = self.lines + 1;
        let quote = || Quote { line: number, text: message(line) };
        if has(&STARTS) {
            self.start();
            self.last.joins = field(line, "initial-cluster-state") == Some("existing");
            return self.last.identity.learn(line);
        }
        let is_fatal = has(&FATAL);
        let mut signs = SIGNS.iter().enumerate();
        let sign =
            signs.find(|(_, it)| has(it.phrases) && (is_fatal || it.weight != Weight::Common));
        // etcd logs these before, or instead of, its version.
        let is_early = |it: &Sign| it.weight == Weight::Early && has(it.phrases);
        if sign.is_some() && SIGNS.iter().any(is_early) {
            self.start();
        }
        let run = &mut self.last;
        // A member that is stopping logs errors of all kinds.
        if run.stop.is_some() {
            return;
        }
        run.identity.learn(line);
        if is_fatal && run.fatal.is_none() {
            run.fatal = Some(quote());
        }
        if let Some((at, sign)) = sign {
            run.signs.entry(at).or_insert_with(quote);
            // A member that still has a leader may start an election, too.
            if sign.symptom == Symptom::NoLeader
                && (run.stage != Stage::Serving || lower.contains(" lost leader "))
            {
                run.stage = Stage::Leaderless;
            }
        } else if run.fatal.is_none() {
            let is_reconnected = run.stage == Stage::Serving && lower.contains("became active");
            run.stop = has(&STOPS).then(quote);
            if has(&HAS_LEADER) {
                (run.stage, self.has_served) = (Stage::Serving, true);
            }
            let is_new = has(&OPENED) && !lower.contains("restarting") && !run.joins;
            if is_new && self.has_served {
                run.began_empty = Some(quote());
            }
            if is_reconnected || has(&HAS_LEADER) || has(&OPENED) {
                run.signs.clear();
            }
        }
    }

    fn start(&mut self) {
        let run =
            std::mem::replace(&mut self.last, Run { stage: Stage::Starting, ..Run::default() });
        if run.is_telling() {
            self.earlier = Some(run);
        }
    }
}

impl Run {
    fn is_telling(&self) -> bool {
        self.stage == Stage::Serving || self.fatal.is_some() || !self.signs.is_empty()
    }

    /// The most specific symptom, and whether the log proves that the member did not serve at its end.
    #[must_use]
    pub fn symptom(&self) -> Option<(Symptom, &Quote, bool)> {
        let mut found = self.signs.iter().map(|(at, quote)| (&SIGNS[*at], quote));
        let (sign, quote) = found.find(|(sign, quote)| match (&self.fatal, sign.weight) {
            // An unknown fatal error is not explained by earlier trouble with the peers.
            (Some(fatal), Weight::Lasting) => fatal.line == quote.line,
            (None, Weight::Lasting) => {
                sign.symptom != Symptom::NoLeader || self.stage != Stage::Serving
            }
            _ => true,
        })?;
        let is_down = self.fatal.is_some()
            || match (sign.weight, self.stage) {
                (Weight::Lasting, stage) => matches!(stage, Stage::Starting | Stage::Leaderless),
                // A member survives some failed writes, and a journal may hide that a message is fatal.
                (_, Stage::Serving) => {
                    sign.symptom == Symptom::Removed || sign.symptom == Symptom::OutOfMemory
                }
                _ => true,
            };
        Some((sign.symptom, quote, is_down))
    }
}

impl Identity {
    fn learn(&mut self, line: &str) {
        let after = |mark: &str| Some(line.split_once(mark)?.1.trim_end());
        let word = |mark: &str| after(mark)?.split([' ', ',', '"']).next();
        let is_summary = line.contains("starting an etcd server");
        let summary = |name: &str| field(line, name).filter(|_| is_summary);
        let id = || {
            let known = line.split_once(" has already been bootstrapped").map(|it| it.0);
            known.and_then(|it| it.rsplit(' ').next()).or_else(|| word("starting member "))
        };
        let peer_url = word("\"initial-advertise-peer-urls\":[\"");
        for (slot, value) in [
            (&mut self.name, summary("name").or_else(|| after(": name = "))),
            (&mut self.id, field(line, "local-member-id").or_else(id)),
            (&mut self.peer_url, peer_url.or_else(|| word("initial advertise peer URLs = "))),
            (&mut self.data_dir, summary("data-dir").or_else(|| after(": data dir = "))),
            (&mut self.wal_dir, summary("wal-dir").or_else(|| after(": dedicated WAL dir = "))),
        ] {
            if slot.is_none() {
                *slot = value.filter(|it| !it.is_empty()).map(str::to_owned);
            }
        }
    }
}

/// Removes the envelope of Docker or the journal, colours, and the zero bytes that a crash or a
/// truncation leaves in a log.
fn plain(line: &str) -> String {
    let line = line.replace('\0', "");
    let is_wrapped = line.starts_with("{\"log\":") || line.contains("\"MESSAGE\"");
    let envelope =
        is_wrapped.then(|| serde_json::from_str::<serde_json::Value>(&line).ok()).flatten();
    let inner =
        envelope.as_ref().and_then(|it| it["log"].as_str().or_else(|| it["MESSAGE"].as_str()));
    let mut parts = inner.unwrap_or(&line).split("\x1b[");
    let first = parts.next();
    let rest = parts.map(|it| it.split_once(char::is_alphabetic).map_or("", |it| it.1));
    first.into_iter().chain(rest).collect()
}

/// The message and the error of a JSON line, or else the line. A long one keeps both of its ends.
fn message(line: &str) -> String {
    let json = line.find("{\"").and_then(|at| line.get(at..));
    let json = json.and_then(|it| serde_json::from_str::<serde_json::Value>(it).ok());
    let parts = json
        .iter()
        .flat_map(|it| ["msg", "error", "environment-variable"].map(|name| it[name].as_str()));
    let text = Vec::from_iter(parts.flatten()).join(": ");
    let text = Vec::from_iter(if text.is_empty() { line.trim() } else { &text }.chars());
    if text.len() <= QUOTE_CHARS_MAX {
        return String::from_iter(text);
    }
    let (head, tail) = (&text[..QUOTE_CHARS_MAX / 2], &text[text.len() - QUOTE_CHARS_MAX / 2..]);
    format!("{} ... {}", String::from_iter(head), String::from_iter(tail))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: &str = "I | etcdmain: etcd Version: 3.4.23";
    const SERVES: &str = "I | embed: ready to serve client requests";
    const PORT: &str = "C | etcdmain: listen tcp 127.0.0.1:2380: bind: address already in use";
    const REFUSED: &str =
        "W | rafthttp: health check for peer 1 could not connect: dial tcp: refused";

    fn verdict(lines: &[&str]) -> Option<(Symptom, u64, bool)> {
        let log = Log::read(format!("x {}", lines.join("\r\nx ")).as_bytes()).unwrap();
        log.last.symptom().map(|(symptom, quote, is_down)| (symptom, quote.line, is_down))
    }

    #[test]
    fn only_the_last_run_and_its_last_state_count() {
        assert_eq!(verdict(&[START, PORT]), Some((Symptom::PortInUse, 2, true)));
        assert_eq!(verdict(&[START, PORT, START, REFUSED, SERVES]), None);
        assert_eq!(verdict(&[SERVES, REFUSED]), Some((Symptom::PeerUnreachable, 2, false)));
        assert_eq!(verdict(&[SERVES, REFUSED, "peer 1 became active"]), None);
        assert_eq!(
            verdict(&[SERVES, "received terminated signal, shutting down...", REFUSED]),
            None
        );
        let lost = [SERVES, "raft.node: 2 lost leader 1 at term 3", REFUSED];
        assert_eq!(verdict(&lost), Some((Symptom::PeerUnreachable, 3, true)));
        let flag = "flag provided but not defined: -enable-v2";
        assert_eq!(verdict(&[START, PORT, flag]), Some((Symptom::UnknownFlag, 3, true)));
    }

    #[test]
    fn a_cause_wins_over_its_consequences_and_a_request_is_no_evidence() {
        let expired = "rejected connection: x509: certificate has expired or is not yet valid";
        let lines = [START, REFUSED, expired, "publish error: etcdserver: request timed out"];
        assert_eq!(verdict(&lines), Some((Symptom::CertificateExpired, 3, true)));
        let truncated = [START, "unexpected fault address 0x7f3a01400008", "fatal error: fault"];
        assert_eq!(verdict(&truncated), Some((Symptom::DataDamaged, 2, true)));
        assert_eq!(verdict(&[START, REFUSED, "panic: something new"]), None);
        assert_eq!(verdict(&["request \"key:\\\"crc mismatch\\\"\" took too long"]), None);
        assert_eq!(verdict(&["W | open x: no such file or directory"]), None);
    }

    #[test]
    fn an_empty_start_after_a_run_with_data_is_noticed() {
        let began = |lines: &[&str]| {
            Log::read(lines.join("\n").as_bytes()).unwrap().last.began_empty.map(|it| it.line)
        };
        let (node, stop) = ("starting an etcd-node", "received signal; shutting down");
        assert_eq!(began(&[node, SERVES, stop, node, "starting local member", SERVES]), Some(5));
        assert_eq!(began(&[node, SERVES, node, "restarting local member"]), None);
        assert_eq!(began(&[node, "starting local member", SERVES]), None);
    }

    #[test]
    fn endless_input_is_refused() {
        for byte in [0, b'\n'] {
            let endless = io::BufReader::new(io::repeat(byte));
            let error = Log::read_within(endless, 10, 100).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        }
        assert_eq!(
            Log::read_within("123456789\n".repeat(10).as_bytes(), 10, 100).unwrap().lines,
            10
        );
    }

    #[test]
    fn envelopes_and_colours_are_removed() {
        let line =
            r#"{"level":"fatal","msg":"failed","error":"open \"a\": no such file or directory"}"#;
        let utf16 =
            Vec::from_iter(format!("\u{feff}{line}\n").encode_utf16().flat_map(u16::to_le_bytes));
        for input in [
            serde_json::json!({ "log": line }).to_string().into_bytes(),
            serde_json::json!({ "MESSAGE": line }).to_string().into_bytes(),
            format!("\x1b[1;31metcd-1 |\x1b[0m {line}\x1b[0m\r\n").into_bytes(),
            utf16,
        ] {
            let log = Log::read(&*input).unwrap();
            let (symptom, quote, _) = log.last.symptom().unwrap();
            let text = "failed: open \"a\": no such file or directory";
            assert_eq!((symptom, &*quote.text), (Symptom::MissingFile, text));
        }
    }
}
