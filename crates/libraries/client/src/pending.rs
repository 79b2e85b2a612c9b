//! Results that exist only once a transaction has committed.

use crate::{Error, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock};
use synod_api::to_json;
use synod_api::transactions::TransactionOutcome;

/// The outcome of one run of a transaction's function, from its commit on.
pub(crate) type Commit = Arc<OnceLock<TransactionOutcome>>;

thread_local! {
    /// The commit of the order whose result is being decoded. `Deserialize` has no other way to get it.
    static DECODED: RefCell<Commit> = RefCell::default();
}

/// The result of a participant, or the id of a saga. Return it from the transaction's function, and call
/// [`Pending::result`] after the commit. An order can store it as a part of its result.
#[derive(Clone, Debug, Serialize)]
pub struct Pending<T = Value> {
    #[serde(rename = "$synod-pending")]
    participant: Option<String>,
    #[serde(skip)]
    commit: Commit,
    #[serde(skip)]
    result: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Pending<T> {
    /// Returns the result.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless the run that has created this has committed.
    pub fn result(&self) -> Result<T> {
        let early =
            || Error::Invalid("there is no result before the commit: return it from the function".into());
        let outcome = self.commit.get().ok_or_else(early)?;
        let result = match &self.participant {
            Some(name) => {
                outcome.results.get(name).cloned().unwrap_or_else(|| to_json(&outcome.answers.get(name)))
            }
            None => to_json(&outcome.saga),
        };
        serde_json::from_value(result).map_err(|_| Error::missing("saga"))
    }
}

impl<T> Pending<T> {
    /// Without a participant, it stands for the id of the transaction's saga.
    pub(crate) fn new(participant: Option<String>, commit: Commit) -> Pending<T> {
        Pending { participant, commit, result: PhantomData }
    }
}

impl<'de, T> Deserialize<'de> for Pending<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Stored {
            #[serde(rename = "$synod-pending", deserialize_with = "Option::deserialize")]
            participant: Option<String>,
        }
        Ok(Pending::new(Stored::deserialize(deserializer)?.participant, DECODED.with_borrow(Arc::clone)))
    }
}

/// Decodes the result of an order. Each [`Pending`] in it refers to this outcome.
pub(crate) fn decode_result<T: DeserializeOwned>(mut outcome: TransactionOutcome) -> serde_json::Result<T> {
    let stored = outcome.result.take().unwrap_or_default();
    DECODED.set(Arc::new(outcome.into()));
    let result = serde_json::from_value(stored);
    DECODED.take();
    result
}
