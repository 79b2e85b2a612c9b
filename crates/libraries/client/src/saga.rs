//! Plans and outcomes of sagas.

use crate::client::after;
use crate::{Client, Error, Request, Result, new_key, segment};
use http::Method;
use std::time::Duration;
use synod_api::sagas::{self, SagaAccepted, SagaRequest, Step, Work};

/// Time for which one request waits for the end of a saga. A member that is cut off never sees that end.
const POLL: Duration = Duration::from_secs(5);

/// The plan of a saga, for [`Client::start_saga`].
#[derive(Clone, Debug, PartialEq)]
pub struct Saga(SagaRequest);

impl Saga {
    /// Creates an empty plan. The name is for lists, and need not be unique.
    pub fn new(name: &str) -> Saga {
        Saga(SagaRequest { name: name.to_owned(), steps: Vec::new(), order: None })
    }

    /// Adds a step at an HTTP service or a keyspace, after the previous one. Returns it, so that its order
    /// and its deadlines can be changed. Only the steps before the pivot need a compensation.
    pub fn step(&mut self, name: &str, service: &str, action: Work, compensation: Option<Work>) -> &mut Step {
        let steps = &mut self.0.steps;
        let index = steps.len();
        steps.push(Step {
            name: name.to_owned(),
            service: service.to_owned(),
            action: action.into(),
            compensation: compensation.map(Into::into),
            after: steps.last().map(|previous| previous.name.clone()).into_iter().collect(),
            ..Step::default()
        });
        &mut steps[index]
    }

    /// Adds the step after which the saga can no longer be undone.
    pub fn pivot(&mut self, name: &str, service: &str, action: Work) -> &mut Step {
        let step = self.step(name, service, action, None);
        step.pivot = true;
        step
    }
}

/// Sagas.
impl Client {
    /// Starts a saga, and returns its id. The cluster runs it to its end, even if this client crashes.
    ///
    /// The same `order_id` returns the same saga while the cluster keeps its outcome: by default, until 24
    /// hours after its end.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn start_saga(&self, saga: &Saga, order_id: Option<&str>) -> Result<String> {
        let request = Request::new(Method::POST, "/v1/sagas")
            .json(&saga.0)
            .idempotency_key(&order_id.map_or_else(new_key, segment));
        Ok(self.call::<SagaAccepted>(&request).await?.saga)
    }

    /// Waits until a saga is done or compensated, at most for the client's timeout.
    ///
    /// # Errors
    /// Always [`Error::OutcomeUnknown`], because the saga continues.
    pub async fn wait_for_saga(&self, id: &str) -> Result<sagas::Saga> {
        let deadline = after(self.timeout);
        let request =
            Request::new(Method::GET, format!("/v1/sagas/{}?wait={}s", segment(id), POLL.as_secs()))
                .wait(POLL);
        let mut delay = None;
        loop {
            match self.call_until::<sagas::Saga>(&request, deadline).await {
                Ok(saga) if saga.state.has_ended() => return Ok(saga),
                Ok(saga) => delay = Some(saga.why.unwrap_or_else(|| format!("it is {}", saga.state))),
                Err(error) => {
                    let why = delay.filter(|_| error.code().is_none()).unwrap_or_else(|| error.to_string());
                    return Err(Error::OutcomeUnknown(format!("the saga {id} has no outcome yet: {why}")));
                }
            }
        }
    }
}
