//! A keyspace on the log as a service for sagas.
//!
//! One log entry contains a step's operations and a *mark* that records the step. A compensation works in the
//! same way. Marks are internal keys of the keyspace, named by saga and step. They handle the three anomalies
//! of sagas:
//!
//! * A duplicate request finds the mark, and gets the first answer.
//! * A compensation without its action only leaves a mark.
//! * An action that arrives after its compensation finds that mark, and is refused.
//!
//! Later steps remove the marks of sagas below the orchestrator's floor. The floor is stored too, and sagas
//! below it are refused.
//!
//! The work is JSON as in the HTTP API. References to outputs of earlier steps ([`outputs`](crate::outputs))
//! are replaced here.

use super::plan::{Planned, Route, check_key};
use super::{HostedError, Transactions, ops};
use crate::{outputs, text};
use bytes::Bytes;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_keyspaces::{Keyspace, KeyspaceId};
use synod_protocols::commit::{Decision, KeyOp, READ_BYTES_MAX, Refusal};
use synod_protocols::saga::{Failure, Given, Message, SagaId};
use synod_protocols::{NodeId, Wire};

/// Key of the stored floor.
const FLOOR: &str = "\0saga-floor";
/// Key prefix of marks.
const MARKS: &str = "\0saga/";
/// Maximum number of old marks that one step removes.
const REMOVED_MAX: usize = 64;
/// Timeout of one step.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of immediate attempts, if another step changes the floor meanwhile.
const TRIES: usize = 8;

/// For each keyspace, a key before which this member has found no marks. A scan from the beginning would have
/// to pass all removed ones.
pub(super) type Cursors = RefCell<BTreeMap<KeyspaceId, String>>;

/// Handles a message and returns the answer. Returns `None` if the outcome is unknown.
pub(super) async fn serve(
    transactions: &Transactions,
    cursors: &Cursors,
    space: &Keyspace,
    message: Message,
) -> Option<Message> {
    match message {
        Message::Act { floor, saga, step, work, given, is_final } => {
            let service = Service { transactions, cursors, space, floor, saga, step: &step };
            let answer = service.act(&work, &given, is_final).await?;
            Some(match answer {
                Ok(output) => Message::Acted { saga, step, output },
                Err(failure) => Message::Failed { saga, step, is_compensation: false, failure },
            })
        }
        Message::Compensate { floor, saga, step, work, given } => {
            let service = Service { transactions, cursors, space, floor, saga, step: &step };
            let answer = service.compensate(&work, given).await?;
            Some(match answer {
                Ok(()) => Message::Compensated { saga, step },
                Err(failure) => Message::Failed { saga, step, is_compensation: true, failure },
            })
        }
        _ => None,
    }
}

/// A step of a saga at one keyspace.
struct Service<'a> {
    transactions: &'a Transactions,
    cursors: &'a Cursors,
    space: &'a Keyspace,
    floor: SagaId,
    saga: SagaId,
    step: &'a str,
}

/// Values of a step's marks.
struct Marks {
    floor: Option<Bytes>,
    acted: Option<Bytes>,
    refused: Option<Bytes>,
    undone: Option<Bytes>,
}

/// Result of an attempt.
enum Tried {
    Done,
    /// Refused, with the reason.
    Refused(String),
    /// A concurrent change or a lock interfered. The attempt can be repeated.
    InTheWay,
    Unknown,
}

impl Service<'_> {
    async fn act(&self, work: &Bytes, given: &[Given], is_final: bool) -> Option<Result<Bytes, Failure>> {
        let refused = |why: String| Some(Err(Failure::Refused { why }));
        let ops = operations(work, given);
        for _ in 0..TRIES {
            let marks = self.marks()?;
            if let Some(acted) = marks.acted {
                return Some(Ok(output(&acted)));
            }
            if let Some(why) = marks.refused {
                return refused(String::from_utf8_lossy(&why).into_owned());
            }
            if marks.undone.is_some() {
                return refused("the step was already compensated".into());
            }
            let tried = match &ops {
                Ok(ops) => {
                    let mut all = self.guarded(&marks, &["refused", "undone", "acted"])?;
                    all.extend(ops.iter().cloned());
                    all.push(KeyOp::Keep { key: self.mark("acted") });
                    self.run(all).await
                }
                Err(why) => Tried::Refused(why.clone()),
            };
            match tried {
                Tried::Done => {}
                Tried::InTheWay => tokio::task::yield_now().await,
                Tried::Unknown => return None,
                Tried::Refused(why) if !is_final => return refused(why),
                Tried::Refused(why) => {
                    // Store the refusal, so that a repeated request gets the same answer.
                    let mut mark = self.guarded(&marks, &["refused", "undone", "acted"])?;
                    let value = Some(Bytes::from(why));
                    mark.push(KeyOp::Put { key: self.mark("refused"), value });
                    self.run(mark).await;
                }
            }
        }
        Some(Err(Failure::Busy))
    }

    async fn compensate(&self, work: &Bytes, mut given: Vec<Given>) -> Option<Result<(), Failure>> {
        for _ in 0..TRIES {
            let marks = self.marks()?;
            if marks.undone.is_some() {
                return Some(Ok(()));
            }
            let mut all = self.guarded(&marks, &["undone"])?;
            all.push(KeyOp::Expect { key: self.mark("acted"), value: marks.acted.clone() });
            if let Some(acted) = &marks.acted {
                // The keyspace knows this output even if the orchestrator never received it.
                given.retain(|given| given.step != self.step);
                given.push(Given { step: self.step.into(), output: output(acted) });
                match operations(work, &given) {
                    Ok(ops) => all.extend(ops),
                    Err(why) => return Some(Err(Failure::Refused { why })),
                }
            }
            all.push(KeyOp::Put { key: self.mark("undone"), value: Some(Bytes::new()) });
            match self.run(all).await {
                Tried::Done => {}
                Tried::InTheWay => tokio::task::yield_now().await,
                Tried::Unknown => return None,
                // Not stored: a later attempt may succeed, for example when an account has enough money
                // again.
                Tried::Refused(why) => return Some(Err(Failure::Refused { why })),
            }
        }
        Some(Err(Failure::Busy))
    }

    fn mark(&self, what: &str) -> String {
        format!("{MARKS}{:020}/{}/{what}", self.saga.0, self.step)
    }

    /// Reads the marks from the applied state, because only durable results may be reported.
    fn marks(&self) -> Option<Marks> {
        let state = self.transactions.member.state();
        let value = |key: &str| state.keyspaces().value(self.space.id, key.as_bytes()).ok();
        Some(Marks {
            floor: value(FLOOR)?,
            acted: value(&self.mark("acted"))?,
            refused: value(&self.mark("refused"))?,
            undone: value(&self.mark("undone"))?,
        })
    }

    /// Returns the operations at the beginning of a step's entry. They check that the marks are unchanged,
    /// and remove old marks. Returns `None` if the saga is below the floor, and therefore over.
    fn guarded(&self, marks: &Marks, absent: &[&str]) -> Option<Vec<KeyOp>> {
        let known = marks.floor.as_ref().and_then(|floor| std::str::from_utf8(floor).ok()?.parse().ok());
        let floor = self.floor.0.max(known.unwrap_or(0));
        if self.saga.0 < floor {
            return None;
        }
        let mut ops = vec![KeyOp::Expect { key: FLOOR.into(), value: marks.floor.clone() }];
        ops.extend(absent.iter().map(|what| KeyOp::Expect { key: self.mark(what), value: None }));
        if Some(floor) != known {
            ops.push(KeyOp::Put { key: FLOOR.into(), value: Some(Bytes::from(floor.to_string())) });
        }
        ops.extend(
            self.marks_below(floor, known.unwrap_or(0))?
                .into_iter()
                .map(|key| KeyOp::Put { key, value: None }),
        );
        Some(ops)
    }

    /// Returns the first marks of sagas below the floor.
    fn marks_below(&self, floor: u64, stored_floor: u64) -> Option<Vec<String>> {
        let (state, mut cursors) = (self.transactions.member.state(), self.cursors.borrow_mut());
        let cursor = cursors.entry(self.space.id).or_default();
        let old = state.keyspaces().values(self.space.id, MARKS.as_bytes(), cursor.as_bytes(), REMOVED_MAX);
        let below = format!("{MARKS}{floor:020}/");
        let old = old.ok()?.into_iter().filter_map(|(key, _)| String::from_utf8(key.into()).ok());
        let old: Vec<String> = old.take_while(|key| *key < below).collect();
        // Their removal may fail, and sagas from the stored floor on may still add marks.
        let stored = format!("{MARKS}{stored_floor:020}/");
        old.first().unwrap_or(&stored).min(&stored).get(..stored.len())?.clone_into(cursor);
        Some(old)
    }

    async fn run(&self, ops: Vec<KeyOp>) -> Tried {
        let id = NodeId(self.space.id.0);
        // `Transactions::run` would refuse Synod's internal keys.
        let planned = Planned {
            branches: [(id, ops.to_bytes())].into_iter().collect(),
            names: [(id, self.space.name.clone())].into_iter().collect(),
            route: Route::OneEntry,
        };
        match self.transactions.run_planned(planned, TIMEOUT).await {
            Ok(ended) if ended.decision == Decision::Commit => Tried::Done,
            Ok(ended) => match ended.refusal {
                // The unexpected value is one of the marks. Other names are conditions of the step itself.
                Some(Refusal::Unexpected { name }) if name.starts_with('\0') => Tried::InTheWay,
                Some(Refusal::Locked { .. } | Refusal::Busy) | None => Tried::InTheWay,
                Some(why) => Tried::Refused(synod_protocols::Describe::detail(&why)),
            },
            Err(HostedError::TooLarge(why)) => Tried::Refused(why),
            Err(_) => Tried::Unknown,
        }
    }
}

/// Parses the work and inserts the referenced outputs. An error is permanent.
fn operations(work: &Bytes, given: &[Given]) -> Result<Vec<KeyOp>, String> {
    let ops: Vec<Value> = serde_json::from_slice(work).map_err(|_| "the work is invalid".to_owned())?;
    let ops = outputs::fill(&ops, given)?;
    let ops = ops::read(&ops).map_err(|error| error.why)?;
    for op in &ops {
        // An inserted output may be an invalid key: empty, too long or internal.
        check_key(op.key()).map_err(|error| error.why)?;
    }
    Ok(ops)
}

/// Converts the values that a step has read to JSON, which later steps can use.
fn output(read: &Bytes) -> Bytes {
    let values = Vec::<Option<Bytes>>::from_bytes(read.clone()).unwrap_or_default();
    let text = ops::shown(&values).to_string();
    if text.len() <= 2 * READ_BYTES_MAX {
        return Bytes::from(text);
    }
    // An escaped control character has six bytes. The output must fit into an entry of the log.
    let encoded = values.iter().map(|value| value.as_deref().map_or(Value::Null, text::encoded));
    Bytes::from(encoded.collect::<Value>().to_string())
}
