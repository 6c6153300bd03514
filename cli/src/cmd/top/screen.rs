//! A terminal on which a text changes in its place.

use super::{Order, View};
use anyhow::{Context, Result};
use ratatui::{
    Terminal,
    backend::Backend,
    crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers},
    style::{Modifier, Style},
    text::Line,
    widgets::Paragraph,
};
use std::time::Duration;
use tokio::time::Instant;

/// The last line: what can be typed.
const KEYS: &str = "o b c: sort by operations, bytes, CPU   up, down: scroll   q: quit";

/// What a key does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Typed {
    Order(Order),
    Up,
    Down,
    End,
    Nothing,
}

/// Shows a view until the user ends it.
pub(super) fn show(view: &mut impl View, every: Duration) -> Result<()> {
    let prepared = ratatui::try_init().inspect_err(|_| drop(ratatui::try_restore())); // a part of it may be done
    let mut terminal = prepared.context("preparing the terminal; --json prints once")?;
    let ended = turns(&mut terminal, view, every);
    ratatui::restore();
    ended
}

fn turns(terminal: &mut ratatui::DefaultTerminal, view: &mut impl View, every: Duration) -> Result<()> {
    let (mut order, mut first) = (Order::default(), 0_u16);
    loop {
        let next = Instant::now() + every;
        loop {
            draw(terminal, &view.text(order), first)?;
            if !event::poll(next.saturating_duration_since(Instant::now()))? {
                break;
            }
            match typed(&event::read()?) {
                Typed::Order(by) => order = by,
                Typed::Up => first = first.saturating_sub(1),
                Typed::Down => first = first.saturating_add(1),
                Typed::End => return Ok(()),
                Typed::Nothing => {}
            }
        }
        view.look()?;
    }
}

fn typed(event: &Event) -> Typed {
    let Event::Key(KeyEvent { code, modifiers, kind: KeyEventKind::Press, .. }) = event else { return Typed::Nothing };
    match code {
        KeyCode::Char('c') if modifiers.contains(KeyModifiers::CONTROL) => Typed::End,
        KeyCode::Char('q') | KeyCode::Esc => Typed::End,
        KeyCode::Char('o') => Typed::Order(Order::Operations),
        KeyCode::Char('b') => Typed::Order(Order::Bytes),
        KeyCode::Char('c') => Typed::Order(Order::Cpu),
        KeyCode::Up => Typed::Up,
        KeyCode::Down => Typed::Down,
        _ => Typed::Nothing,
    }
}

/// Only what differs from the text before is sent to the terminal.
fn draw<B: Backend>(terminal: &mut Terminal<B>, text: &str, first: u16) -> Result<(), B::Error> {
    let lines: Vec<Line<'_>> = text.lines().chain(["", KEYS]).map(styled).collect();
    let page = Paragraph::new(lines).scroll((first, 0));
    terminal.draw(|frame| frame.render_widget(page, frame.area())).map(drop)
}

/// Titles of tables have no small letters.
fn styled(line: &str) -> Line<'_> {
    let is_title = line.chars().any(char::is_uppercase) && !line.chars().any(char::is_lowercase);
    let style = if is_title { Style::new().add_modifier(Modifier::BOLD) } else { Style::new() };
    Line::styled(line, style)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::backend::TestBackend;

    #[test]
    fn a_page_begins_where_the_user_has_scrolled_to() {
        let mut terminal = Terminal::new(TestBackend::new(6, 3)).unwrap();
        let mut seen = |first| {
            draw(&mut terminal, "one\nTWO\nthree\nfour\n", first).unwrap();
            terminal.backend().buffer().content.iter().map(|cell| cell.symbol()).collect::<String>()
        };
        assert_eq!(seen(0), "one   TWO   three ");
        assert_eq!(seen(1), "TWO   three four  ");
    }

    #[test]
    fn keys_order_and_end() {
        let key = |code, modifiers| typed(&Event::Key(KeyEvent::new(code, modifiers)));
        assert_eq!(key(KeyCode::Char('c'), KeyModifiers::NONE), Typed::Order(Order::Cpu));
        assert_eq!(key(KeyCode::Char('c'), KeyModifiers::CONTROL), Typed::End);
        assert_eq!(key(KeyCode::Char('q'), KeyModifiers::NONE), Typed::End);
        assert_eq!(key(KeyCode::Tab, KeyModifiers::NONE), Typed::Nothing);
        assert_eq!(typed(&Event::Resize(1, 1)), Typed::Nothing);
    }
}
