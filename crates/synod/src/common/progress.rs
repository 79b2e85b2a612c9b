//! Progress of a long command: a bar on a terminal, otherwise a line on standard error at intervals.

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::IsTerminal;
use std::ops::Deref;
use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// Interval between lines, if standard error is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(10);
/// Interval between redraws of the bar.
const DRAW_EVERY: Duration = Duration::from_millis(100);

/// Bars that are drawn on standard error.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Hides the bars while `print` writes to standard error.
pub fn suspend(print: impl FnOnce()) {
    BARS.suspend(print);
}

/// Progress of a command. Dropping it removes the bar.
pub struct Progress {
    bar: ProgressBar,
    /// Dropping it ends the thread that prints lines.
    _lines: Option<Sender<()>>,
}

impl Progress {
    /// Shows the progress towards `total` steps, which are called `unit`, as in "runs".
    pub fn new(total: u64, unit: &'static str) -> Progress {
        let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::hidden());
        let style = format!("{{bar:30}} {{pos}}/{{len}} {unit}, {{eta}} left  {{msg}}");
        bar.set_style(ProgressStyle::with_template(&style).expect("the template is well formed"));
        Progress::shown(bar, unit)
    }

    /// Shows that the command works on something of unknown length.
    pub fn spinner() -> Progress {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        bar.set_style(ProgressStyle::with_template("{spinner} {msg}").expect("the template is well formed"));
        Progress::shown(bar, "")
    }

    /// Sets the text beside the bar, which may quote keys or other programs.
    pub fn set_message(&self, message: impl AsRef<str>) {
        self.bar.set_message(crate::out::escape(message.as_ref().as_bytes(), &[]));
    }

    fn shown(bar: ProgressBar, unit: &'static str) -> Progress {
        if std::io::stderr().is_terminal() {
            let bar = BARS.add(bar);
            bar.enable_steady_tick(DRAW_EVERY);
            return Progress { bar, _lines: None };
        }
        let (end, ended) = channel();
        let seen = bar.clone();
        let begun = Instant::now();
        std::thread::spawn(move || {
            while ended.recv_timeout(LINE_EVERY) == Err(RecvTimeoutError::Timeout) {
                eprintln!("{}", line(&seen, unit, begun.elapsed()));
            }
        });
        Progress { bar, _lines: Some(end) }
    }
}

/// Returns the line that describes a bar.
fn line(bar: &ProgressBar, unit: &str, elapsed: Duration) -> String {
    let steps = bar.length().map(|total| format!("{} of {total} {unit}", bar.position()));
    let parts = [Some(format!("{} s", elapsed.as_secs())), steps, Some(bar.message())];
    let parts: Vec<String> = parts.into_iter().flatten().filter(|part| !part.is_empty()).collect();
    parts.join(", ")
}

impl Deref for Progress {
    type Target = ProgressBar;

    fn deref(&self) -> &ProgressBar {
        &self.bar
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_time_the_steps_and_the_message() {
        let bar = ProgressBar::hidden();
        bar.set_length(40);
        bar.set_position(12);
        bar.set_message("no failure");
        assert_eq!(line(&bar, "runs", Duration::from_secs(20)), "20 s, 12 of 40 runs, no failure");
        let spinner = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        spinner.set_message("a schedule for each decision");
        assert_eq!(line(&spinner, "", Duration::from_secs(9)), "9 s, a schedule for each decision");
    }
}
