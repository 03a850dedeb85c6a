//! The operator's position in `top`, and the keys that change it. Pure.

use host::MemberReport;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::{clients::Busiest, logs::Log, theme::Theme};
use crate::{overview::Overview, ui::status_table::StatusView};

/// The data of one frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameData<'a> {
    pub(super) overview: &'a Overview,
    /// Present on the log page.
    pub(super) log: Option<&'a Log>,
    /// Present on the clients page.
    pub(super) clients: Option<&'a Busiest>,
    pub(super) theme: Theme,
    /// The options to add to suggested commands.
    pub(super) options: &'a StatusView,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Page {
    #[default]
    Summary,
    /// The output of `status`.
    Status,
    /// The output of `status` for the selected member.
    Details,
    Plan,
    Events,
    Clients,
    Log,
    Help,
}

#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) page: Page,
    /// The name of the selected member; the first member is selected if there is no such member.
    selected: String,
    /// Lines scrolled from the top, or from the end of a log. Drawing limits it to the content.
    pub(super) scroll: usize,
    /// The visible lines of the page, as last drawn.
    pub(super) page_lines: usize,
}

/// A key's effect outside the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Quit,
    Suspend,
    Repaint,
}

impl<'a> FrameData<'a> {
    pub(super) fn members(&self) -> &'a [MemberReport] {
        members(self.overview)
    }
}

impl View {
    pub(super) fn press(&mut self, key: KeyEvent, overview: &Overview) -> Option<Action> {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return match key.code {
                // Terminals send Ctrl-\ and Ctrl-4 as the same byte.
                KeyCode::Char('c' | '4') => Some(Action::Quit),
                KeyCode::Char('z') => Some(Action::Suspend),
                KeyCode::Char('l') => Some(Action::Repaint),
                _ => None,
            };
        }
        let screenful = self.page_lines.cast_signed();
        match key.code {
            KeyCode::Char('q') => return Some(Action::Quit),
            KeyCode::Esc | KeyCode::Backspace => self.toggle(Page::Summary),
            KeyCode::Enter | KeyCode::Char('d') => self.toggle(Page::Details),
            KeyCode::Char('s') => self.toggle(Page::Status),
            KeyCode::Char('p') => self.toggle(Page::Plan),
            KeyCode::Char('c') => self.toggle(Page::Clients),
            KeyCode::Char('e') => self.toggle(Page::Events),
            KeyCode::Char('l') => self.toggle(Page::Log),
            KeyCode::Char('?' | 'h') => self.toggle(Page::Help),
            KeyCode::Left | KeyCode::BackTab => self.select(-1, overview),
            KeyCode::Right | KeyCode::Tab => self.select(1, overview),
            KeyCode::Up | KeyCode::Char('k') => self.move_down(-1, overview),
            KeyCode::Down | KeyCode::Char('j') => self.move_down(1, overview),
            KeyCode::PageUp => self.scroll_down(-screenful),
            KeyCode::PageDown | KeyCode::Char(' ') => self.scroll_down(screenful),
            KeyCode::Home | KeyCode::Char('g') => self.scroll_down(-isize::MAX),
            KeyCode::End | KeyCode::Char('G') => self.scroll_down(isize::MAX),
            _ => {}
        }
        None
    }

    /// The position of the selected member.
    pub(super) fn selection(&self, members: &[MemberReport]) -> usize {
        members.iter().position(|member| member.name == self.selected).unwrap_or(0)
    }

    pub(super) fn selected_node<'a>(&self, overview: &'a Overview) -> Option<&'a str> {
        let members = members(overview);
        members.get(self.selection(members)).map(|member| member.name.as_str())
    }

    /// The node whose log is shown.
    pub(super) fn logged_node<'a>(&self, overview: &'a Overview) -> Option<&'a str> {
        self.selected_node(overview).filter(|_| self.page == Page::Log)
    }

    pub(super) fn is_scrolled(&self) -> bool {
        self.scroll > 0
    }

    fn toggle(&mut self, page: Page) {
        self.page = if self.page == page { Page::Summary } else { page };
        self.scroll = 0;
    }

    fn move_down(&mut self, lines: isize, overview: &Overview) {
        if self.page == Page::Summary {
            self.select(lines, overview);
        } else {
            self.scroll_down(lines);
        }
    }

    fn scroll_down(&mut self, lines: isize) {
        let lines = if self.page == Page::Log { -lines } else { lines };
        self.scroll = self.scroll.saturating_add_signed(lines);
    }

    /// Moves the selection by `step` members, wrapping around.
    fn select(&mut self, step: isize, overview: &Overview) {
        let members = members(overview);
        let next = (self.selection(members) + members.len()).saturating_add_signed(step);
        if let Some(at) = next.checked_rem(members.len()) {
            self.selected.clone_from(&members[at].name);
            self.scroll = 0;
        }
    }
}

fn members(overview: &Overview) -> &[MemberReport] {
    overview.status.value.as_ref().map_or_default(|report| report.members.as_slice())
}
