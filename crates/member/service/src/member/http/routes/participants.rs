//! Registration of external participants.

use super::keyspaces::{self, REMOVAL_POLL, REMOVAL_WAIT, is_forced, require_room};
use super::prelude::*;
use super::transactions::listing;
use crate::member::transactions::{ParticipantQuery, QueryError, REPLY_SCHEME, registration};
use synod_api::participants::{Participant, ParticipantKind, ParticipantList, Registration};
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::{Command, ExternalParticipant, Limit, NAME_BYTES_MAX};
use synod_protocols::NodeId;
use synod_replica::Versions;

const SYNTAX: &str = concat!(
    r#"{"kind":"postgres","url":"postgres://USER:PASSWORD@HOST:PORT/DATABASE"} or "#,
    r#"{"kind":"cluster","endpoints":["http://HOST:PORT"],"keyspace":"NAME"} or "#,
    r#"{"kind":"http","url":"http://HOST:PORT"}"#,
);

const NAME: Parameter = Parameter::path(
    "participant",
    "Name of the participant. It must differ from the names of all keyspaces.",
    "shop",
);
const FORCE: Parameter = Parameter {
    description: "Also removes an unreachable database. Aborted transactions may stay prepared in it.",
    ..keyspaces::FORCE
};

routes!(
    /// List registered participants
    #[route("GET /v1/participants", Access::Admin, linearizable)]
    fn list(cx: &mut Context<'_, '_>) -> Handled<ParticipantList> {
        let all = cx.state().registry().external_participants();
        done(ParticipantList { participants: all.map(|it| describe(cx, it)).collect() })
    }

    /// Show a participant
    #[route("GET /v1/participants/{participant}", Access::Admin, linearizable, parameters(&[NAME]))]
    fn show(cx: &mut Context<'_, '_>) -> Handled<Participant> {
        done(describe(cx, &find(cx)?))
    }

    /// Register a participant
    ///
    /// Participants of transactions are PostgreSQL databases, and linearizable or sequential keyspaces of
    /// other Synod clusters. HTTP services take part in sagas, and with `two-phase` in transactions.
    /// Addresses and credentials can change at any time, and responses omit the secrets. Registration tests
    /// if a database supports prepared transactions, and creates the tables `synod_transactions`,
    /// `synod_coordinators` and `synod_heuristics` in it.
    #[route(
        "PUT /v1/participants/{participant}",
        Access::Admin,
        without_space,
        parameters(&[NAME]),
        secret_body,
        syntax(SYNTAX),
        example(r#"{"kind":"http","url":"http://127.0.0.1:8080"}"#),
        status(StatusCode::CREATED),
        responds(200, "The participant already existed, and was updated.")
    )]
    fn register(cx: &mut Context<'_, '_>, body: &Registration) -> Handled<Participant> {
        // Open transactions and sagas may need new credentials or a new address to end, even on a full disk.
        if find(cx).is_err() {
            cx.require_space(Growth::Data)?;
            let count = cx.state().registry().external_participants().count();
            let text = "participants are registered: remove one first";
            require_room(Limit::Participants, count, cx.config.http.participants_max, text)?;
        }

        // Only the registration of a service needs no call.
        if !matches!(body, Registration::Http { .. }) {
            require_active(cx)?;
        }

        let requested = body.clone();
        let query = |ticket| ParticipantQuery::Identify(body.clone(), ticket);
        let mut identified = cx.ask_participant(query).map(move |cx, result| {
            let identified = result.map_err(failure)?;
            check_remote_keyspace(cx, &requested, &identified)?;
            Ok(identified)
        })?;
        let mut replacement = None;
        Ok(Wait::new(move |cx| {
            let identified = ready!(identified.result(cx))?;
            begun(&mut replacement, || replace(cx, identified.clone()))?.poll(cx)
        }))
    }

    /// Remove a participant
    ///
    /// Refused while the participant takes part in a transaction or a saga.
    #[route("DELETE /v1/participants/{participant}", Access::Admin, parameters(&[NAME, FORCE]))]
    fn delete(cx: &mut Context<'_, '_>) -> Handled<Participant> {
        let external = find(cx)?;
        let removed = describe(cx, &external);
        let force = is_forced(cx)?;
        let mut work = unfinished_work(cx, external, force)?;
        let command = Command::Unregister { name: removed.name.clone() };
        let mut removal = None;
        Ok(Wait::new(move |cx| {
            if let Some(why) = ready!(work.result(cx))?.take() {
                return Poll::Ready(Err(conflict(ErrorCode::ParticipantInTransaction, why).into()));
            }
            ready!(cx.request(&mut removal, || requests::participant(&command)))??;
            Poll::Ready(Ok(removed.clone()))
        }))
    }

    /// Activate the participants of a restored cluster
    ///
    /// A restored cluster calls no participant, because the old cluster may still use them. This request
    /// states that the old cluster is gone for good. It cannot be undone, and is safe to repeat.
    #[route("POST /v1/activate-participants", Access::Admin, linearizable, without_space)]
    fn activate(_cx: &mut Context<'_, '_>) -> Handled<ParticipantList> {
        Ok(activate_remaining())
    }
);

/// Refuses a request that would call a participant of a restored cluster.
pub(super) fn require_active(cx: &Context<'_, '_>) -> Result<(), ApiError> {
    match registration::are_inactive(cx.state().registry()) {
        true => Err(conflict(ErrorCode::CannotTakePart, registration::INACTIVE)),
        false => Ok(()),
    }
}

/// Registers the inactive participants again, one at a time. Calls begin after the last one.
fn activate_remaining() -> Wait<ParticipantList> {
    let mut registering = None;
    Wait::new(move |cx| {
        loop {
            if let Some(ticket) = registering {
                ready!(cx.reply(ticket))??;
            }
            let all = || cx.state().registry().external_participants();
            let Some(next) = all().find(|it| registration::is_inactive(it)) else {
                let participants = all().map(|it| describe(cx, it)).collect();
                return Poll::Ready(Ok(ParticipantList { participants }));
            };
            let description = registration::activated(&next.description);
            let command = Command::Register { name: next.name.clone(), description };
            registering = Some(cx.submit(requests::participant(&command)));
        }
    })
}

/// Checks that an identified keyspace of another cluster can take part.
fn check_remote_keyspace(
    cx: &Context<'_, '_>,
    requested: &Registration,
    identified: &Registration,
) -> Result<(), ApiError> {
    let Some((remote, _)) = registration::remote_keyspace(identified) else { return Ok(()) };
    let is_same = |other: &Registration| registration::is_same_system(other, identified);
    // One participant with two names would have to prepare the same transaction twice.
    let mut others = cx.state().registry().external_participants().filter(|it| it.name != cx.segment(&NAME));
    let alias = others.find(|other| registered(other).as_ref().is_some_and(is_same));

    let why = if remote.cluster == coordinator_of(cx.config.cluster) {
        "the keyspace belongs to this cluster: use its name in transactions, without registration".to_owned()
    } else if matches!(requested, Registration::Cluster { found: Some(_), .. }) && !is_same(requested) {
        format!(
            "`found` does not match the keyspace at these endpoints, {remote}: correct the endpoints, or \
             omit `found`"
        )
    } else if let Some(alias) = alias {
        format!("this keyspace is already registered as `{}`: use that name", alias.name)
    } else {
        return Ok(());
    };
    Err(conflict(ErrorCode::CannotTakePart, why))
}

/// Stores a registration, unless it would replace another system that has unfinished work.
fn replace(cx: &mut Context<'_, '_>, mut new: Registration) -> Handled<Participant> {
    let before = find(cx).ok();
    let same = before.as_ref().and_then(registered).filter(|old| registration::is_same_system(old, &new));
    if let Registration::Cluster { reply_token, .. } = &mut new {
        // A keyspace in doubt has the earlier token.
        *reply_token = match same.as_ref().and_then(registration::reply_token) {
            Some(earlier) => earlier.to_owned(),
            None => format!("{REPLY_SCHEME}{:016x}{:016x}", cx.env.random(), cx.env.random()),
        };
    }
    if let Registration::Postgres { url, former_url, .. } = &mut new {
        // The leader prepares as the old user until it has applied this change. If it fails then, its
        // successor needs that login. Members of the first release could not read the field.
        let address = |url: &str| cx.env.redact_database_url(url);
        *former_url = match same {
            Some(Registration::Postgres { url: ref old, .. })
                if address(old) != address(url) && cx.replica.version() >= Versions::SECOND =>
            {
                Some(old.clone())
            }
            _ => None,
        };
    }
    let id = NodeId(before.as_ref().map_or(0, |before| before.id.0));
    cx.attempt.status = before.is_some().then_some(StatusCode::OK);

    let Some(replaced) = before.filter(|_| same.is_none()) else { return install(cx, id, new) };
    let mut work = unfinished_work(cx, replaced, false)?;
    let mut installation = None;
    Ok(Wait::new(move |cx| {
        let Some(why) = ready!(work.result(cx))? else {
            return begun(&mut installation, || install(cx, id, new.clone()))?.poll(cx);
        };
        let advice = "To change only its address or credentials, register the same database or keyspace, or \
                      keep `two-phase` for a service";
        Poll::Ready(Err(conflict(ErrorCode::ParticipantInTransaction, format!("{why}. {advice}")).into()))
    }))
}

fn install(cx: &mut Context<'_, '_>, id: NodeId, new: Registration) -> Handled<Participant> {
    let mut description = registration::encode(&new, false);
    if registration::are_inactive(cx.state().registry()) {
        description = registration::deactivated(&description);
    }
    let command = Command::Register { name: cx.segment(&NAME).into_owned(), description };
    let mut installation = match new {
        Registration::Postgres { .. } => {
            let query = |ticket| ParticipantQuery::Install(id, new, ticket);
            cx.ask_participant(query).map(|_, result| Ok(result.map_err(failure)?))?
        }
        _ => done(())?,
    };
    let mut registering = None;
    Ok(Wait::new(move |cx| {
        ready!(installation.result(cx))?;
        let registered = ready!(cx.request(&mut registering, || requests::participant(&command)))??;
        Poll::Ready(Ok(describe(cx, &registered)))
    }))
}

/// Describes an open transaction or saga of a participant. It would never learn the outcome after its
/// removal.
fn unfinished_work(
    cx: &mut Context<'_, '_>,
    external: ExternalParticipant,
    force: bool,
) -> Handled<Option<String>> {
    let (id, name) = (external.id, external.name.clone());
    // The client's own last commit may still wait for its acknowledgements.
    let has_no_commit = move |cx: &Context<'_, '_>| Ok(!cx.state().keyspaces().is_in_transaction(id)?);
    let mut commits = Wait::until(cx.now + REMOVAL_WAIT, REMOVAL_POLL, has_no_commit);
    let mut transactions = None;
    let mut stats = None;
    let mut prepared = None;
    Ok(Wait::new(move |cx| {
        ready!(commits.result(cx))?;
        let listing = ready!(begun(&mut transactions, || listing(cx))?.result(cx))?;
        let mut open = listing.transactions.iter().filter(|it| it.is_open());
        if let Some(txn) = open.find(|it| it.participants.contains(&name)).map(|it| it.txn) {
            let why = format!("{name} takes part in the transaction {txn}: wait until it has ended");
            return Poll::Ready(Ok(Some(why)));
        }

        let stats = begun(&mut stats, || cx.coordinate(requests::stats(true)).map(|_, stats| Ok(stats?)))?;
        let service = ready!(stats.result(cx))?.services.iter().find(|(service, _)| *service == name);
        match service.map_or(0, |(_, load)| load.sagas) {
            0 => begun(&mut prepared, || prepared_work(cx, external.clone(), force))?.poll(cx),
            sagas => Poll::Ready(Ok(Some(format!(
                "{name} takes part in {sagas} unfinished sagas: wait until they have ended, or cancel them. \
                 `synod saga list --state open --service {name}` shows them"
            )))),
        }
    }))
}

/// Asks the participant itself. With `force`, one that cannot be asked counts as having nothing prepared.
fn prepared_work(
    cx: &mut Context<'_, '_>,
    external: ExternalParticipant,
    force: bool,
) -> Handled<Option<String>> {
    let Some(registered @ (Registration::Postgres { .. } | Registration::Http { two_phase: true, .. })) =
        registered(&external)
    else {
        return done(None);
    };
    if registration::is_inactive(&external) {
        let why = format!(
            "it is unknown if {} has prepared transactions: {}. In a drill, remove it with force",
            external.name,
            registration::INACTIVE
        );
        return done((!force).then_some(why));
    }
    if registration::of(&external).is_none() {
        let why = "lacks its credentials, so it is unknown if it has prepared transactions. Register it \
                   again. If it is lost for good, remove it with force";
        return done((!force).then(|| format!("{} {why}", external.name)));
    }
    let ExternalParticipant { id, name, .. } = external;
    let query = |ticket| ParticipantQuery::ListPrepared(NodeId(id.0), registered, ticket);
    cx.ask_participant(query).map(move |_, result| {
        Ok(match result {
            Ok(all) => all
                .first()
                .map(|txn| format!("{txn} is prepared at {name}: wait until its coordinator has ended it")),
            Err(_) if force => None,
            Err(failed) => Some(format!(
                "it is unknown if {name} has prepared transactions: {}. If its address or its credentials \
                 have changed, register it again. If it is lost for good, remove it with force",
                failure(failed)
            )),
        })
    })
}

/// Returns a participant's registration, even if it is inactive or lacks its credentials.
fn registered(external: &ExternalParticipant) -> Option<Registration> {
    let description = registration::activated(&external.description);
    serde_json::from_slice(&description).ok().or_else(|| registration::lacks_credentials(&description))
}

/// Returns the participant in the path.
fn find(cx: &Context<'_, '_>) -> Result<ExternalParticipant, ApiError> {
    let name = cx.segment(&NAME);
    registration::named(cx.state().registry(), &name).cloned().ok_or_else(|| unknown(&name))
}

fn unknown(name: &str) -> ApiError {
    let name: String = name.chars().take(NAME_BYTES_MAX).collect();
    let why = format!("there is no registered participant `{name}`: GET /v1/participants lists them");
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ParticipantUnknown, why)
}

fn failure(error: QueryError) -> ApiError {
    match error {
        QueryError::Invalid(why) => bad_request(ErrorCode::Address, why),
        QueryError::Failed(why) => conflict(ErrorCode::CannotTakePart, why),
    }
}

fn describe(cx: &Context<'_, '_>, external: &ExternalParticipant) -> Participant {
    let named = Participant { name: external.name.clone(), id: external.id.0, ..Participant::default() };
    match registered(external) {
        None => Participant { url: Some(String::new()), ..named },
        Some(Registration::Postgres { url, member_certificate, .. }) => Participant {
            kind: ParticipantKind::Postgres,
            url: Some(cx.env.redact_database_url(&url)),
            member_certificate,
            ..named
        },
        // The URL of a service cannot contain a password.
        Some(Registration::Http { url, two_phase, headers, certificate, member_certificate, .. }) => {
            Participant {
                kind: ParticipantKind::Http,
                url: Some(url),
                two_phase,
                header_names: headers.into_keys().collect(),
                has_certificate: certificate.is_some(),
                member_certificate,
                ..named
            }
        }
        Some(Registration::Cluster { endpoints, keyspace, found, user, member_certificate, .. }) => {
            Participant {
                kind: ParticipantKind::Cluster,
                endpoints,
                keyspace: Some(keyspace),
                found,
                user,
                member_certificate,
                ..named
            }
        }
    }
}
