//! `synod txn`: runs transactions, inspects open ones, and resolves those in doubt.

use crate::common::api::{self, print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::runtime::block_on;
use crate::keys::Fencing;
use crate::out::inline;
use crate::{ops, table};
use clap::{Args, Subcommand, ValueEnum};
use http::Method;
use serde::Deserialize;
use serde_json::Value;
use std::fmt::Write as _;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use synod_api::check_numbers;
use synod_api::keyspaces::DEFAULT;
use synod_api::transactions::{
    Branch, BranchOutcome, BranchState, BranchStatus, Decision, Found, Operation, Resolution,
    ResolveTransaction, ResolvedTransaction, Route as UsedRoute, RouteChoice, Transaction, TransactionList,
    TransactionOutcome, TransactionRequest, TransactionRole, TransactionState,
};

pub const EXAMPLE: &str = "\
Examples:
  # In the keyspace `default`
  synod txn run 'put stock 10; put sold 0'
  synod txn run 'add stock -1 min 0; add sold 1' --order-id sale-17
  # Across keyspaces
  synod keyspace create bank1 --consistency linearizable
  synod keyspace create bank2 --consistency linearizable
  synod txn run --at bank1 'put a 500' --at bank2 'put b 0'
  synod txn run --at bank1 'add a -100 min 0' --at bank2 'add b 100'
  synod txn run --at bank1 'get a' --at bank2 'get b'
  # Refused unless one group could do it in one log entry
  synod txn run --at bank1 'expect owner none; put owner ann' --route one-entry
  # A keyspace and a database: see `synod participant`
  synod txn run --at bank1 'add a -100 min 0' --at ledger \\
      'sql \"update accounts set balance = balance + $1\" 100 rows 1'
  # Open transactions, as a table and in detail
  synod txn list --state open
  synod txn show
  # Abort a transaction in doubt whose coordinator is permanently lost
  synod txn resolve n9.2.17 --participant ledger --abort

Operations at a participant, separated by `;`:
  get KEY                 read a key
  put KEY VALUE           write a key
  delete KEY              delete a key
  expect KEY VALUE|none   abort unless the key has this value, or none
  add KEY N [min N]       add to a whole number; abort below the minimum
  scan PREFIX [after KEY] [limit N]
                          read the keys with a prefix, 1,000 by default
  unchanged KEY|prefix PREFIX since VERSION
                          abort if it has changed since an earlier read
  sql \"STATEMENT\" [PARAMETER ...] [rows N]
                          run SQL at a database; abort if another number of
                          rows changed

A participant is a linearizable or sequential keyspace, or an external system.
An HTTP service gets its work as JSON: --at shop '{\"reserve\": \"book\"}'.

The command retries without applying anything twice. To repeat the whole
command safely, for example after a crash, give it an --order-id.";

/// Maximum size of a transaction's file in bytes. The cluster may allow less.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Path that lists the open transactions.
const OPEN: &str = "/v1/transactions?state=open";

/// Output if there is none.
const NONE_OPEN: &str = "There are no open transactions.";

/// Subcommands of `synod txn`.
#[derive(Subcommand, Debug)]
pub enum TxnCommand {
    /// Run a transaction: all of its operations take effect, or none
    Run(TxnRun),
    /// List open and manually resolved transactions
    List(TxnList),
    /// Show a transaction's participants, state, age and locks
    Show(TxnShow),
    /// Resolve an in-doubt transaction manually at one participant, which can break atomicity
    Resolve(TxnResolve),
}

/// Options of `synod txn run`.
#[derive(Args, Debug)]
pub struct TxnRun {
    /// Operations in the keyspace `default`, separated by `;`
    #[arg(conflicts_with = "file")]
    pub operations: Option<String>,
    /// Participant and its operations; repeat it for each participant
    #[arg(long, num_args = 2, value_names = ["PARTICIPANT", "OPERATIONS"], action = clap::ArgAction::Append,
          required_unless_present_any = ["operations", "file"], allow_hyphen_values = true)]
    pub at: Vec<String>,
    /// File with the transaction in the HTTP API's JSON format, or - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "at")]
    pub file: Option<PathBuf>,
    /// Commit protocol [default: auto]
    #[arg(long, value_enum)]
    pub route: Option<Route>,
    /// Read the snapshot at this version, which an earlier read has printed
    #[arg(long, value_name = "VERSION")]
    pub snapshot: Option<u64>,
    /// Id that makes the command safe to repeat: it takes effect once, and prints the first outcome again
    #[arg(long, value_name = "ID")]
    pub order_id: Option<String>,
    #[command(flatten)]
    pub fencing: Fencing,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Commit protocol of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Route {
    /// One log entry if possible, otherwise two-phase commit
    Auto,
    /// One log entry, or a refusal; several groups still use two-phase commit if they need it
    OneEntry,
    /// Two-phase commit
    TwoPhase,
}

impl From<Route> for RouteChoice {
    fn from(route: Route) -> RouteChoice {
        match route {
            Route::Auto => RouteChoice::Auto,
            Route::OneEntry => RouteChoice::OneEntry,
            Route::TwoPhase => RouteChoice::TwoPhase,
        }
    }
}

/// Options of `synod txn list`.
#[derive(Args, Debug)]
pub struct TxnList {
    /// List only transactions in this state
    #[arg(long, value_parser = ["open"])]
    pub state: Option<String>,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod txn show`.
#[derive(Args, Debug)]
pub struct TxnShow {
    /// Id of the transaction, from `synod txn list` [default: all open transactions]
    pub id: Option<String>,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod txn resolve`.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("decision").required(true)))]
pub struct TxnResolve {
    /// Id of the transaction, from `synod txn list`
    pub id: String,
    /// Participant at which the transaction is resolved
    #[arg(long, value_name = "NAME")]
    pub participant: String,
    /// Commit the transaction at this participant
    #[arg(long, group = "decision")]
    pub commit: bool,
    /// Abort the transaction at this participant
    #[arg(long, group = "decision")]
    pub abort: bool,
    /// Stop sending the commit to an external participant that is permanently lost
    #[arg(long, group = "decision")]
    pub forget: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &TxnCommand) -> Done {
    match command {
        TxnCommand::Run(options) => execute(options),
        TxnCommand::List(options) => list(options),
        TxnCommand::Show(options) => show(options),
        TxnCommand::Resolve(options) => resolve(options),
    }
}

fn execute(options: &TxnRun) -> Done {
    let mut request = match &options.file {
        Some(path) => from_file(path)?,
        None => {
            let in_default = options.operations.iter().flat_map(|text| [DEFAULT.to_owned(), text.clone()]);
            let pairs: Vec<String> = in_default.chain(options.at.iter().cloned()).collect();
            TransactionRequest { branches: branches(&pairs).map_err(Failure::Usage)?, ..Default::default() }
        }
    };
    if let Some(route) = options.route {
        request.route = route.into();
    }
    if let Some(version) = options.snapshot {
        request.at = Some(version.to_string());
    }
    let client = options.fencing.client(&options.cluster)?;
    let answer = block_on(client.execute(request.clone(), options.order_id.clone().map(Into::into)))?;
    match options.cluster.json {
        true => print_json(&answer),
        false => print!("{}", ended(&request, &answer)),
    }
    match answer.decision {
        Decision::Commit => Ok(()),
        // The reason has been printed already.
        Decision::Abort => Err(Failure::No(String::new())),
    }
}

fn from_file(path: &Path) -> Result<TransactionRequest, Failure> {
    let shown = path.display();
    let text = match path.as_os_str() == "-" {
        true => synod_text_file::read_from(std::io::stdin(), FILE_BYTES_MAX),
        false => synod_text_file::read_at_most(path, FILE_BYTES_MAX),
    };
    let text = text.map_err(|error| Failure::Usage(format!("Cannot read {shown}: {error}.")))?;
    let form = r#"Example: {"branches": [{"participant": "bank1", "work": [{"get": {"key": "a"}}]}]}"#;
    check_numbers(&text).map_err(|why| Failure::Usage(format!("{shown}: {why}.")))?;
    let request: Value = serde_json::from_str(&text)
        .map_err(|error| Failure::Usage(format!("{shown} is not JSON ({error}). {form}")))?;
    serde_json::from_value(request)
        .map_err(|error| Failure::Usage(format!("{shown} is not a transaction ({error}). {form}")))
}

/// Converts pairs of a participant and its operations to branches. Several pairs for one participant become
/// one branch.
fn branches(pairs: &[String]) -> Result<Vec<Branch>, String> {
    let mut branches: Vec<Branch> = Vec::new();
    for pair in pairs.chunks(2) {
        let [participant, text] = pair else {
            return Err("--at needs a participant and its operations.".into());
        };
        let work = match text.trim_start().starts_with('{') {
            true => json_of(text).map(|work| vec![work]),
            false => ops::parse(text),
        };
        let work = work.map_err(|why| format!("--at {participant}: {why}"))?;
        match branches.iter_mut().find(|branch| branch.participant == *participant) {
            Some(branch) => branch.work.extend(work),
            None => branches.push(Branch::new(participant, work)),
        }
    }
    Ok(branches)
}

fn json_of(text: &str) -> Result<Value, String> {
    check_numbers(text).map_err(|why| why.to_string())?;
    serde_json::from_str(text).map_err(|why| format!("invalid JSON: {why}"))
}

/// Formats the outcome of a transaction and the values that it read.
fn ended(request: &TransactionRequest, outcome: &TransactionOutcome) -> String {
    let done = match outcome.decision {
        Decision::Commit => "committed",
        Decision::Abort => "aborted: nothing was changed",
    };
    let route = match (outcome.route, &outcome.version) {
        (UsedRoute::OneEntry, _) => "one log entry".to_owned(),
        (UsedRoute::TwoPhase, _) => "two-phase commit".to_owned(),
        (UsedRoute::Snapshot, Some(version)) => format!("snapshot at version {version}"),
        (UsedRoute::Snapshot, None) => "snapshot".to_owned(),
    };
    let mut out = format!("{}  {done}  ({route})\n", outcome.transaction);
    if let Some(why) = &outcome.why {
        let _ = writeln!(out, "  because {}", inline(why));
    }
    if let (Some(true), Some(code)) = (outcome.retry, &outcome.code) {
        let _ = writeln!(out, "  A new attempt may succeed ({code}).");
    }
    for participant in &outcome.unacknowledged {
        let _ = writeln!(out, "  {participant} has not acknowledged it yet, so its readers may not see it.");
    }

    let mut rows = Vec::new();
    for Branch { participant, work } in &request.branches {
        let operations = work.iter().filter_map(|op| Operation::deserialize(op).ok());
        let mut reads = operations.filter(|op| matches!(op, Operation::Get { .. } | Operation::Scan { .. }));
        let answers = outcome.answers.get(participant).into_iter().flatten();
        for line in answers.flat_map(|found| read_lines(reads.next(), found.as_ref())) {
            rows.push(row!["", participant, line]);
        }
    }
    out + &table::format(rows)
}

/// Formats the result of a read. That of a database or a service has no operation.
fn read_lines(operation: Option<Operation>, found: Option<&Found>) -> Vec<String> {
    match (operation, found) {
        (_, Some(Found::Scan(page))) => {
            let pairs = page.keys.iter().map(|pair| format!("{} = {}", pair.key, ops::value(&pair.value)));
            let next = page.next.as_ref().map(|next| next.replace('\\', r"\\").replace('"', r#"\""#));
            let advice = next.map(|next| format!("There are more keys: scan again with `after \"{next}\"`."));
            pairs.chain(advice).collect()
        }
        (Some(Operation::Get { key }), _) => vec![format!("{key} = {}", ops::value(&found))],
        _ => vec![ops::value(&found)],
    }
}

fn list(options: &TxnList) -> Done {
    let path = if options.state.is_some() { OPEN } else { "/v1/transactions" };
    let answer = api::call(&options.cluster, Method::GET, path)?;
    match options.cluster.json {
        true => print_json(&answer),
        false => print!("{}", table(&answer)),
    }
    Ok(())
}

fn table(answer: &TransactionList) -> String {
    let all = &answer.transactions[..];
    let mut rows = vec![row!["transaction", "role", "state", "age", "doubt", "participants"]];
    for one in all {
        let doubt = match (one.damage, one.in_doubt) {
            (true, _) => "DAMAGE",
            (false, true) => "IN DOUBT",
            (false, false) => "",
        };
        let participants: Vec<String> =
            names(one).map(|name| format!("{name}{}", noted(one, name))).collect();
        rows.push(row![one.id, one.role, one.state, age(one), doubt, participants.join(", ")]);
    }
    let mut out =
        if all.is_empty() { format!("{NONE_OPEN}\n") } else { table::format_with_numbers(rows, 3..4) };
    for one in &answer.not_asked {
        let _ = writeln!(
            out,
            "{} could not be asked for transactions in doubt: {}",
            one.participant,
            inline(&one.why)
        );
    }
    out
}

fn names(one: &Transaction) -> impl Iterator<Item = &str> {
    one.participants.iter().map(String::as_str)
}

/// Returns the branches of a transaction at a participant.
fn branches_at<'a>(one: &'a Transaction, name: &str) -> impl Iterator<Item = &'a BranchStatus> {
    one.branches.iter().filter(move |branch| branch.participant == name)
}

/// Returns the participants at which a transaction is in doubt.
fn in_doubt_at(one: &Transaction) -> Vec<&str> {
    names(one)
        .filter(|name| branches_at(one, name).any(|branch| branch.state == BranchState::Prepared))
        .collect()
}

/// Formats the state of a transaction at a participant in brackets, for a list. Omits it where it is merely
/// prepared.
fn noted(one: &Transaction, name: &str) -> String {
    let is_noted = |branch: &&BranchStatus| one.in_doubt || branch.state != BranchState::Prepared;
    let words: Vec<String> =
        branches_at(one, name).filter(is_noted).map(|branch| branch_state(one, branch)).collect();
    if words.is_empty() { String::new() } else { format!(" ({})", words.join("; ")) }
}

/// Formats the state of a branch.
fn branch_state(one: &Transaction, branch: &BranchStatus) -> String {
    let here = match branch.here {
        Some(BranchOutcome::Commit) => "committed",
        Some(BranchOutcome::Abort) => "aborted",
        Some(BranchOutcome::Lost) | None => "lost",
    };
    let age = duration(branch.age_ms.unwrap_or_default());
    match branch.state {
        BranchState::Prepared if one.in_doubt => format!("in doubt for {age}"),
        BranchState::Prepared => format!("prepared for {age}"),
        BranchState::Heuristic => format!("{here} manually, not confirmed"),
        BranchState::Damaged => {
            format!("DAMAGE: {here}, but the decision was {}", branch.decided.map_or("?", Decision::name))
        }
    }
}

/// Formats the time that a transaction has been waiting. Empty if it does not wait.
fn age(one: &Transaction) -> String {
    match one.state {
        TransactionState::Heuristic | TransactionState::Damaged => String::new(),
        _ => duration(one.age_ms),
    }
}

fn duration(ms: u64) -> String {
    match ms {
        ..10_000 => format!("{ms} ms"),
        10_000..600_000 => format!("{:.1} s", ms as f64 / 1e3),
        _ => format!("{} min", ms / 60_000),
    }
}

fn fetch(cluster: &Cluster, id: &str) -> Result<Transaction, Failure> {
    let path = format!("/v1/transactions/{}", segment(id));
    Ok(api::call(cluster, Method::GET, &path)?)
}

fn show(options: &TxnShow) -> Done {
    let all = match &options.id {
        Some(id) => vec![fetch(&options.cluster, id)?],
        None => api::call::<TransactionList>(&options.cluster, Method::GET, OPEN)?.transactions,
    };
    match options.cluster.json {
        true => all.iter().for_each(print_json),
        false if all.is_empty() => println!("{NONE_OPEN}"),
        false => all.iter().for_each(|one| print!("{}", drawn(one))),
    }
    Ok(())
}

/// Draws a transaction as a tree: its coordinator, its participants, and their locks.
fn drawn(one: &Transaction) -> String {
    let mut out = match age(one).as_str() {
        "" => format!("{}   {}\n", one.id, one.state),
        age => format!("{}   {}, for {age}\n", one.id, one.state),
    };
    let at = &one.coordinator_at;
    let _ = match (one.role, at.is_empty()) {
        (TransactionRole::Participant, true) => writeln!(out, "  coordinator: another cluster"),
        (TransactionRole::Participant, false) => {
            writeln!(out, "  coordinator: another cluster, last reached at {}", at.join(", "))
        }
        _ => writeln!(out, "  coordinator: this cluster"),
    };
    let participants: Vec<&str> = names(one).collect();
    for (place, name) in participants.iter().enumerate() {
        let is_last = place + 1 == participants.len();
        let known: Vec<String> = branches_at(one, name).map(|branch| branch_state(one, branch)).collect();
        let known = if known.is_empty() { String::new() } else { format!("  {}", known.join("; ")) };
        let _ = writeln!(out, "  {}─ {name}{known}", if is_last { '└' } else { '├' });
        for lock in one.locks.iter().filter(|lock| lock.participant == *name) {
            let key = ops::value(&lock.key);
            let _ = writeln!(out, "  {}    locks {key}", if is_last { ' ' } else { '│' });
        }
    }
    let waits = &one.waits_for;
    if !waits.is_empty() {
        let _ = writeln!(out, "  waits for {}", waits.join(", "));
    }
    if one.damage {
        out.push_str(
            "  DAMAGE: the outcome at a participant differs from the coordinator's decision.\n  \
             Compare the data of the participants, and repair them manually.\n",
        );
    }
    out.push_str(match (one.in_doubt, one.state) {
        (true, _) => {
            "  IN DOUBT: a participant has promised to commit, and waits for the coordinator's decision with \
             its locks.\n"
        }
        (false, TransactionState::Heuristic) => {
            "  resolved manually: the coordinator's decision is not known yet\n"
        }
        (false, _) => "  not in doubt\n",
    });
    out
}

fn resolve(options: &TxnResolve) -> Done {
    let decision = match (options.commit, options.abort) {
        (true, _) => Resolution::Commit,
        (_, true) => Resolution::Abort,
        _ => Resolution::Forget,
    };
    let one = fetch(&options.cluster, &options.id)?;
    if let Some(why) = not_to_be_resolved(&one, &options.participant).filter(|_| !options.forget) {
        return Err(Failure::No(format!("{} {why}. Nothing was changed.", options.id)));
    }
    eprint!("{}", drawn(&one));
    let id = &options.id;
    let participant = &options.participant;
    match options.forget {
        true => eprintln!(
            "\nWarning: the commit of {id} is no longer sent to {participant}. Apply its changes there\n\
             manually. If it has only moved, register its new address instead."
        ),
        false => eprintln!(
            "\nWarning: this {decision}s {id} at {participant} without the coordinator's decision. If that \
             decision differs, the\n\
             transaction takes effect at some participants only, and is not repaired automatically.\n\
             Ask the operators of the coordinator first. If it is only slow, wait."
        ),
    }
    if !options.yes {
        confirm(&options.id)?;
    }
    let request = ResolveTransaction {
        participant: participant.clone(),
        decision,
        i_know_that_this_can_break_atomicity: true,
    };
    let path = format!("/v1/transactions/{}/resolve", segment(&options.id));
    let answer: ResolvedTransaction = api::send(&options.cluster, Method::POST, &path, &request)?;
    match options.cluster.json {
        true => print_json(&answer),
        false => {
            println!("Resolved transaction {id} at {participant}: {decision}.");
            println!("  {}", answer.warning);
        }
    }
    Ok(())
}

/// Returns the reason why a transaction cannot be resolved manually at this participant, or `None` if it can.
fn not_to_be_resolved(one: &Transaction, participant: &str) -> Option<String> {
    let doubtful = in_doubt_at(one);
    match (one.in_doubt, one.state) {
        (true, _) if doubtful.contains(&participant) => None,
        (true, _) => Some(format!("is in doubt at {}, and not at {participant}", doubtful.join(", "))),
        (false, TransactionState::Heuristic | TransactionState::Damaged) => {
            Some("was resolved manually already".into())
        }
        (false, state) => Some(format!("is not in doubt but {state}, and ends automatically")),
    }
}

/// Asks the user to type the transaction's id. Fails without a terminal, or if the text differs.
pub fn confirm(id: &str) -> Result<(), Failure> {
    confirm_with(id, "its id")
}

/// Same as [`confirm`], for any word. `name` describes it to the user.
pub fn confirm_with(word: &str, name: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::Usage(
            "Standard input is not a terminal, so you cannot confirm. Add --yes to proceed without asking."
                .into(),
        ));
    }
    eprint!("To proceed, type {name}: ");
    let mut input = String::new();
    let _ = std::io::stdin().read_line(&mut input);
    match input.trim() == word {
        true => Ok(()),
        false => Err(Failure::No(format!("That is not {name}. Nothing was changed."))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn typed<T: serde::de::DeserializeOwned>(json: Value) -> T {
        serde_json::from_value(json).expect("a body of the API")
    }

    fn arguments(pairs: &[&str]) -> Vec<String> {
        pairs.iter().map(|text| text.to_string()).collect()
    }

    #[test]
    fn operations_of_one_participant_are_one_branch() {
        let found =
            branches(&arguments(&["bank1", "get a", "bank2", "add b 1", "bank1", "delete c"])).expect("well");
        assert_eq!(
            json!(found),
            json!([
                {"participant": "bank1", "work": [{"get": {"key": "a"}}, {"delete": {"key": "c"}}]},
                {"participant": "bank2", "work": [{"add": {"key": "b", "by": 1}}]},
            ])
        );
        let error = branches(&arguments(&["bank1", "steal a"])).expect_err("no such verb");
        assert!(error.starts_with("--at bank1: `steal a`"), "{error}");
    }

    #[test]
    fn the_result_shows_each_read_value_beside_its_key() {
        let request = json!({"branches": [{"participant": "bank1", "work":
            [{"get": {"key": "a"}}, {"put": {"key": "c", "value": "1"}}, {"get": {"key": "b"}}]}]});
        let answer = json!({"transaction": "1.2.3", "decision": "commit", "route": "one-entry",
            "answers": {"bank1": ["7", null]}});
        assert_eq!(
            ended(&typed(request), &typed(answer)),
            "1.2.3  committed  (one log entry)\n  bank1  a = 7\n  bank1  b = none\n"
        );
        let aborted =
            json!({"transaction": "1.2.4", "decision": "abort", "route": "two-phase", "why": "a is locked"});
        assert_eq!(
            ended(&TransactionRequest::default(), &typed(aborted)),
            "1.2.4  aborted: nothing was changed  (two-phase commit)\n  because a is locked\n"
        );
    }

    #[test]
    fn a_truncated_scan_says_how_to_continue() {
        let request = json!({"branches": [{"participant": "bank", "work": [{"scan": {"limit": 1}}]}]});
        let page = json!({"keys": [{"key": "a b", "value": "7"}], "more": true, "next": "a b"});
        let outcome = json!({"transaction": "1", "decision": "commit", "route": "snapshot",
            "answers": {"bank": [page]}});
        let text = ended(&typed(request), &typed(outcome));
        assert!(text.contains("a b = 7") && text.contains(r#"after "a b""#), "{text}");
    }

    fn in_doubt() -> Transaction {
        typed(json!({"id": "n9.2.3", "state": "prepared", "role": "participant",
            "participants": ["bank1", "ledger"],
            "locks": [{"participant": "bank1", "key": "a"}, {"participant": "ledger", "key": "rows of \
             accounts"}],
            "waits-for": ["n9"], "coordinator-at": ["http://h:1"],
            "age-ms": 12_345, "in-doubt": true, "damage": false,
            "branches": [{"participant": "bank1", "state": "prepared", "age-ms": 12_345},
                {"participant": "ledger", "state": "prepared", "age-ms": 700}]}))
    }

    /// A transaction that was committed manually at one of two participants, and aborted by its coordinator.
    fn damaged() -> Transaction {
        typed(json!({"id": "n9.2.4", "state": "damaged", "role": "participant",
            "participants": ["bank1", "ledger"],
            "locks": [], "waits-for": [], "age-ms": 0, "in-doubt": false, "damage": true,
            "branches": [{"participant": "bank1", "state": "damaged", "here": "commit", "decided": "abort"},
                {"participant": "ledger", "state": "heuristic", "here": "abort"}]}))
    }

    #[test]
    fn a_transaction_is_drawn_as_a_tree_with_its_locks() {
        assert_eq!(
            drawn(&in_doubt()),
            "n9.2.3   prepared, for 12.3 s\n  coordinator: another cluster, last reached at http://h:1\n  ├─ \
             bank1  in doubt for 12.3 s\n  │    locks a\n  └─ ledger  in doubt for 700 ms\n       locks \
             \"rows of accounts\"\n  waits for n9\n  IN DOUBT: a participant has promised to commit, and \
             waits for the coordinator's decision with its locks.\n"
        );
    }

    #[test]
    fn damage_is_drawn_where_it_is() {
        assert_eq!(
            drawn(&damaged()),
            "n9.2.4   damaged\n  coordinator: another cluster\n  ├─ bank1  DAMAGE: committed, but the \
             decision was abort\n  └─ ledger  aborted manually, not confirmed\n  DAMAGE: the outcome at a \
             participant differs from the coordinator's decision.\n  Compare the data of the participants, \
             and repair them manually.\n  not in doubt\n"
        );
    }

    #[test]
    fn a_list_has_a_line_for_each_and_for_who_could_not_be_asked() {
        let text = table(&typed(json!({"transactions": [in_doubt(), damaged()],
            "not-asked": [{"participant": "ledger", "why": "no answer"}]})));
        assert_eq!(text.lines().count(), 4);
        assert!(
            text.contains("IN DOUBT  bank1 (in doubt for 12.3 s), ledger (in doubt for 700 ms)\n"),
            "{text}"
        );
        let damage = "DAMAGE    bank1 (DAMAGE: committed, but the decision was abort), ledger (aborted \
            manually, not confirmed)\n";
        assert!(text.contains(damage), "{text}");
        assert!(text.ends_with("ledger could not be asked for transactions in doubt: no answer\n"), "{text}");
        assert_eq!(table(&typed(json!({"transactions": []}))), "There are no open transactions.\n");
    }

    #[test]
    fn only_what_is_in_doubt_is_resolved_and_only_where_it_is() {
        assert_eq!(not_to_be_resolved(&in_doubt(), "ledger"), None);
        let elsewhere = not_to_be_resolved(&in_doubt(), "bank2").expect("refused");
        assert_eq!(elsewhere, "is in doubt at bank1, ledger, and not at bank2");
        assert!(not_to_be_resolved(&damaged(), "bank1").is_some_and(|why| why.contains("manually already")));
        let committing = Transaction { state: TransactionState::Committing, in_doubt: false, ..in_doubt() };
        assert!(
            not_to_be_resolved(&committing, "bank1").is_some_and(|why| why.contains("ends automatically"))
        );
    }
}
