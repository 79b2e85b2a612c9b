//! `synod check`: decides which consistency models a recorded history satisfies.

mod unpack;

use clap::Args;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use synod_check::answer::Answer;
use synod_check::history::History;
use synod_check::judge::{Consistency, Judgement, NOTHING_SUCCEEDED, Object, judge};
use synod_check::linearizable::{Limits, OUT_OF_MEMORY, STOPPED};
use synod_check::report::{self, counted};
use synod_check::stream::{FollowLimits, Follower, Standing};
use synod_check::{BYTES_MAX, Error, ReadLimits, import, picture};
use synod_server::parse_duration;

pub const EXAMPLE: &str = "\
Examples:
  # A history with recorded clients of a cluster, and all of its models
  synod probe --for 2s --history history.jsonl
  synod check history.jsonl
  # One model, with a page that explains a violation
  synod check history.jsonl --model linearizable --html why.html
  # For a build server
  synod check history.jsonl --require sequential --junit report.xml
  # While the history is being recorded
  synod check history.jsonl --follow --idle 1s

Formats: Synod's JSON lines (docs/history-format.md); history.edn and history.txt
of Jepsen and Maelstrom, the same in JSON, and Jepsen's logs; Porcupine's
key-value logs; lines of the form r(key,value,session,txn); dbcop's JSON. Files
may be compressed with gzip or zstd. Models: docs/checking.md.

Exit codes:
  0  the required model holds: --require, or else --model, or else the
     strongest model of the object
  1  it does not hold
  2  undecided: a limit of time or memory was reached, or the history shows too
     little, for example because no operation succeeded
  3  the input or the options are invalid";

/// Exit code if the required model holds.
const VALID: u8 = 0;

const INVALID: u8 = 1;

const UNKNOWN: u8 = 2;

/// Exit code if the input or the flags cannot be used. `main` returns it for flags that clap rejects.
pub const UNUSABLE: u8 = 3;

/// Polling interval of a followed file.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

/// Options of `synod check`.
#[derive(Args, Debug)]
pub struct Check {
    /// File with the history; - for standard input. The format is detected from the content
    pub file: PathBuf,
    /// Only model to check, such as linearizable, sequential, causal or serializable [default: all]
    #[arg(long, value_name = "MODEL")]
    pub model: Option<String>,
    /// Type of the object in the history, such as kv, queue or list-append [default: guessed from the
    /// operations]
    #[arg(long, value_name = "OBJECT")]
    pub object: Option<String>,
    #[command(flatten)]
    pub judging: Judging,
    /// Check linearizability while the file grows, in bounded memory
    #[arg(long, conflicts_with_all = ["model", "object", "require", "json", "junit", "html"])]
    pub follow: bool,
    /// Time without new lines after which --follow ends [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "follow")]
    pub idle: Option<Duration>,
}

/// Requirements, limits and reports of a check.
#[derive(Args, Debug)]
pub struct Judging {
    /// Model that determines the exit code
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
    /// Time limit of the check
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub time: Duration,
    /// Memory limit of the history and its check, in MiB
    #[arg(long, value_name = "MIB", default_value_t = 2048)]
    pub memory_mib: usize,
}

impl Judging {
    fn memory_bytes(&self) -> usize {
        self.memory_mib.saturating_mul(1 << 20)
    }
}

/// Judges the history and returns the exit code.
pub fn run(options: &Check) -> ExitCode {
    let judged = if options.follow { follow(options) } else { check(options) };
    ExitCode::from(judged.unwrap_or_else(|problem| {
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

fn check(options: &Check) -> Result<u8, String> {
    let shown = options.file.display().to_string();
    let model = named(options.model.as_deref(), "model", Consistency::named, Consistency::names)?;
    let object = named(options.object.as_deref(), "object", Object::named, Object::names)?;
    // Reports a mistake in the flags before a long file is read.
    required(&options.judging)?;
    let input = unpack::unpacked(open(&options.file)?, unpack::UNPACKED_BYTES_MAX);
    let input = input.map_err(|error| format!("{shown}: {error}"))?;
    let limits = ReadLimits { bytes_max: options.judging.memory_bytes(), ..ReadLimits::default() };
    let (history, format) = match import::any(input, limits) {
        Ok(read) => read,
        Err(Error::TooLarge { line, limit: BYTES_MAX, .. }) => {
            return Ok(too_large(&format!("{shown}: line {line}"), &options.judging, model));
        }
        Err(error) => return Err(format!("{shown}: {error}")),
    };
    let format = Some(format!("{format:?}").to_lowercase());
    let subject = Subject { shown, format, object, model, inconclusive: None };
    let judged = judge_and_tell(&history, &subject, &options.judging);
    // The program ends now. Freeing a long history piece by piece would only delay that.
    std::mem::forget(history);
    judged
}

/// Tells that a history does not fit into the memory limit, and returns the exit code.
fn too_large(place: &str, judging: &Judging, model: Option<Consistency>) -> u8 {
    let words =
        format!("the memory limit of `--memory-mib {}` was reached while reading", judging.memory_mib);
    if judging.json {
        say(&format!("{}\n", serde_json::json!({"unknown": format!("{place}: {words}"), "exit": UNKNOWN})));
        return UNKNOWN;
    }
    say(&format!("{place}: {words}\n"));
    if let Some(bar) = required(judging).ok().flatten().or(model) {
        say(&format!("unknown: {bar} was required\n"));
    }
    UNKNOWN
}

fn required(judging: &Judging) -> Result<Option<Consistency>, String> {
    named(judging.require.as_deref(), "model", Consistency::named, Consistency::names)
}

/// Description of a history, and what to decide about it.
#[derive(Default)]
pub struct Subject {
    /// Name of the history in reports.
    pub shown: String,
    /// Format of the file, if the history was read from one.
    pub format: Option<String>,
    /// Object that the history is of. `None`: take it from the header, or guess.
    pub object: Option<Object>,
    /// The only model to decide. `None`: all models of the object.
    pub model: Option<Consistency>,
    /// Reason why the history cannot show that a model holds. It can still show a violation.
    pub inconclusive: Option<String>,
}

/// Judges a history, prints and writes the judgement, and returns the exit code.
pub(crate) fn judge_and_tell(history: &History, asked: &Subject, judging: &Judging) -> Result<u8, String> {
    let Subject { shown, format, object, model, inconclusive } = asked;
    let required = required(judging)?;
    if history.operations.is_empty() {
        return Err(nothing(shown, history.events() as u64));
    }
    let bytes_max = judging.memory_bytes().saturating_sub(history.bytes());
    let limits = Limits { bytes_max, ..Limits::default() };
    let started = Instant::now();
    let deadline = started + judging.time;
    let mut stop = || Instant::now() >= deadline;
    let judged = |model, stop: &mut dyn FnMut() -> bool| {
        let judged = judge(history, *object, model, &limits, stop);
        let mut judgement = judged.map_err(|error| format!("{shown}: {error}"))?;
        if let Some(why) = inconclusive {
            judgement.mark_inconclusive(why);
        }
        Ok::<_, String>(naming_limits(judgement, judging))
    };
    let judgement = judged(*model, &mut stop)?;
    let bar = required.or(*model).or_else(|| judgement.findings.first().map(|finding| finding.model));
    // The required model may not be part of the judgement. Then it is decided separately.
    let extra = match bar.filter(|bar| judgement.of(*bar).is_none()) {
        Some(bar) => Some(judged(Some(bar), &mut stop)?),
        None => None,
    };
    let took = started.elapsed();
    let code = code(&extra, &judgement, bar);
    write_files(judging, history, &judgement, extra.as_ref(), shown, bar)?;
    if judging.json {
        let mut json = report::json(history, &judgement);
        json["file"] = shown.as_str().into();
        json["format"] = format.as_deref().into();
        json["millis"] = (took.as_secs_f64() * 1e3).into();
        json["required"] = bar.map(|bar| bar.name()).into();
        json["exit"] = code.into();
        say(&format!("{json}\n"));
    } else {
        say(&format!("{shown}: {}", report::text(&judgement)));
        if let Some(bar) = bar {
            let verdict = ["valid", "invalid", "unknown"][usize::from(code)];
            let millis = took.as_secs_f64() * 1e3;
            say(&format!("{verdict}: {bar} was required ({millis:.1} ms after reading)\n"));
        }
    }
    Ok(code)
}

/// Names the option of each limit that stopped a check.
fn naming_limits(mut judgement: Judgement, judging: &Judging) -> Judgement {
    let time = format!("the {:?} of `--time` ran out", judging.time);
    let memory = format!("the memory limit of `--memory-mib {}` was reached", judging.memory_mib);
    for finding in &mut judgement.findings {
        if let Answer::Unknown(why) = &mut finding.answer {
            *why = why.replace(STOPPED, &time).replace(OUT_OF_MEMORY, &memory);
        }
    }
    judgement
}

/// Error for a history without operations, which would satisfy every model.
fn nothing(shown: &str, events: u64) -> String {
    format!("{shown}: the history has no operations (events read: {events}). Check its recorder.")
}

/// Prints, and ignores errors: a closed pipe (`| head`) does not change the verdict.
fn say(text: &str) {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

fn code(extra: &Option<Judgement>, judgement: &Judgement, bar: Option<Consistency>) -> u8 {
    let of = |bar: Consistency| extra.as_ref().and_then(|extra| extra.of(bar)).or_else(|| judgement.of(bar));
    match bar.and_then(of).map(|finding| &finding.answer) {
        Some(Answer::Yes(_)) => VALID,
        Some(Answer::No(_)) => INVALID,
        Some(Answer::Unknown(_)) | None => UNKNOWN,
    }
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

fn write_files(
    options: &Judging,
    history: &History,
    judgement: &Judgement,
    extra: Option<&Judgement>,
    shown: &str,
    required: Option<Consistency>,
) -> Result<(), String> {
    let write = |path: &Path, text: String| {
        std::fs::write(path, text).map_err(|error| format!("Cannot write {}: {error}.", path.display()))
    };
    if let Some(path) = &options.html {
        write(path, picture::html(history, judgement, shown))?;
    }
    if let Some(path) = &options.junit {
        let required: Vec<Consistency> = required.into_iter().collect();
        // The report must agree with the exit code.
        write(path, report::junit(extra.unwrap_or(judgement), shown, &required))?;
    }
    Ok(())
}

/// Converts a line of a followed file to text.
fn text<'a>(shown: &str, line: &'a [u8]) -> Result<&'a str, String> {
    let problem = "a line is not UTF-8 text. --follow does not read compressed files";
    std::str::from_utf8(line).map_err(|error| format!("{shown}: {problem} ({error})."))
}

/// Follows a file while it grows, or standard input until it ends.
fn follow(options: &Check) -> Result<u8, String> {
    let shown = options.file.display().to_string();
    let mut input = open(&options.file)?;
    let mut follower = Follower::new(FollowLimits::default());
    let mut partial = Vec::new();
    let (mut quiet_since, mut told) = (Instant::now(), Instant::now());
    let stdin = options.file.as_os_str() == "-";
    while follower.standing() == Standing::Yes {
        let bound = ReadLimits::default().line_bytes_max;
        let read = input.by_ref().take(bound).read_until(b'\n', &mut partial);
        let read = read.map_err(|error| format!("{shown}: {error}"))?;
        if partial.len() as u64 >= bound {
            return Err(format!("{shown}: a line is longer than {bound} bytes."));
        }
        if partial.last() == Some(&b'\n') {
            follower.line(text(&shown, &partial)?).map_err(|error| format!("{shown}: {error}"))?;
            partial.clear();
        }
        if read > 0 {
            quiet_since = Instant::now();
            continue;
        }
        if stdin || options.idle.is_some_and(|idle| quiet_since.elapsed() >= idle) {
            break;
        }
        if told.elapsed() >= Duration::from_secs(5) {
            told = Instant::now();
            let operations = counted(follower.operations(), "operation");
            match follower.waits_at() {
                None => eprintln!("{shown}: {operations}, linearizable so far"),
                Some(line) => eprintln!(
                    "{shown}: {operations}, linearizable before line {line}, which has no outcome yet"
                ),
            }
        }
        std::thread::sleep(FOLLOW_INTERVAL);
    }
    if !partial.is_empty() {
        follower.last_line(text(&shown, &partial)?).map_err(|error| format!("{shown}: {error}"))?;
    }
    follower.finish();
    let operations = counted(follower.operations(), "operation");
    if follower.invoked() == 0 {
        return Err(nothing(&shown, follower.events()));
    }
    Ok(match follower.standing() {
        Standing::Yes if follower.succeeded() == 0 => {
            say(&format!("{shown}: {operations}, unknown: {NOTHING_SUCCEEDED}\n"));
            UNKNOWN
        }
        Standing::Yes => {
            say(&format!("{shown}: {operations}, linearizable\n"));
            VALID
        }
        Standing::No { line, words } => {
            say(&format!("{shown}: line {line}: not linearizable: {words}\n"));
            INVALID
        }
        Standing::Unknown { line, words } => {
            say(&format!("{shown}: line {line}: unknown: {words}; linearizable until there\n"));
            UNKNOWN
        }
    })
}
