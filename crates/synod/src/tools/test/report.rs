//! The result of a run as text, as JSON, and as one HTML file.

use super::cluster::{Node, Problem, tail};
use super::final_reads::Reading;
use super::leader::LeaderChange;
use super::load::{Band, Effect};
use super::plan::Plan;
use super::run::Recording;
use super::{Files, Test, chart, timeline};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use synod_check::answer::{Answer, Reason};
use synod_check::history::{OperationIndex, Outcome};
use synod_check::judge::Judgement;
use synod_check::picture;
use synod_check::report::{self, counted, escaped};
use synod_replica::identity::shell_word;

/// Maximum size of a node's log in the page, in bytes. The beginning of a longer one is left out.
const LOG_BYTES_MAX: u64 = 512 << 10;
/// Maximum number of different errors in the page. The most frequent ones are shown.
const ERRORS_MAX: usize = 20;
/// Maximum number of changed files in the summary of a failed run. The page and the JSON have all.
const FILES_MAX: usize = 8;
/// Options that a repetition leaves out, because it has its own seed and must not overwrite the evidence.
const UNREPEATED: [&str; 5] = ["--seed", "--out", "--history", "--html", "--junit"];
/// Verdicts by exit code.
const VERDICTS: [&str; 3] = ["valid", "violation", "inconclusive"];
/// Classes of the verdicts in the page.
const VERDICT_CLASSES: [&str; 3] = ["yes", "no", "unknown"];

const STYLE: &str = "\
.verdict{font-size:1.25rem;border-left:.3rem solid;padding-left:.8rem}.verdict.unknown{color:inherit}
th{text-align:left;vertical-align:top;padding:.15rem 1rem .15rem 0}td{overflow-wrap:break-word}
pre.log{font-size:12px;max-height:30rem;overflow:auto;border:1px solid var(--line);padding:.5rem}
summary{cursor:pointer}";

/// Returns the line that describes a run before it begins.
pub fn introduction(options: &Test, plan: &Plan) -> String {
    let nodes = counted(plan.nodes as u64, "node");
    let clients = counted(plan.clients as u64, "client");
    let mut parts = vec![nodes, clients, format!("workload {}", plan.workload.name)];
    parts.extend(options.protocol.clone());
    let isolation = options.isolation.as_ref().and_then(clap::ValueEnum::to_possible_value);
    parts.extend(isolation.map(|level| level.get_name().to_owned()));
    format!("{}: {}, seed {}", options.target(), parts.join(", "), plan.seed)
}

pub(super) struct Report<'a> {
    pub options: &'a Test,
    pub plan: &'a Plan,
    pub files: &'a Files,
    pub recording: &'a Recording,
    pub judgement: &'a Judgement,
    pub code: u8,
}

impl Report<'_> {
    pub fn text(&self) -> String {
        let last =
            [("report", self.files.report.display().to_string()), ("verdict", self.verdict().to_owned())];
        let rows = self.rows().into_iter().chain(last);
        let rows: Vec<String> = rows.map(|(name, value)| format!("{name:<11}{value}")).collect();
        let parts = [
            format!("\n{}: {}", self.verdict(), self.reason()),
            timeline::lines(self.recording, self.witnesses()).join("\n"),
            report::text(self.judgement).trim_end().to_owned(),
            rows.join("\n"),
        ];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n\n")
    }

    pub fn json(&self) -> Value {
        let band = |band: &Band| {
            json!({
                "fault": band.fault,
                "nodes": band.nodes.split_whitespace().collect::<Vec<_>>(),
                "from": band.from.as_secs_f64(),
                "to": band.to.unwrap_or_default().as_secs_f64(),
                "refused": band.effect == Effect::Refused,
                "missed": band.effect.is_void(),
                "detail": band.detail,
                "overlap": band.overlap,
                "files": band.files,
                "failover": band.has_failed_over,
            })
        };
        let leader = |change: &LeaderChange| json!({"node": change.node, "from": change.at.as_secs_f64()});
        let mut json = report::json(&self.recording.history, self.judgement);
        json["verdict"] = self.verdict().into();
        json["reason"] = self.reason().into();
        json["exit"] = self.code.into();
        json["required"] = self.plan.required.name().into();
        json["system"] = self.recording.history.header.source.clone().into();
        json["workload"] = self.plan.workload.name.into();
        json["seed"] = self.plan.seed.into();
        json["repeat"] = self.repeat_command().into();
        json["faults"] = self.recording.bands.iter().map(band).collect();
        json["left-out"] = self.plan.left_out.clone().into();
        json["leaders"] = self.recording.leaders.iter().map(leader).collect();
        json["failover-ms"] = json!(timeline::failover_pauses_ms(self.recording, &self.plan.workload));
        json["durability"] = self.recording.audit.clone().into();
        json["final-reads"] = self
            .recording
            .readings
            .iter()
            .map(|(node, reading)| (node.clone(), *reading == Reading::Done))
            .collect();
        json["repairs"] = self.recording.repairs.clone().into();
        json["history"] = self.files.history.display().to_string().into();
        json["report"] = self.files.report.display().to_string().into();
        json
    }

    pub fn html(&self) -> String {
        let Recording { history, bands, leaders, .. } = self.recording;
        let judgement = self.judgement;
        let verdict = self.verdict();
        let class = VERDICT_CLASSES[usize::from(self.code)];
        let rows = [("test", introduction(self.options, self.plan))].into_iter().chain(self.rows());
        let rows: Vec<String> =
            rows.map(|(name, value)| format!("<tr><th>{name}<td>{}", escaped(&value))).collect();
        let witnesses = self.witnesses();
        let timeline = escaped(&timeline::lines(self.recording, witnesses).join("\n"));
        let parts = [
            format!("<style>{STYLE}{}</style>", chart::STYLE),
            format!("<p class=\"verdict {class}\"><b>{verdict}</b>: {}</p>", escaped(&self.reason())),
            format!("<table>{}</table>", rows.join("\n")),
            format!("<h2>Evidence</h2>{}", picture::evidence(history, judgement)),
            format!(
                "<h2>Faults, throughput and latency</h2>{}",
                chart::svg(history, bands, leaders, witnesses)
            ),
            format!("<h2>Timeline</h2><pre class=log tabindex=0>{timeline}</pre>"),
            self.changed_files(),
            self.errors(),
            self.logs(),
        ];
        picture::page(&format!("synod test {}", self.options.target()), &parts.join("\n"))
    }

    fn verdict(&self) -> &'static str {
        VERDICTS[usize::from(self.code)]
    }

    fn witnesses(&self) -> &[OperationIndex] {
        match self.judgement.of(self.plan.required).map(|finding| &finding.answer) {
            Some(Answer::No(reason)) => &reason.operations,
            _ => &[],
        }
    }

    /// Explains the verdict, beginning with the harm.
    fn reason(&self) -> String {
        let model = self.plan.required;
        match (&self.recording.problem, self.judgement.of(model).map(|finding| &finding.answer)) {
            (Some(Problem::Violation(message)), Some(Answer::No(_))) => {
                format!("{message}. The required model, {model}, does not hold")
            }
            (Some(Problem::Violation(message)), _) => message.clone(),
            (_, Some(Answer::No(reason))) => {
                format!("{}. The required model, {model}, does not hold", harm(reason))
            }
            (Some(Problem::Inconclusive(message)), _) | (_, Some(Answer::Unknown(message))) => {
                message.clone()
            }
            (None, Some(Answer::Yes(_))) => {
                let unread = self.recording.readings.iter().filter_map(|(node, reading)| match reading {
                    Reading::Excused(why) => Some(format!("; {node} was not read, because {why}")),
                    Reading::Done | Reading::Failed => None,
                });
                format!("the required model, {model}, holds{}", unread.collect::<String>())
            }
            (None, None) => format!("{model} was not decided"),
        }
    }

    fn rows(&self) -> Vec<(&'static str, String)> {
        let Recording { history, audit, .. } = self.recording;
        let mut outcomes = [0; 3];
        history.operations.iter().for_each(|operation| outcomes[chart::series(&operation.outcome)] += 1);
        let [succeeded, failed, unknown] = outcomes;
        let mut rows = vec![
            ("system", history.header.source.clone().unwrap_or_default()),
            ("operations", format!("{succeeded} succeeded, {failed} failed, {unknown} of unknown outcome")),
            ("faults", self.faults()),
        ];
        rows.extend(self.recording.repairs.iter().map(|repair| ("repair", repair.clone())));
        rows.push(("read", self.nodes_read()));
        rows.extend(self.plan.left_out.clone().map(|left_out| ("left out", left_out)));
        if self.plan.nodes > 1 && !self.plan.faults.is_empty() && self.recording.leaders.is_empty() {
            rows.push(("leader", "unknown, so the faults may have ended before any failover".into()));
        }
        for (fault, pauses) in timeline::failover_pauses_ms(self.recording, &self.plan.workload) {
            let mut text =
                format!("{fault} of the leader paused writes for {:.0} ms", pauses[pauses.len() / 2]);
            if let [least, .., most] = pauses[..] {
                text += &format!(" (median of {}, from {least:.0} to {most:.0})", pauses.len());
            }
            rows.push(("failover", text));
        }
        rows.extend(audit.clone().map(|audit| ("durability", audit)));
        if self.code != 0 {
            let files = BTreeSet::from_iter(self.recording.bands.iter().flat_map(|band| &band.files));
            rows.extend(files.iter().take(FILES_MAX).map(|file| ("file", file.to_string())));
            if files.len() > FILES_MAX {
                rows.push(("file", format!("{} more are in the report", files.len() - FILES_MAX)));
            }
            rows.extend(self.repeat_command().map(|command| ("repeat", command)));
        }
        let seed = self.plan.seed;
        rows.push(("seed", format!("--seed {seed} repeats the workload and the faults, but not the run")));
        rows.push(("history", self.files.history.display().to_string()));
        rows
    }

    /// Returns the command that repeats the schedule of faults. A running system has none, and its options
    /// may include passwords.
    fn repeat_command(&self) -> Option<String> {
        let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
        self.plan.running.is_empty().then(|| with_seed(words, self.plan.seed))
    }

    fn nodes_read(&self) -> String {
        let done = self.recording.readings.iter().filter(|(_, reading)| *reading == Reading::Done);
        match done.map(|(node, _)| &**node).collect::<Vec<_>>().join(" ") {
            names if names.is_empty() => "no node has served all final reads".to_owned(),
            names => format!("{names} served the final reads"),
        }
    }

    /// Returns the number of injections of each fault that had an effect, even if it is 0.
    fn faults(&self) -> String {
        let nemesis = self.options.nemesis.iter().map(|_| super::nemesis::NAME.to_owned());
        let counts = self.plan.faults.iter().map(ToString::to_string).chain(nemesis).map(|fault| {
            let bands = self.recording.bands.iter().filter(|band| band.fault == fault);
            let void = bands.clone().filter(|band| band.effect.is_void()).count();
            let refused = bands.clone().filter(|band| band.effect == Effect::Refused).count();
            let mut text = format!("{} {fault}", bands.count() - void);
            if refused > 0 {
                text += &format!(" ({refused} refused)");
            }
            if void > 0 {
                text += &format!(" ({void} more without effect)");
            }
            text
        });
        let counts = counts.reduce(|all, next| format!("{all}, {next}")).unwrap_or_else(|| "none".into());
        match self
            .recording
            .bands
            .iter()
            .filter(|band| band.overlap.is_some() && !band.effect.is_void())
            .count()
        {
            0 => counts,
            pairs => format!("{counts}; among them {}", counted(pairs as u64, "overlapping pair")),
        }
    }

    fn changed_files(&self) -> String {
        let rows = self.recording.bands.iter().flat_map(|Band { from, fault, files, .. }| {
            files.iter().map(move |file| {
                format!("<tr><td>{:.1} s<td>{fault}<td>{}", from.as_secs_f64(), escaped(file))
            })
        });
        match rows.collect::<Vec<_>>().join("\n") {
            rows if rows.is_empty() => rows,
            rows => format!("<h2>Changed files</h2><table><tr><th>time<th>fault<th>change{rows}</table>"),
        }
    }

    fn errors(&self) -> String {
        let mut counts: BTreeMap<(&str, &str), u64> = BTreeMap::new();
        for operation in &self.recording.history.operations {
            if let Outcome::Fail { error } | Outcome::Unknown { error } = &operation.outcome {
                let outcome = chart::OUTCOMES[chart::series(&operation.outcome)];
                *counts.entry((outcome, error.as_deref().unwrap_or("no answer"))).or_default() += 1;
            }
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let rows = counts.iter().take(ERRORS_MAX).map(|((outcome, error), count)| {
            format!("<tr><td>{count}<td>{outcome}<td>{}", escaped(&format!("{error:.300}")))
        });
        match rows.collect::<Vec<_>>().join("\n") {
            rows if rows.is_empty() => rows,
            rows => format!("<h2>Frequent errors</h2><table><tr><th>count<th>outcome<th>error{rows}</table>"),
        }
    }

    fn logs(&self) -> String {
        let logs = self.recording.nodes.iter().map(|Node { name, log: path, .. }| {
            let (text, skipped) = tail(path, LOG_BYTES_MAX).unwrap_or_else(|error| (error.to_string(), 0));
            let mut title = format!("{name}: {}", counted(text.lines().count() as u64, "line"));
            if skipped > 0 {
                title += &format!("; earlier ones are in {}", path.display());
            }
            let title = escaped(&title);
            let text = escaped(&text);
            format!("<details><summary>{title}</summary><pre class=log tabindex=0>{text}</pre></details>")
        });
        match logs.collect::<Vec<_>>().join("\n") {
            logs if logs.is_empty() => logs,
            logs => format!("<h2>Logs</h2><p>The load began at {}.</p>{logs}", self.recording.began),
        }
    }
}

/// Returns the command line with these arguments and this seed.
fn with_seed(mut arguments: impl Iterator<Item = String>, seed: u64) -> String {
    let mut words = vec!["synod".to_owned()];
    let mut end = None;
    while let Some(word) = arguments.next() {
        if word == "--" {
            end = Some(word);
            break;
        } else if UNREPEATED.contains(&&*word) {
            arguments.next();
        } else if !word.split_once('=').is_some_and(|(name, _)| UNREPEATED.contains(&name)) {
            words.push(word);
        }
    }
    words.extend(["--seed".to_owned(), seed.to_string()].into_iter().chain(end).chain(arguments));
    words.iter().map(|word| shell_word(word)).collect::<Vec<_>>().join(" ")
}

/// Describes a contradiction for a reader who has not seen its operations yet.
fn harm(reason: &Reason) -> String {
    match reason.anomaly {
        // The checker's words for a class of cycles refer to its diagram.
        Some(class) if class.starts_with('G') => {
            format!(
                "{} transactions have results that no order of them explains ({class})",
                reason.operations.len()
            )
        }
        _ => reason.words.trim_end_matches('.').to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_of_a_repetition_has_the_seed_and_no_output_files() {
        let words = ["test", "my store.toml", "--out", "a", "--seed=1", "--rounds", "2", "--", "--out", "b"];
        let command = with_seed(words.map(String::from).into_iter(), 7);
        assert_eq!(command, "synod test 'my store.toml' --rounds 2 --seed 7 -- --out b");
    }
}
