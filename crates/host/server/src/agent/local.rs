//! The requests that the agent serves from its own registrations.

use super::tokens::{ask_about, maybe_hash, ticket_in};
use super::{Shared, Stop};
use bytes::Bytes;
use http::StatusCode;
use std::time::Duration;
use synod_consul::agent::{Caller, Token};
use synod_consul::api::{Action, Endpoint, Reply, Request, RequestLimits, Site, View};
use synod_consul::{Command, Permissions, Refusal};
use synod_protocols::Wire;
use tokio::time::timeout;

/// Maximum time for which a change waits until the catalog has it. The response is the same afterwards.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of credentials, in bytes. Larger ones are denied, because a member might refuse to read them,
/// and so never deny them.
const TOKEN_BYTES_MAX: usize = 8 << 10;
/// The name of the datacenter until a member has told it.
const DATACENTER_DEFAULT: &str = "dc1";

/// An admitted client, and the settings by which its request is parsed.
pub(super) struct Admitted {
    caller: Caller,
    ticket: Option<Token>,
    site: Site,
}

/// Returns the agent as its clients see it, with the default limits. A new agent waits for its first
/// heartbeat, because the response names the datacenter.
pub(super) async fn site(shared: &Shared) -> Site {
    let is_known = || shared.runner.borrow().datacenter().is_some() || !shared.contact.borrow().is_lost;
    shared.unless_failing(shared.until(is_known)).await;
    let datacenter = shared.runner.borrow().datacenter().unwrap_or(DATACENTER_DEFAULT).to_owned();
    Site { agent: shared.agent.clone(), datacenter, limits: RequestLimits::default() }
}

/// Asks a member for the permissions of a token, unless none can be reached.
pub(super) async fn admit(shared: &Shared, token: Token) -> Result<Admitted, Reply> {
    if token.0.len() > TOKEN_BYTES_MAX {
        return Err(Reply::text(
            403,
            format!("Permission denied: a token has at most {TOKEN_BYTES_MAX} bytes"),
        ));
    }
    let answer = ask_about(shared, &token).await;
    let ticket = answer.as_ref().and_then(ticket_in);
    let reported = match answer {
        Some(answer) if answer.status == StatusCode::OK => {
            <(Permissions, RequestLimits)>::from_bytes(answer.body).ok()
        }
        Some(answer) if answer.status.is_client_error() => {
            return Err(Reply::text(answer.status.as_u16(), answer.body));
        }
        _ => None,
    };

    let (permissions, limits) = reported.unzip();
    let caller = shared.runner.borrow().caller(token, permissions);
    let caller =
        caller.ok_or(Reply::text(403, "Permission denied: send the token NAME:PASSWORD of a user"))?;
    if caller.permissions.is_none() {
        let turn = shared.runner.borrow_mut().turn_of(shared.now(), &caller.token);
        let refusal = Reply::text(429, "Too many new tokens while no member can be reached: try again later");
        shared.sleep_until(turn.ok_or(refusal)?).await;
    }
    maybe_hash(shared, &caller.token).await;
    Ok(Admitted { caller, ticket, site: Site { limits: limits.unwrap_or_default(), ..site(shared).await } })
}

/// Executes a request, given the rest of its path and its query.
pub(super) async fn answer(
    shared: &Shared,
    Admitted { caller, ticket, site }: Admitted,
    endpoint: &Endpoint,
    target: (&str, &str),
    body: Bytes,
) -> Result<Reply, Reply> {
    match endpoint.parse(&Request::new(&site, target, body, &|| 0)?)? {
        Action::Read(read, view) => Ok(view.reply(&Ok(shared.runner.borrow().read(&caller, &read.query)))),
        Action::Write(command, view) => change(shared, &caller, ticket, command, &view).await,
        Action::Leave => leave(shared, &caller).await,
        other => unreachable!("{} is not {other:?}", endpoint.name()),
    }
}

async fn change(
    shared: &Shared,
    caller: &Caller,
    ticket: Option<Token>,
    command: Command,
    view: &View,
) -> Result<Reply, Reply> {
    let executed = shared.runner.borrow_mut().execute(shared.now(), caller, command);
    let subjects = executed.map_err(|refusal| view.reply(&Err(refusal)))?;
    if let Some(ticket) = ticket {
        shared.runner.borrow_mut().on_ticket(&caller.token, ticket);
    }
    shared.input.notify_one();
    maybe_hash(shared, &caller.token).await;
    let saved = shared.store.save(&shared.runner).await;
    saved.map_err(|why| Reply::text(500, format!("The change may be lost at the agent's restart. {why}")))?;

    // Clients expect to find their service, and to create sessions that depend on their checks.
    let is_published = || !subjects.iter().any(|subject| shared.runner.borrow().is_publishing(subject));
    let _ = timeout(PUBLICATION_TIMEOUT, shared.until(is_published)).await;
    Ok(view.reply(&Ok(Vec::new())))
}

async fn leave(shared: &Shared, caller: &Caller) -> Result<Reply, Reply> {
    match &caller.permissions {
        Some(Permissions { writes: None, .. }) => {}
        Some(_) => return Err(Reply::text(403, Refusal::Denied("this agent").to_string())),
        None => {
            return Err(Reply::text(
                500,
                "No member can be reached to check the token: send SIGTERM instead",
            ));
        }
    }
    shared.stop(Stop::Leave).await;
    Ok(Reply::text(200, ""))
}
