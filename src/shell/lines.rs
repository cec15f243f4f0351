//! Reads input lines from a terminal, with editing and history, or from a file or pipe.

use std::io::{self, BufRead, IsTerminal, Read};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

use rustyline::config::{Behavior, BellStyle, ColorMode, CompletionType};
use rustyline::error::ReadlineError;
use rustyline::history::MemHistory;
use rustyline::{Config, Editor};

use super::complete::{ClusterNames, Completion};
use super::history::{self, History};
use super::words::{Continuation, unfinished};
use crate::cli::output;

/// Maximum length of a line in bytes: twice that of the largest value in hexadecimal digits.
pub(super) const LINE_LIMIT: usize = 1 << 20;

const CONTINUATION_PROMPT: &str = "> ";

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Line {
    Text(String),
    /// More than [`LINE_LIMIT`] bytes; the whole line was skipped.
    TooLong,
    /// Not UTF-8.
    NotText,
    /// Ctrl-C: the line is dropped.
    Interrupted,
    /// Ctrl-D, or the end of the file.
    End,
}

pub(super) struct LineReader {
    // Both channels have a capacity of one: there is never more than one request.
    prompts: mpsc::Sender<String>,
    lines: mpsc::Receiver<io::Result<Line>>,
    interactive: bool,
    count: u64,
    /// The terminal's settings at the start, which are restored on drop.
    original_termios: Option<Termios>,
}

impl LineReader {
    /// Lines of standard input, read by a separate thread because a read from a terminal cannot be cancelled.
    pub(super) fn open(grammar: clap::Command, names: ClusterNames) -> LineReader {
        let (prompts, mut requests) = mpsc::channel::<String>(1);
        let (sender, lines) = mpsc::channel(1);
        let interactive = io::stdin().is_terminal();
        let original_termios = if interactive { tcgetattr(io::stdin()).ok() } else { None };
        std::thread::spawn(move || {
            let mut source = if interactive { Source::terminal(grammar, names) } else { Source::Stream };
            while let Some(prompt) = requests.blocking_recv() {
                let line = source.read(&prompt);
                if sender.blocking_send(line).is_err() {
                    return;
                }
            }
        });
        LineReader { prompts, lines, interactive, count: 0, original_termios }
    }

    pub(super) fn interactive(&self) -> bool {
        self.interactive
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// The next command: a line, and those that continue it.
    ///
    /// # Errors
    /// If standard input fails.
    pub(super) async fn next(&mut self, prompt: &str) -> io::Result<Line> {
        let mut text = match self.next_line(prompt).await? {
            Line::Text(text) => text,
            other => return Ok(other),
        };
        let mut open = unfinished(&text);
        while let Some(Continuation { opening, .. }) = open {
            let line = match self.next_line(CONTINUATION_PROMPT).await? {
                Line::Text(line) => line,
                Line::End => break,
                Line::Interrupted => return Ok(Line::Interrupted),
                unreadable => {
                    // The quote may or may not end here, so no later line can be trusted to be a command.
                    while !self.interactive && self.next_line("").await? != Line::End {}
                    return Ok(unreadable);
                }
            };
            open = unfinished(&format!("{opening}{line}"));
            if text.len() <= LINE_LIMIT {
                text.extend(["\n", &line]);
            }
        }
        Ok(if text.len() > LINE_LIMIT { Line::TooLong } else { Line::Text(text) })
    }

    async fn next_line(&mut self, prompt: &str) -> io::Result<Line> {
        self.count += 1;
        if self.prompts.send(prompt.to_owned()).await.is_err() {
            return Ok(Line::End);
        }
        self.lines.recv().await.unwrap_or(Ok(Line::End))
    }
}

impl Drop for LineReader {
    /// Restores the terminal if the program ends while a line is being edited.
    fn drop(&mut self) {
        if let Some(termios) = &self.original_termios {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, termios);
        }
    }
}

enum Source {
    Terminal(Box<Terminal>),
    Stream,
}

struct Terminal {
    editor: Editor<Completion, MemHistory>,
    // None if it cannot be stored.
    history: Option<History>,
}

impl Source {
    /// Lines with editing, or plain ones if the terminal does not support it.
    fn terminal(grammar: clap::Command, names: ClusterNames) -> Source {
        match Terminal::open(grammar, names) {
            Ok(terminal) => Source::Terminal(Box::new(terminal)),
            Err(error) => {
                output::remark(format!("cannot start the line editor: {error}"));
                Source::Stream
            }
        }
    }

    fn read(&mut self, prompt: &str) -> io::Result<Line> {
        match self {
            Source::Terminal(terminal) => terminal.read(prompt),
            Source::Stream => read_bounded_line(&mut io::stdin().lock()),
        }
    }
}

impl Terminal {
    fn open(grammar: clap::Command, names: ClusterNames) -> rustyline::Result<Terminal> {
        let config = Config::builder()
            .max_history_size(history::LINES_LIMIT)?
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .bell_style(BellStyle::None)
            .color_mode(ColorMode::Disabled)
            // Standard output is for the output of commands.
            .behavior(Behavior::PreferTerm)
            .build();
        let memory = MemHistory::with_config(&config);
        let mut editor = Editor::with_history(config, memory)?;
        editor.set_helper(Some(Completion::new(grammar, names)));
        let opened = history::default_path().map(|path| (History::open(&path), path));
        let history = match opened {
            Some((Ok((history, lines)), _)) => {
                for line in lines {
                    editor.add_history_entry(line)?;
                }
                Some(history)
            }
            Some((Err(error), path)) => {
                output::remark(format!("warning: cannot use the history file {}: {error}", path.display()));
                None
            }
            None => None,
        };
        Ok(Terminal { editor, history })
    }

    fn read(&mut self, prompt: &str) -> io::Result<Line> {
        let line = match self.editor.readline(prompt) {
            Ok(line) => line,
            Err(ReadlineError::Eof) => return Ok(Line::End),
            Err(ReadlineError::Interrupted) => return Ok(Line::Interrupted),
            Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => return Ok(Line::NotText),
            Err(ReadlineError::Io(error)) => return Err(error),
            Err(other) => return Err(io::Error::other(other)),
        };
        if line.len() > LINE_LIMIT {
            return Ok(Line::TooLong);
        }
        if history::is_kept(&line) {
            // The shell continues without an error message, because history is only a convenience.
            let _ = self.editor.add_history_entry(line.as_str());
            if let Some(Err(error)) = self.history.as_mut().map(|history| history.add(&line)) {
                output::remark(format!("warning: cannot write the history file: {error}"));
                self.history = None;
            }
        }
        Ok(Line::Text(line))
    }
}

/// A line of any length from a stream, in bounded memory.
fn read_bounded_line(stream: &mut impl BufRead) -> io::Result<Line> {
    let mut bytes = Vec::new();
    // One more byte for the line feed.
    stream.by_ref().take(LINE_LIMIT as u64 + 1).read_until(b'\n', &mut bytes)?;
    if bytes.is_empty() {
        return Ok(Line::End);
    }
    if bytes.last() == Some(&b'\n') {
        bytes.pop();
        if bytes.last() == Some(&b'\r') {
            bytes.pop();
        }
    } else if bytes.len() > LINE_LIMIT {
        stream.skip_until(b'\n')?;
        return Ok(Line::TooLong);
    }
    // Files from Windows begin with a byte order mark; if several were concatenated, there are more in the middle.
    let text = String::from_utf8(bytes).map(|text| text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text));
    Ok(text.map_or(Line::NotText, Line::Text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(mut bytes: &[u8]) -> Vec<Line> {
        let mut lines = Vec::new();
        loop {
            match read_bounded_line(&mut bytes).unwrap() {
                Line::End => return lines,
                line => lines.push(line),
            }
        }
    }

    #[test]
    fn a_line_at_the_limit_is_read_and_one_byte_more_is_passed_over() {
        let text = |text: &str| Line::Text(text.to_owned());
        let most = "x".repeat(LINE_LIMIT);
        assert_eq!(all(format!("{most}\nget a\n").as_bytes()), [text(&most), text("get a")]);
        assert_eq!(all(format!("{most}x\nget a\n").as_bytes()), [Line::TooLong, text("get a")]);
        assert_eq!(all(format!("{most}{most}{most}").as_bytes()), [Line::TooLong]);
        assert_eq!(all(most.as_bytes()), [text(&most)]);
    }

    #[test]
    fn the_last_line_needs_no_newline_and_invalid_utf8_is_reported() {
        let text = |text: &str| Line::Text(text.to_owned());
        assert_eq!(all(b"a\r\n\nb"), [text("a"), text(""), text("b")]);
        assert_eq!(all(b"\xff\na"), [Line::NotText, text("a")]);
        assert_eq!(all(b"\xef\xbb\xbfa\r\nb"), [text("a"), text("b")]);
    }
}
