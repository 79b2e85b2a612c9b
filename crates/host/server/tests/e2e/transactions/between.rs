//! Proxy between two clusters. It carries all messages between the coordinator of one and a keyspace of the
//! other, and holds a message at the step that a test chooses.
//!
//! The members do not know about it. Each cluster has a [`Between`] as the endpoint of the other. The proxy
//! also replaces the reply addresses in the envelopes by its own.

use crate::client::{Answer, exchange};
use crate::external::web::{Answered, Web, WebRequest};
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;
use synod_protocols::commit::{KeyOp, Message, TxnId};
use synod_protocols::{Describe, Wire};
use synod_server::participants::{Envelope, MESSAGES_PATH, To};

/// A web server on its own thread. Its handler may block.
pub(crate) struct Proxy {
    pub(crate) url: String,
    over: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Proxy {
    pub(crate) fn open(answer: impl Fn(&WebRequest) -> Answered + Send + Sync + 'static) -> Proxy {
        let (over, is_over) = tokio::sync::oneshot::channel();
        let (url, known) = channel();
        let answer = Arc::new(answer);
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("a runtime");
            runtime.block_on(async move {
                let web = Web::start(move |asked| {
                    let answer = Arc::clone(&answer);
                    async move {
                        let answered = tokio::task::spawn_blocking(move || answer(&asked));
                        answered.await.expect("no panic")
                    }
                });
                url.send(web.url()).expect("it is waited for");
                let _ = is_over.await;
            });
            // Handlers that are still blocked are abandoned.
            runtime.shutdown_background();
        });
        Proxy { url: known.recv().expect("an address"), over: Some(over), thread: Some(thread) }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        drop(self.over.take());
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

/// Outcome for a held message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Pass,
    Lose,
    Twice,
    /// It arrives as a new request, even if it was an answer that nobody waits for any more.
    Deliver,
}

/// Other messages of the same transaction that are lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Loss {
    #[default]
    Nothing,
    /// Commit messages, until the chosen message arrives. The keyspace learns the decision only by asking.
    Orders,
    /// After the chosen message was held, later ones with the same name. For example, a vote is repeated in
    /// the answer to a question.
    Repetitions,
}

/// A held message. It is not delivered before the test decides.
pub(crate) struct Stopped {
    fate: Sender<Fate>,
    done: Receiver<()>,
}

impl Stopped {
    /// Decides about the message, and waits until it has arrived or is lost.
    pub(crate) fn meets(self, fate: Fate) {
        let _ = self.fate.send(fate);
        let _ = self.done.recv();
    }
}

/// The message to hold: the first with this name, in the next transaction that moves money.
struct Aim {
    at: &'static str,
    stopped: Sender<Stopped>,
}

#[derive(Default)]
struct State {
    aim: Option<Aim>,
    /// The chosen transaction, once it is known.
    txn: Option<TxnId>,
    loss: Loss,
    /// Name of the message that was held, once there is one.
    faulted: Option<&'static str>,
    /// Messages of that transaction so far, with their times.
    seen: Vec<(Instant, String)>,
    /// Address of the keyspace.
    keyspace: Option<To>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    /// The coordinator's cluster.
    Here,
    /// The keyspace's cluster.
    There,
}

struct Link {
    here: Vec<String>,
    there: Vec<String>,
    /// URLs of both clusters through the proxy.
    urls: OnceLock<(String, String)>,
    state: Mutex<State>,
}

/// The only connection between the members of two clusters.
pub(crate) struct Between {
    link: Arc<Link>,
    _doors: [Proxy; 2],
}

impl Between {
    pub(crate) fn open(here: &[String], there: &[String]) -> Between {
        let here = here.to_vec();
        let there = there.to_vec();
        let link = Arc::new(Link { here, there, urls: OnceLock::new(), state: Mutex::default() });
        let doors = [Side::Here, Side::There].map(|side| {
            let link = Arc::clone(&link);
            Proxy::open(move |asked| link.carry(side, asked))
        });
        link.urls.set((doors[0].url.clone(), doors[1].url.clone())).expect("set once");
        Between { link, _doors: doors }
    }

    /// URL under which the other cluster is registered.
    pub(crate) fn url_there(&self) -> String {
        self.link.url(Side::There).to_owned()
    }

    /// Holds the first message with this name, in the next transaction that moves money.
    pub(crate) fn aim(&self, at: &'static str, loss: Loss) -> Receiver<Stopped> {
        let (stopped, stops) = channel();
        let mut state = self.link.state();
        (state.aim, state.txn) = (Some(Aim { at, stopped }), None);
        (state.loss, state.faulted) = (loss, None);
        state.seen.clear();
        stops
    }

    /// Holds the next message with this name, in the same transaction.
    pub(crate) fn aim_again(&self, at: &'static str) -> Receiver<Stopped> {
        let (stopped, stops) = channel();
        let mut state = self.link.state();
        (state.aim, state.loss) = (Some(Aim { at, stopped }), Loss::Nothing);
        stops
    }

    /// Lists the messages of the chosen transaction so far.
    pub(crate) fn seen(&self) -> String {
        let state = self.link.state();
        let Some((first, _)) = state.seen.first() else { return String::new() };
        let line = |(at, what): &(Instant, String)| format!("  {:>5} ms {what}", (*at - *first).as_millis());
        state.seen.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

impl Link {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    fn url(&self, side: Side) -> &str {
        let (here, there) = self.urls.get().expect("both doors are open");
        if side == Side::Here { here } else { there }
    }

    /// Forwards a request to this cluster.
    fn carry(&self, to: Side, asked: &WebRequest) -> Answered {
        let Ok(mut envelope) = Envelope::decode(&asked.body) else {
            return self.ask(to, "GET", &asked.path, "").map(shown);
        };
        let back = if to == Side::Here { Side::There } else { Side::Here };
        envelope.reply = vec![self.url(back).to_owned()];
        if to == Side::There {
            self.state().keyspace = Some(envelope.to.clone());
        }
        assert_eq!(envelope.messages.len(), 1, "a step of its own: {envelope:?}");
        let (fate, _done) = self.fate(&envelope.messages[0], true);
        if fate == Fate::Lose {
            return SILENCE;
        }
        let mut answers = Vec::new();
        for _ in 0..if fate == Fate::Twice { 2 } else { 1 } {
            let output = self.post(to, &envelope)?;
            let Ok(output) = Envelope::decode(output.text.as_bytes()) else { return Some(shown(output)) };
            answers.extend(output.messages);
        }
        answers.retain(|answer| self.passes(back, &envelope, answer));
        let output = Envelope { to: To::Coordinator, messages: answers, ..envelope };
        Some((200, None, String::from_utf8(output.encode().to_vec()).expect("JSON")))
    }

    /// True if an answer is returned as the answer to its request.
    fn passes(&self, to: Side, asked: &Envelope, answer: &Message) -> bool {
        let (fate, _done) = self.fate(answer, false);
        if matches!(fate, Fate::Twice | Fate::Deliver) {
            let whom = if to == Side::Here { Some(To::Coordinator) } else { self.state().keyspace.clone() };
            let messages = vec![answer.clone()];
            let envelope = Envelope { to: whom.expect("it was addressed"), messages, ..asked.clone() };
            self.post(to, &envelope);
        }
        matches!(fate, Fate::Pass | Fate::Twice)
    }

    /// Waits for the decision about a message. The caller drops the second value when it has carried out that
    /// decision.
    fn fate(&self, message: &Message, is_request: bool) -> (Fate, Option<Sender<()>>) {
        let (fates, done) = {
            let mut state = self.state();
            // An abort may arrive before the Prepare. It may also be a late one of an earlier read.
            let is_meant = |aim: &Aim| moves_money(message) || [aim.at, message.name()] == ["Abort"; 2];
            if state.aim.as_ref().is_some_and(is_meant) && state.txn.is_none() {
                state.txn = message.txn();
            }
            if state.txn.is_none() || state.txn != message.txn() {
                return (Fate::Pass, None);
            }
            let name = message.name();
            let is_lost = match state.loss {
                Loss::Nothing => false,
                Loss::Orders => is_request && name == "Commit" && state.faulted.is_none(),
                Loss::Repetitions => state.faulted == Some(name),
            };
            let stops = if is_lost { None } else { state.aim.take_if(|aim| aim.at == name) };
            let what = if is_lost {
                ": lost"
            } else if stops.is_some() {
                ": struck"
            } else {
                ""
            };
            let how = if is_request { "asked" } else { "answered" };
            state.seen.push((Instant::now(), format!("{how} {name} {}{what}", message.detail())));
            let Some(aim) = stops else { return (if is_lost { Fate::Lose } else { Fate::Pass }, None) };
            state.faulted = Some(aim.at);
            let (fate, fates) = channel();
            let (done, is_done) = channel();
            if aim.stopped.send(Stopped { fate, done: is_done }).is_err() {
                return (Fate::Pass, None);
            }
            (fates, done)
        };
        (fates.recv().unwrap_or(Fate::Lose), Some(done))
    }

    fn post(&self, to: Side, envelope: &Envelope) -> Option<Answer> {
        let body = String::from_utf8(envelope.encode().to_vec()).expect("JSON");
        self.ask(to, "POST", MESSAGES_PATH, &body)
    }

    /// Sends a request to a cluster. Returns `None` if its member crashes meanwhile.
    fn ask(&self, to: Side, method: &str, path: &str, body: &str) -> Option<Answer> {
        let members = if to == Side::Here { &self.here } else { &self.there };
        // A message that one member has received is not sent to another, which would duplicate it.
        let member = members.iter().find(|member| TcpStream::connect(member).is_ok())?;
        exchange(member, method, path, &[], body)
    }
}

/// Answer that leaves the outcome of the request unknown.
const SILENCE: Answered = Some((503, None, String::new()));

fn shown(answer: Answer) -> (u16, Option<String>, String) {
    (answer.status, None, answer.text)
}

/// True if the message adds to an account. Reads of all accounts are never held.
fn moves_money(message: &Message) -> bool {
    let (Message::Prepare { work: Some(work), .. } | Message::OnePhase { work: Some(work), .. }) = message
    else {
        return false;
    };
    let ops: Vec<KeyOp> = Vec::from_bytes(work.clone()).expect("work of a keyspace");
    ops.iter().any(|op| matches!(op, KeyOp::Add { .. }))
}
