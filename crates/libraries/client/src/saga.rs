//! Starting, inspecting and controlling sagas.

use crate::client::after;
use crate::order::OrderCall;
use crate::request::Effect;
use crate::{Client, Error, Order, Request, Result, Saga, SagaState, SagaStatus, new_key, segment};
use futures_util::{Stream, TryStreamExt, stream};
use http::Method;
use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_api::sagas::{ApproveStep, RefuseStep, SagaAccepted, SagaPage, SagaRequest};

/// Time for which one request waits for the end of a saga. A member that is cut off never sees that end.
const POLL: Duration = Duration::from_secs(5);
/// Number of sagas in a page of a list.
const PAGE_SAGAS: usize = 100;

/// Conditions of [`Client::sagas`]. The default selects all sagas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SagaFilter {
    /// State of the sagas.
    pub state: Option<SagaState>,
    /// Name in their plans.
    pub name: Option<String>,
    /// Keyspace or service of one of their steps.
    pub service: Option<String>,
    /// A part of their name, in any case.
    pub name_contains: Option<String>,
    /// Id of their order, whichever user has started them.
    pub order_id: Option<String>,
    /// Earliest time of their start.
    pub since: Option<SystemTime>,
    /// Time before which they have started.
    pub until: Option<SystemTime>,
}

/// Sagas.
impl Client {
    /// Starts a saga, and returns its id. The cluster runs it to its end, even if this client crashes.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn start_saga(&self, saga: &Saga) -> Result<String> {
        let request = Request::new(Method::POST, "/v1/sagas").json(&saga.0).idempotency_key(&new_key());
        Ok(self.call::<SagaAccepted>(&request).await?.saga)
    }

    /// Like [`Client::start_saga`], but later calls with this order id return the same saga. The order's
    /// fingerprint defaults to what the steps do.
    ///
    /// # Errors
    /// [`Error::Refused`] for an invalid plan or a stale sequencer, [`Error::OrderReused`], and otherwise
    /// [`Error::OutcomeUnknown`], because an earlier call may still start it. It is safe to call again.
    pub async fn start_saga_once(&self, order: impl Into<Order>, saga: &Saga) -> Result<String> {
        let mut call = OrderCall::new(self, order.into(), after(self.timeout))?;
        call.has_fixed_work = call.request.fingerprint.is_empty();
        let plan = SagaRequest { order: Some(call.request.clone()), ..saga.0.clone() };
        let accepted = call.send::<SagaAccepted>(Request::new(Method::POST, "/v1/sagas").json(&plan)).await;
        accepted.map(|accepted| accepted.saga).map_err(|error| call.conclude(error))
    }

    /// Returns the state of a saga, with its plan and its history until they expire.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn saga(&self, id: &str) -> Result<SagaStatus> {
        self.call(&Request::new(Method::GET, format!("/v1/sagas/{}", segment(id)))).await
    }

    /// Returns the sagas that the user may see, newest first and without their plans and histories.
    pub fn sagas(
        &self,
        filter: &SagaFilter,
    ) -> impl Stream<Item = Result<SagaStatus>> + Send + Unpin + use<> {
        let millis = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let [since, until] = [filter.since, filter.until].map(|time| Some(millis(time?).to_string()));
        let conditions = [
            ("state", filter.state.map(SagaState::name)),
            ("name", filter.name.as_deref()),
            ("service", filter.service.as_deref()),
            ("name-contains", filter.name_contains.as_deref()),
            ("order-id", filter.order_id.as_deref()),
            ("since-ms", since.as_deref()),
            ("until-ms", until.as_deref()),
        ];
        let query =
            conditions.into_iter().filter_map(|(name, value)| Some(format!("&{name}={}", segment(value?))));
        let first = format!("/v1/sagas?limit={PAGE_SAGAS}{}", query.collect::<String>());

        let start = (self.clone(), first.clone(), Some(first));
        let pages = stream::try_unfold(start, |(client, first, path)| async move {
            let Some(path) = path else { return Ok::<_, Error>(None) };
            let page: SagaPage = client.call(&Request::new(Method::GET, path)).await?;
            let next = page.next.map(|after| format!("{first}&after={}", segment(&after)));
            Ok(Some((stream::iter(page.sagas.into_iter().map(Ok)), (client, first, next))))
        });
        Box::pin(pages.try_flatten())
    }

    /// Starts the compensation of a saga. [`Client::wait_for_saga`] waits for its end.
    ///
    /// # Errors
    /// As [`Client::call`]. It is refused once the pivot has started, and for a saga from a backup.
    pub async fn cancel_saga(&self, id: &str) -> Result<()> {
        // It would also end the pause after a restore, which is an operator's decision.
        if self.saga(id).await?.restored {
            return Err(Error::Invalid(format!(
                "the saga {id} was restored from a backup: ask an operator to run `synod saga resume`"
            )));
        }
        self.intervene(Request::new(Method::POST, format!("/v1/sagas/{}/cancel", segment(id)))).await
    }

    /// Approves a step that waits for a person, or will. It is safe to call again.
    ///
    /// # Errors
    /// As [`Client::call`]. It is refused once the saga is being compensated.
    pub async fn approve_saga(&self, id: &str, step: &str) -> Result<()> {
        self.approve_saga_with(id, step, Value::Null).await
    }

    /// Like [`Client::approve_saga`], with the output of an [approval](Saga::approval).
    ///
    /// # Errors
    /// Also if the step was approved with another value.
    pub async fn approve_saga_with(&self, id: &str, step: &str, value: impl Into<Value>) -> Result<()> {
        self.intervene(step_request(id, step, "approve").json(&ApproveStep { value: value.into() })).await
    }

    /// Refuses a step that waits for a person, which compensates the saga. It is safe to call again.
    ///
    /// # Errors
    /// As [`Client::call`]. It is too late after an approval, and once the pivot has started.
    pub async fn refuse_saga(&self, id: &str, step: &str, why: &str) -> Result<()> {
        self.intervene(step_request(id, step, "refuse").json(&RefuseStep { why: why.to_owned() })).await
    }

    /// Lets the time of a step's wait run out, now or when it begins: a timer ends, and an approval misses
    /// its deadline. It is for tests and administrators.
    ///
    /// # Errors
    /// As [`Client::call`]. It needs the role `root`.
    pub async fn skip_saga_wait(&self, id: &str, step: &str) -> Result<()> {
        self.intervene(step_request(id, step, "skip-wait")).await
    }

    async fn intervene(&self, request: Request) -> Result<()> {
        self.without_sequencer().call::<SagaAccepted>(&request.effect(Effect::Idempotent)).await.map(drop)
    }

    /// Waits until a saga is done or compensated, at most for the client's timeout.
    ///
    /// # Errors
    /// Always [`Error::OutcomeUnknown`], because the saga continues.
    pub async fn wait_for_saga(&self, id: &str) -> Result<SagaStatus> {
        let deadline = after(self.timeout);
        let request =
            Request::new(Method::GET, format!("/v1/sagas/{}?wait={}s", segment(id), POLL.as_secs()))
                .wait(POLL);
        let mut delay = None;
        loop {
            match self.call_until::<SagaStatus>(&request, deadline).await {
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

fn step_request(id: &str, step: &str, action: &str) -> Request {
    Request::new(Method::POST, format!("/v1/sagas/{}/steps/{}/{action}", segment(id), segment(step)))
}
