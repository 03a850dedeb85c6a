//! Renders `top` into a buffer, at many sizes and with unusual data.

use host::problem::{AdvisedCommand, Problem, ProblemCode, Remedy};
use std::fs::File;

use nix::{
    pty::{OpenptyResult, Winsize, openpty},
    sys::termios::tcgetattr,
};
use ratatui::{
    Terminal,
    backend::TestBackend,
    buffer::Buffer,
    crossterm::event::{KeyCode, KeyEvent},
    style::Color,
};

use super::{logs::Log, *};
use crate::{
    overview::{
        Overview,
        clients::ClientTable,
        tests::{events, overview, report},
    },
    ui::status_table::StatusView,
};

const THEME: Theme = Theme { has_colour: false, has_unicode: false };
/// The keys that open each page.
const PAGES: [&str; 8] = ["", "c", "s", "d", "p", "e", "l", "?"];

/// The screen after typing `keys`, with a frame drawn before each.
fn render(overview: &Overview, log: &Log, keys: &str, (width, height): (u16, u16)) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    let (mut view, options) = (View::default(), StatusView::default());
    let frame_data =
        FrameData { overview, log: Some(log), clients: None, theme: THEME, options: &options };
    for key in keys.chars() {
        terminal.draw(|frame| draw::draw(frame, frame_data, &mut view)).unwrap();
        view.press(KeyEvent::from(KeyCode::Char(key)), overview);
    }
    terminal.draw(|frame| draw::draw(frame, frame_data, &mut view)).unwrap().buffer.clone()
}

fn text(buffer: &Buffer) -> String {
    let rows = buffer.content.chunks(usize::from(buffer.area.width).max(1));
    let rows = rows.map(|row| row.iter().map(ratatui::buffer::Cell::symbol).collect::<String>());
    rows.map(|row| row.trim_end().to_owned() + "\n").collect()
}

fn log_of(text: &str) -> Log {
    let mut log = Log::default();
    log.append(text.as_bytes());
    log
}

#[test]
fn the_clients_page_shows_the_rows_and_what_they_omit() {
    let (overview, options) = (overview(report(), Vec::new(), 0), StatusView::default());
    let rows = vec![vec!["USER".to_owned()], vec!["web".to_owned()]];
    let busiest = Ok(ClientTable { rows, notes: vec!["n3".to_owned()] });
    let frame_data = FrameData {
        overview: &overview,
        log: None,
        clients: Some(&busiest),
        theme: THEME,
        options: &options,
    };
    let mut view = View::default();
    view.press(KeyEvent::from(KeyCode::Char('c')), &overview);
    let lines = pages::content(frame_data, &view, 80).lines;
    assert_eq!(lines.map(|line| line.to_string()).collect::<Vec<_>>(), ["note: n3", "USER", "web"]);
}

#[test]
fn the_summary_fits_80_by_24_in_ascii_without_colour() {
    let overview = overview(report(), events(&[("backup", "backup b is taken", "done")]), 0);
    let buffer = render(&overview, &Log::default(), "", (80, 24));
    let screen = text(&buffer);
    let desired = ["HEALTHY", "IDLE", "LAST 4s", "LAG", "REQ/S", "SYNC", "108.0 KiB", "10%"];
    for desired in
        desired.into_iter().chain(["10.0.34.18", "revisions 2 to 40", "b is taken", "quit"])
    {
        assert!(screen.contains(desired), "no {desired:?} in\n{screen}");
    }
    assert!(screen.is_ascii(), "{screen}");
    assert!(buffer.content.iter().all(|cell| (cell.fg, cell.bg) == (Color::Reset, Color::Reset)));
}

#[test]
fn no_page_shows_stale_data_as_healthy() {
    let stale = overview(report(), Vec::new(), 90_000);
    for keys in PAGES {
        for size in [(80, 24), (200, 50), (30, 5)] {
            let screen = text(&render(&stale, &Log::default(), keys, size));
            assert!(screen.contains("UNKNOWN"), "{screen}");
            assert!(!screen.to_lowercase().contains("healthy"), "{screen}");
        }
    }
}

#[test]
fn every_page_survives_any_size_and_removes_control_characters() {
    let odd = "a\x1b[2J\x07\r\u{9b}31m\u{202e}漢字".repeat(20);
    let mut report = report();
    (report.cluster, report.agent.host) = (odd.clone(), odd.clone());
    report.goal = Some(odd.clone().into());
    let codes = [ProblemCode::ChangePending, ProblemCode::HostWarning];
    agent::fixtures::set_findings(
        &mut report,
        codes.map(|it| Problem::of_cluster(it, &odd)).into(),
    );
    let member = &mut report.members[0];
    (member.name, member.state, member.health) =
        (odd.clone(), odd.clone().into(), odd.clone().into());
    (member.host, member.version, member.role) =
        (Some(odd.clone()), Some(odd.clone()), Some(odd.clone().into()));
    let overview = overview(report, events(&[("step", &odd, "begun")]), 0);
    let entry = serde_json::json!({ "ts": "2026-12-27T13:08:47Z", "level": odd, "msg": odd });
    let log = Log { error: Some(odd.clone()), ..log_of(&format!("{odd}\n{entry}")) };
    for keys in PAGES {
        for size in [(0, 0), (1, 1), (39, 12), (40, 12), (41, 13), (80, 24), (300, 80)] {
            let screen =
                text(&render(&overview, &log, &format!("{keys}Gg"), size)).replace('\n', "");
            assert!(!screen.contains(|it: char| it.is_control() || it == '\u{202e}'), "{screen:?}");
        }
    }
}

#[test]
fn the_selection_stays_visible_in_a_long_table() {
    let mut report = report();
    let member = |at| host::MemberReport { name: format!("m{at}"), ..report.members[0].clone() };
    report.members = (1..=30).map(member).collect();
    let screen = text(&render(&overview(report, Vec::new(), 0), &Log::default(), "k", (80, 24)));
    assert!(screen.contains("> m30") && screen.contains("of 30 shown"), "{screen}");
}

#[test]
fn a_log_shows_its_end_and_scrolls_back_to_its_start() {
    let lines: Vec<String> = (1..=100).map(|number| format!("line {number}.\n")).collect();
    let (overview, log) = (overview(report(), Vec::new(), 0), log_of(&lines.concat()));
    let shown = |keys| text(&render(&overview, &log, keys, (80, 24)));
    assert!(shown("l").contains("line 99.\n line 100."), "{}", shown("l"));
    assert!(shown("lg").contains("line 1.") && shown("lg").contains("paused"), "{}", shown("lg"));
    assert!(!shown("lgj").contains("line 1."));
    assert_eq!(shown("lgG"), shown("l"));
}

#[test]
fn a_log_is_bounded_and_joins_split_lines() {
    let mut log = log_of("one\ntw");
    log.append(b"o\n");
    assert_eq!(log.lines, [b"one".to_vec(), b"two".to_vec(), Vec::new()]);
    log.append("x\n".repeat(5000).as_bytes());
    log.append(&[b'y'; 3000]);
    log.append(&[b'y'; 3000]);
    assert_eq!((log.lines.len(), log.lines.back().unwrap().len()), (1000, 4096));
}

#[test]
fn a_json_log_line_is_shown_as_text() {
    let line =
        r#"{"level":"warn","ts":"2026-12-27T13:08:47.5Z","caller":"a:1","msg":"slow","took":3}"#;
    let screen = text(&render(&overview(report(), Vec::new(), 0), &log_of(line), "l", (80, 24)));
    assert!(screen.contains(" 12-27 13:08:47 warn  slow took=3\n"), "{screen}");
}

#[test]
fn an_advised_command_selects_the_same_cluster_and_is_never_cut() {
    let mut report = report();
    report.set_next(Remedy::run("recover", AdvisedCommand::Recover { lost: Vec::new() }));
    let overview = overview(report, Vec::new(), 0);
    let mut options = StatusView::default();
    options.invocation.context = Some("prod".to_owned());
    let frame_data = FrameData {
        overview: &overview,
        log: None,
        clients: None,
        theme: THEME,
        options: &options,
    };
    let screen = |width| {
        let mut terminal = Terminal::new(TestBackend::new(width, 24)).unwrap();
        text(
            terminal
                .draw(|frame| draw::draw(frame, frame_data, &mut View::default()))
                .unwrap()
                .buffer,
        )
    };
    assert!(screen(80).contains("etcd-manager recover --context prod\n"), "{}", screen(80));
    assert!(!screen(44).contains("etcd-manager recover"), "{}", screen(44));
}

/// Runs itself again on a pseudo-terminal, where a background thread panics.
#[test]
#[expect(clippy::disallowed_methods, reason = "the panic needs a process of its own")]
fn a_panic_restores_the_terminal_before_its_message() {
    const CHILD: &str = "TOP_TEST_CHILD";
    if std::env::var_os(CHILD).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _context = runtime.enter();
        let mut screen = Screen::start(terminal::block_stop_signal().unwrap()).unwrap();
        screen.draw(|_| {}).unwrap();
        assert!(std::thread::spawn(|| panic!("the expected panic")).join().is_err());
        assert!(screen.draw(|_| {}).is_err());
        return;
    }
    let size = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
    let OpenptyResult { master, slave } = openpty(Some(&size), None).unwrap();
    let before = tcgetattr(&master).unwrap().local_flags;
    let name = "commands::top::tests::a_panic_restores_the_terminal_before_its_message";
    let mut child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(CHILD, "1")
        .stdin(slave.try_clone().unwrap())
        .stdout(slave.try_clone().unwrap())
        .stderr(slave)
        .spawn()
        .unwrap();
    let (mut master, mut output) = (File::from(master), Vec::new());
    // The end of a terminal's output is an error.
    drop(std::io::copy(&mut master, &mut output));
    let output = String::from_utf8_lossy(&output);
    assert!(child.wait().unwrap().success(), "{output}");
    let order = ["\x1b[?1049h", "\x1b[?1049l\x1b[?25h", "the expected panic"];
    let order = order.map(|text| output.find(text).expect(text));
    assert!(order.is_sorted(), "{output:?}");
    assert_eq!(tcgetattr(&master).unwrap().local_flags, before);
}
