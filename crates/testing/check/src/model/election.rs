//! Leader election: `campaign`, `resign` and `leader`, which reads the current leader.

use serde_json::Value;

use super::{InvalidOperation, Model, boolean, integer, unknown};
use crate::history::{Call, Operation, Outcome, Reply};

/// An election with at most one leader at a time.
///
/// A successful `campaign` may return its term. Terms must increase: a leader may lose its leadership without
/// noticing, but then the next leader has a larger term. Without terms, a campaign succeeds only if there is
/// no other leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Election;

/// An operation of an [`Election`]. The fields are the key and, except for `Leader`, the candidate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ElectionOp {
    /// Campaigns for leadership.
    Campaign(String, String),
    /// Gives up leadership.
    Resign(String, String),
    /// Reads the current leader; null if there is none.
    Leader(String),
}

/// An answer of an [`Election`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ElectionAnswer {
    /// Success, without a term.
    Done,
    /// Elected in this term.
    Term(i64),
    /// Not successful.
    Refused,
    /// The current leader.
    Leads(Option<String>),
}

/// The state of an [`Election`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Leadership {
    /// Current leader.
    pub leader: Option<String>,
    /// Largest term so far.
    pub term: Option<i64>,
    /// True once a campaign has succeeded without a term.
    pub lacks_terms: bool,
}

impl Model for Election {
    type Op = ElectionOp;
    type Answer = ElectionAnswer;
    type State = Leadership;

    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(ElectionOp, Option<ElectionAnswer>), InvalidOperation> {
        let key = call.key.as_deref().unwrap_or_default().to_owned();
        let op = match &*call.op {
            "campaign" => ElectionOp::Campaign(key, String::new()),
            "resign" => ElectionOp::Resign(key, String::new()),
            "leader" => ElectionOp::Leader(key),
            _ => return Err(unknown(call, "leader election", "campaign, resign and leader").into()),
        };
        let Some(reply) = reply else { return Ok((op, None)) };
        let answer = match (&op, &reply.value) {
            (ElectionOp::Leader(_), Some(Value::Null)) => ElectionAnswer::Leads(None),
            (ElectionOp::Leader(_), Some(Value::String(name))) => ElectionAnswer::Leads(Some(name.clone())),
            (ElectionOp::Leader(_), _) => {
                return Err(
                    "the answer to `leader` is the name of a client, or null if there is no leader".into()
                );
            }
            (ElectionOp::Campaign(..), Some(term @ Value::Number(_))) => {
                ElectionAnswer::Term(integer("a term", term)?)
            }
            _ if boolean(call, reply)? == Some(false) => ElectionAnswer::Refused,
            _ => ElectionAnswer::Done,
        };
        Ok((op, Some(answer)))
    }

    fn decode_operation(
        &self,
        operation: &Operation,
    ) -> Result<(ElectionOp, Option<ElectionAnswer>), InvalidOperation> {
        let reply = match &operation.outcome {
            Outcome::Ok(reply) => Some(reply),
            Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
        };
        let (mut op, answer) = self.decode(&operation.call, reply)?;
        if let ElectionOp::Campaign(_, who) | ElectionOp::Resign(_, who) = &mut op {
            *who = operation.session.as_ref().unwrap_or(&operation.client).to_string();
        }
        Ok((op, answer))
    }

    fn part<'a>(&self, op: &'a ElectionOp) -> Option<&'a str> {
        match op {
            ElectionOp::Campaign(key, _) | ElectionOp::Resign(key, _) | ElectionOp::Leader(key) => Some(key),
        }
    }

    fn init(&self) -> Leadership {
        Leadership::default()
    }

    fn step(
        &self,
        state: &Leadership,
        op: &ElectionOp,
        answer: Option<&ElectionAnswer>,
    ) -> Option<Leadership> {
        match (op, answer) {
            (ElectionOp::Campaign(_, who), Some(ElectionAnswer::Term(term))) => (state.term < Some(*term))
                .then(|| Leadership { leader: Some(who.clone()), term: Some(*term), ..*state }),
            (ElectionOp::Campaign(..), Some(ElectionAnswer::Refused)) => {
                state.leader.is_some().then(|| state.clone())
            }
            (ElectionOp::Campaign(_, who), _) => match &state.leader {
                // The answer that was lost may have had a larger term.
                Some(leader) if leader != who && answer.is_none() && !state.lacks_terms => {
                    let term = state.term.map(|term| term.saturating_add(1));
                    Some(Leadership { leader: Some(who.clone()), term, ..*state })
                }
                Some(leader) if leader != who => answer.is_none().then(|| state.clone()),
                _ => {
                    let lacks_terms = state.lacks_terms || answer.is_some();
                    Some(Leadership { leader: Some(who.clone()), lacks_terms, ..*state })
                }
            },
            (ElectionOp::Resign(_, who), _) => {
                let leads = state.leader.as_ref() == Some(who);
                let refused = answer == Some(&ElectionAnswer::Refused);
                if refused && leads {
                    return None;
                }
                let leader = if leads { None } else { state.leader.clone() };
                Some(Leadership { leader, ..state.clone() })
            }
            (ElectionOp::Leader(_), Some(ElectionAnswer::Leads(seen))) => {
                (*seen == state.leader).then(|| state.clone())
            }
            (ElectionOp::Leader(_), _) => Some(state.clone()),
        }
    }

    fn is_read_only(&self, op: &ElectionOp, answer: Option<&ElectionAnswer>) -> bool {
        matches!(op, ElectionOp::Leader(_)) || answer == Some(&ElectionAnswer::Refused)
    }

    fn describe(&self, state: &Leadership) -> String {
        let leader = state.leader.as_deref().unwrap_or("nobody");
        let term = state.term.map_or(String::new(), |term| format!(" in term {term}"));
        format!("{leader} leads{term}")
    }
}
