//! `synod check`: decides which consistency models a recorded history satisfies.

mod model;

pub use model::Model;

use crate::common::arguments::size;
use crate::common::runtime::{asked_to_stop, block_on};
use clap::Args;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use synod_check::answer::Answer;
use synod_check::history::History;
use synod_check::judge::{self, Consistency, Criteria, Judgement, Object};
use synod_check::linearizable::{Limits, OUT_OF_MEMORY, STOPPED};
use synod_check::model::Program;
use synod_check::report;
use synod_check::{BYTES_MAX, Error, ReadLimits, import, picture};
use synod_server::parse_duration;

/// Maximum size of a decompressed history in bytes: 64 GiB. A larger one is refused.
const UNPACKED_BYTES_MAX: u64 = 64 << 30;

pub const EXAMPLE: &str = "\
Examples:
  # Record a history, and check it against all models
  synod test synod --workload keyspace-linearizable --faults none --for 2s \\
    --history history.jsonl
  synod check history.jsonl
  # One model, with a page that explains a violation
  synod check history.jsonl --model linearizable --html why.html
  # In CI
  synod check history.jsonl --require sequential --junit report.xml
  # Your own data type, with a model in any language (docs/how-to/checking.md)
  synod check examples/own-model/valid.jsonl \\
    --model-command 'python3 examples/own-model/model.py'

Formats: Synod's JSON lines (docs/reference/history-format.md); history.edn and
history.txt of Jepsen and Maelstrom, the same in JSON, and Jepsen's logs;
Porcupine's key-value logs; lines of the form r(key,value,session,txn); dbcop's
JSON. Files may be compressed with gzip or zstd.

Models: docs/reference/consistency-models.md

Exit codes:
  0  the required model holds: --require, or else --model, or else the
     strongest model of the object (eventual for a set or a counter with final
     reads, ordered for a log or a queue with a drain)
  1  it does not hold
  2  undecided: a limit of time or memory was reached, or the history shows too
     little, for example because no read succeeded
  3  the input or the options are invalid, or --model-command has failed";

/// Exit code if the required model holds.
const VALID: u8 = 0;

pub(crate) const INVALID: u8 = 1;

pub(crate) const UNKNOWN: u8 = 2;

/// Exit code if the input or the flags cannot be used. `main` returns it for flags that clap rejects.
pub const UNUSABLE: u8 = 3;

/// Time after `--time-max` in which a check can still end by itself. Then its last result is reported.
const STOP_TIMEOUT: Duration = Duration::from_millis(250);

/// Counting anomalies ends after `--time-max` divided by this.
const COUNTING_DIVISOR: u32 = 20;

/// Stack of the thread that reads and judges, as large as that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Options of `synod check`.
#[derive(Args, Clone, Debug)]
pub struct Check {
    /// File with the history; - for standard input. The format is detected from the content
    pub file: PathBuf,
    /// Check only this model, such as linearizable, sequential, causal or serializable [default: all]
    #[arg(long, value_name = "MODEL")]
    pub model: Option<String>,
    /// Type of the object in the history, such as kv, queue or list-append [default: guessed from the
    /// operations]
    #[arg(long, value_name = "OBJECT")]
    pub object: Option<String>,
    /// Shell command that runs your own model of the object, instead of a built-in one
    #[arg(long, value_name = "COMMAND", conflicts_with = "object")]
    pub model_command: Option<String>,
    /// Sum that the balances of a bank must have [default: that of the header, or of the first read]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pub total: Option<i64>,
    /// Allow negative balances in a bank. Jepsen's histories forbid them by default
    #[arg(long)]
    pub allow_overdraft: bool,
    #[command(flatten)]
    pub judging: Judging,
}

/// Requirements, limits and reports of a check.
#[derive(Args, Clone, Debug)]
pub struct Judging {
    /// Model that is decided first and determines the exit code
    #[arg(long, value_name = "MODEL")]
    pub require: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// File for a JUnit report
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// HTML file for an explanation with a diagram
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Time limit for reading the history and checking all its models
    #[arg(long = "time-max", value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub time: Duration,
    /// Memory limit of the history and its check
    #[arg(long, value_name = "SIZE", default_value = "2GiB", value_parser = size)]
    pub memory_max: usize,
}

/// Judges the history and returns the exit code.
pub fn run(options: &Check) -> ExitCode {
    ExitCode::from(check(options).unwrap_or_else(|problem| {
        eprintln!("synod: {problem}");
        UNUSABLE
    }))
}

/// Opens a file, or standard input if the path is `-`.
fn open(path: &Path) -> Result<Box<dyn BufRead>, String> {
    if path.as_os_str() == "-" {
        return Ok(Box::new(BufReader::new(std::io::stdin())));
    }
    let file = File::open(path).map_err(|error| format!("Cannot read {}: {error}.", path.display()))?;
    Ok(Box::new(BufReader::with_capacity(1 << 20, file)))
}

/// Latest result of the thread that reads and judges.
enum Progress {
    /// Reason why no model was decided.
    Undecided(String),
    Judged {
        history: Arc<History>,
        format: String,
        judgement: Judgement,
        started: Instant,
    },
}

/// Reads and judges on another thread, so that neither a silent pipe nor a long step exceeds `--time-max`.
fn check(options: &Check) -> Result<u8, String> {
    let judging = &options.judging;
    let began = Instant::now();
    let model = named(options.model.as_deref(), "model", Consistency::named, Consistency::names)?;
    let object = named(options.object.as_deref(), "object", Object::named, Object::names)?;
    // Reports a mistake in the flags before a long file is read.
    let required = required(judging)?.or(model);
    let start = |command: &String| Model::start(&["sh".into(), "-c".into(), command.clone()]).map(Arc::new);
    let program = options.model_command.as_ref().map(start).transpose()?;
    if program.is_some() {
        exit_when_interrupted(program.as_ref());
    }
    let shown = options.file.display().to_string();
    let subject = Subject { shown, object, program, model, ..Subject::default() };
    let (sender, results) = channel();
    let work = {
        let options = options.clone();
        let subject = subject.clone();
        move || read_and_judge(&options, &subject, began, &sender)
    };
    let worker = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(work);
    let worker = worker.map_err(|error| format!("Cannot start a thread: {error}."))?;
    let mut latest = Progress::Undecided(format!("{STOPPED} while reading"));
    loop {
        match results.recv_timeout(judging.time.saturating_add(STOP_TIMEOUT).saturating_sub(began.elapsed()))
        {
            Ok(progress) => latest = progress,
            Err(RecvTimeoutError::Timeout) => break,
            Err(RecvTimeoutError::Disconnected) => {
                worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                break;
            }
        }
    }
    if let Some(waited) = subject.program.as_ref().and_then(|program| program.kill()) {
        return Err(format!(
            "The model had not answered for {waited:.1?} when --time-max ran out. Does it flush its output?"
        ));
    }
    match latest {
        Progress::Undecided(why) => {
            undecided(&subject.shown, &naming_limits(&why, judging), judging, required)
        }
        Progress::Judged { history, format, judgement, started } => {
            let subject = Subject { format: Some(format), ..subject };
            let decision = conclude(&history, judgement, &subject, judging, started)?;
            // The program ends now. Freeing a long history piece by piece would only delay that.
            std::mem::forget(history);
            Ok(decision.print(judging))
        }
    }
}

/// Ends the program at Ctrl-C or SIGTERM. A model has its own process group, so it must be killed first.
pub(crate) fn exit_when_interrupted(program: Option<&Arc<Model>>) {
    let program = program.map(Arc::downgrade).unwrap_or_default();
    std::thread::spawn(move || {
        block_on(asked_to_stop());
        if let Some(program) = program.upgrade() {
            program.kill();
        }
        std::process::exit(UNKNOWN.into());
    });
}

fn read_and_judge(
    Check { file, judging, total, allow_overdraft, .. }: &Check,
    subject: &Subject,
    began: Instant,
    results: &Sender<Progress>,
) -> Result<(), String> {
    // Ignore send errors: the receiver has stopped waiting.
    let send = |progress| drop(results.send(progress));
    let input = synod_check::unpacked(open(file)?, UNPACKED_BYTES_MAX);
    let input = input.map_err(|error| format!("{}: {error}", subject.shown))?;
    let limits = ReadLimits { bytes_max: judging.memory_max, ..ReadLimits::default() };
    let read = if subject.program.is_some() { import::verbatim } else { import::any };
    let (mut history, format) = match read(input, limits) {
        Ok((history, format)) => (history, format!("{format:?}").to_lowercase()),
        Err(Error::TooLarge { line, limit: BYTES_MAX, .. }) => {
            send(Progress::Undecided(format!("line {line}: {OUT_OF_MEMORY} while reading")));
            return Ok(());
        }
        Err(error) => return Err(format!("{}: {error}", subject.shown)),
    };
    history.header.more.extend(total.map(|total| ("total".to_owned(), total.into())));
    history.header.more.extend(allow_overdraft.then(|| ("overdraft".to_owned(), true.into())));
    let history = Arc::new(history);
    send(Progress::Undecided(format!("{STOPPED} before the first verdict")));
    let started = Instant::now();
    let mut progress = |judgement| {
        send(Progress::Judged { history: history.clone(), format: format.clone(), judgement, started })
    };
    judged(&history, subject, judging, began, &mut progress).map(progress)
}

/// Tells that a limit was reached before there was a judgement, and returns the exit code.
fn undecided(shown: &str, why: &str, judging: &Judging, required: Option<Consistency>) -> Result<u8, String> {
    // The reports of an earlier run must not stay.
    write(judging.html.as_deref(), || {
        picture::page(shown, &format!("<p>unknown: {}", report::escaped(why)))
    })?;
    write(judging.junit.as_deref(), || report::junit_undecided(shown, why))?;
    if judging.json {
        print_text(&format!(
            "{}\n",
            serde_json::json!({"unknown": format!("{shown}: {why}"), "exit": UNKNOWN})
        ));
        return Ok(UNKNOWN);
    }
    print_text(&format!("{shown}: {why}\n"));
    if let Some(required) = required {
        print_text(&format!("unknown: {required} was required\n"));
    }
    Ok(UNKNOWN)
}

pub(crate) fn required(judging: &Judging) -> Result<Option<Consistency>, String> {
    named(judging.require.as_deref(), "model", Consistency::named, Consistency::names)
}

/// Description of a history, and what to decide about it.
#[derive(Clone, Default)]
pub struct Subject {
    /// Name of the history in reports.
    pub shown: String,
    /// Format of the file, if the history was read from one.
    pub format: Option<String>,
    /// Object that the history is of. `None`: take it from the header, or guess.
    pub object: Option<Object>,
    /// A user's model of the object. It replaces `object`.
    pub program: Option<Arc<Model>>,
    /// The only model to decide. `None`: all models of the object.
    pub model: Option<Consistency>,
    /// Reason why the history cannot show that a model holds. It can still show a violation.
    pub inconclusive: Option<String>,
}

/// A judgement with its exit code and its reports.
pub struct Decision {
    /// Verdicts for all models.
    pub judgement: Judgement,
    /// Exit code.
    pub code: u8,
    /// Report for `--json`.
    pub json: serde_json::Value,
    /// Report for people.
    pub text: String,
}

impl Decision {
    /// Prints the report, and returns the exit code.
    fn print(self, judging: &Judging) -> u8 {
        print_text(&if judging.json { format!("{}\n", self.json) } else { self.text });
        self.code
    }
}

/// Judges a history, and writes the files of `--junit` and `--html`.
pub(crate) fn decide(history: &History, asked: &Subject, judging: &Judging) -> Result<Decision, String> {
    let began = Instant::now();
    conclude(history, judged(history, asked, judging, began, &mut drop)?, asked, judging, began)
}

/// Decides the models and counts the anomalies. `progress` receives the judgement before each further step.
fn judged(
    history: &History,
    asked: &Subject,
    judging: &Judging,
    began: Instant,
    progress: &mut dyn FnMut(Judgement),
) -> Result<Judgement, String> {
    let program = asked.program.as_deref().map(|program| program as &dyn Program);
    let criteria =
        Criteria { object: asked.object, program, model: asked.model, required: required(judging)? };
    // A history without operations would satisfy every model.
    if history.operations.is_empty() {
        let shown = &asked.shown;
        let events = history.events();
        return Err(format!(
            "{shown}: the history has no operations (events read: {events}). Check its recorder."
        ));
    }
    let limits =
        Limits { bytes_max: judging.memory_max.saturating_sub(history.bytes()), ..Limits::default() };
    let until = |end: Duration| move || began.elapsed() >= end;
    // The anomalies of the required model are counted before the other models can use up the time.
    let mut anomalies: Option<judge::Anomalies> = None;
    let mut count = |judgement: &mut Judgement, progress: &mut dyn FnMut(Judgement)| {
        if anomalies.is_none() && judgement.verdict().is_some_and(|finding| finding.answer.is_no()) {
            progress(judgement.clone());
            let end = judging.time.min(began.elapsed() + judging.time / COUNTING_DIVISOR);
            judgement.count_anomalies(history, &limits, &mut until(end));
            anomalies = judgement.anomalies.take();
        }
        judgement.anomalies.clone_from(&anomalies);
    };
    let mut step = |mut judgement: Judgement| {
        count(&mut judgement, progress);
        progress(judgement);
    };
    let judgement = judge::decide(history, criteria, &limits, &mut until(judging.time), Some(&mut step));
    let mut judgement = judgement.map_err(|error| {
        let advice = match error {
            Error::UnknownObject { .. } => ". Set --object, or --model-command for a model of your own.",
            Error::Model { .. } => ". See docs/how-to/checking.md#checking-your-own-data-type.",
            _ => "",
        };
        format!("{}: {error}{advice}", asked.shown)
    })?;
    count(&mut judgement, progress);
    Ok(judgement)
}

/// Creates the reports of a judgement, and writes those that are files.
fn conclude(
    history: &History,
    mut judgement: Judgement,
    Subject { shown, format, inconclusive, .. }: &Subject,
    judging: &Judging,
    started: Instant,
) -> Result<Decision, String> {
    let millis = started.elapsed().as_secs_f64() * 1e3;
    let required = judgement.required;
    if let Some(why) = inconclusive {
        judgement.mark_inconclusive(why);
    }
    for finding in &mut judgement.findings {
        if let Answer::Unknown(why) = &mut finding.answer {
            *why = naming_limits(why, judging);
        }
    }
    let (code, verdict) = match judgement.verdict().map(|finding| &finding.answer) {
        Some(Answer::Yes(_)) => (VALID, "valid"),
        Some(Answer::No(_)) => (INVALID, "invalid"),
        Some(Answer::Unknown(_)) | None => (UNKNOWN, "unknown"),
    };
    write(judging.html.as_deref(), || picture::html(history, &judgement, shown))?;
    write(judging.junit.as_deref(), || report::junit(&judgement, shown, &[required]))?;
    let mut json = report::json(history, &judgement);
    json["file"] = shown.as_str().into();
    json["format"] = format.as_deref().into();
    json["millis"] = millis.into();
    json["exit"] = code.into();
    let models = report::text(&judgement);
    let text =
        format!("{shown}: {models}{verdict}: {required} was required ({millis:.1} ms after reading)\n");
    Ok(Decision { judgement, code, json, text })
}

/// Names the option of each limit that stopped a check.
fn naming_limits(why: &str, judging: &Judging) -> String {
    let time = format!("the {:?} of `--time-max` ran out", judging.time);
    let memory = format!("the memory limit of `--memory-max {}MiB` was reached", judging.memory_max >> 20);
    why.replace(STOPPED, &time).replace(OUT_OF_MEMORY, &memory)
}

/// Prints, and ignores errors: a closed pipe (`| head`) does not change the verdict.
fn print_text(text: &str) {
    print!("{text}");
}

fn named<T, N: Iterator<Item = &'static str>>(
    name: Option<&str>,
    what: &str,
    of: fn(&str) -> Option<T>,
    names: fn() -> N,
) -> Result<Option<T>, String> {
    let Some(name) = name else { return Ok(None) };
    let known =
        || format!("There is no {what} {name:?}. Use one of {}.", names().collect::<Vec<_>>().join(", "));
    of(name).map(Some).ok_or_else(known)
}

/// Writes a report if its option is set.
fn write(path: Option<&Path>, text: impl FnOnce() -> String) -> Result<(), String> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, text()).map_err(|error| format!("Cannot write {}: {error}.", path.display()))
}
