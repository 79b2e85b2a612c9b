//! The requests of `synod undo`. [`crate::undo`] explains its comparisons and steps.
//!
//! A causal or eventual keyspace has no conditional writes. Its keys are written with the time of their
//! comparison instead, so that every later write wins, even one that this member has not seen yet.

use super::keys::weak;
use super::prelude::*;
use super::{keyspaces, transactions};
use crate::member::http::permissions::Keys;
use crate::undo::{self, Found, ITEMS_MAX, Item, Step};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use synod_api::undo::{
    HistoryReach, UndoCompared, UndoComparison, UndoCreated, UndoCreations, UndoStep, UndoWritten,
};
use synod_auth::PermissionType;
use synod_keyspaces::Keyspace;
use synod_keyspaces::weak::WeakError;
use synod_keyspaces::weak::host::WeakRequest;
use synod_protocols::Wire;
use synod_protocols::weak::{Content, Kind, Name, Refusal, Write};
use synod_replica::{ClientError, WallTime};

/// Maximum number of items that are compared before other requests get their turn.
const TURN_ITEMS_MAX: usize = 256;

const AT: Parameter = Parameter::query("at", "A time, in milliseconds since 1970.").example("1797762013000");

routes!(
    /// Show how far back the history reaches, and find the revision of a time
    #[route("GET /v1/undo/history", Access::User, linearizable, parameters(&[AT]))]
    fn history(cx: &mut Context<'_, '_>) -> Handled<HistoryReach> {
        let at = cx.query(&AT).map(str::parse).transpose();
        let at = at.map_err(|_| ApiError::malformed("`at` is invalid: send milliseconds since 1970"))?;
        let store = cx.state().store();
        let start = store.history_start().map_err(unreadable)?;
        let at = at.map(WallTime).filter(|at| start.is_some_and(|start| start.0 <= at.0));
        let revision = at.map(|at| store.revision_before(at)).transpose().map_err(unreadable)?;
        done(HistoryReach {
            cluster: format!("{:x}", cx.config.cluster.0),
            now_ms: millis(cx.wall_time()),
            keyspaces_ms: cx.state().keyspaces().history_start().0,
            store_ms: start.map(|start| start.0),
            revision: revision.map(|revision| revision.to_string()),
        })
    }

    /// Compare saved keys or nodes with the current ones
    ///
    /// Only for `synod undo` of the same release.
    #[route(
        "POST /v1/undo/compare",
        Access::Admin,
        any_member,
        without_space,
        internal_body,
        example(r#"{"items":"AA=="}"#)
    )]
    fn compare(cx: &mut Context<'_, '_>, body: &UndoComparison) -> Handled<UndoCompared> {
        let items: Vec<Item> = decode(&body.items)?;
        let space = body.keyspace.as_ref().map(|name| keyspaces::find(cx, name)).transpose()?;
        let now = WallTime(millis(cx.wall_time()));
        let mut found = Vec::new();
        Ok(Wait::new(move |cx| {
            for item in items.iter().skip(found.len()).take(TURN_ITEMS_MAX) {
                found.push(match &space {
                    Some(space) => compare_weak(cx, space, item)?,
                    None => ready!(cx.read(|cx| undo::compare(cx.state().models(), item, now)))?,
                });
            }
            if found.len() < items.len() {
                return cx.yield_now();
            }
            Poll::Ready(Ok(UndoCompared { found: STANDARD.encode(found.to_bytes()) }))
        }))
    }

    /// Find the keys of a keyspace that were created after a version
    ///
    /// Only for `synod undo` of the same release. It does not know the keys of other groups.
    #[route(
        "POST /v1/undo/creations",
        Access::Read(Scope::Keyspace),
        without_space,
        example(r#"{"keyspace":"default","since":"0","keys":[]}"#)
    )]
    fn creations(cx: &mut Context<'_, '_>, body: &UndoCreations) -> Handled<UndoCreated> {
        if body.keys.len() > ITEMS_MAX {
            return Err(
                ApiError::malformed(format!("there are too many keys: send at most {ITEMS_MAX}")).into()
            );
        }
        for key in &body.keys {
            cx.permit_keys(&body.keyspace, Keys::One(&key.0), PermissionType::Read)?;
        }
        let space = keyspaces::find(cx, &body.keyspace)?.id;
        let since = transactions::version(&body.since)?;
        let keys = body.keys.clone();
        let mut created = Vec::new();
        Ok(Wait::new(move |cx| {
            for key in keys.iter().skip(created.len()).take(TURN_ITEMS_MAX) {
                created.push(ready!(
                    cx.read(|cx| cx.state().keyspaces().was_created_since(space, &key.0, since))
                )?);
            }
            if created.len() < keys.len() {
                return cx.yield_now();
            }
            Poll::Ready(Ok(UndoCreated { created: std::mem::take(&mut created) }))
        }))
    }

    /// Write saved keys or nodes, unless they have changed since their comparison
    ///
    /// Only for `synod undo` of the same release. Retrying is safe.
    #[route(
        "POST /v1/undo/steps",
        Access::Admin,
        internal_body,
        example(r#"{"run":1,"number":0,"compared-ms":0,"changes":"AA=="}"#)
    )]
    fn step(cx: &mut Context<'_, '_>, body: &UndoStep) -> Handled<UndoWritten> {
        let changes: Vec<(Item, Found)> = decode(&body.changes)?;
        if let Some(name) = &body.keyspace {
            return write_weak(cx, keyspaces::find(cx, name)?, changes, body.compared_ms);
        }
        let step = Step {
            id: (body.run, body.number),
            users_revision: cx.state().users().checked(),
            consul_limits: cx.config.consul.limits,
            zookeeper_limits: cx.config.zookeeper.limits,
            changes,
        };
        cx.ask_replica(requests::undo(&step))
            .map(|_, written| Ok(UndoWritten { written: written.ok_or(ClientError::Busy)? }))
    }
);

fn decode<T: Wire>(text: &str) -> Result<Vec<T>, ApiError> {
    let items = STANDARD.decode(text).ok().and_then(|bytes| Vec::from_bytes(bytes.into()).ok());
    items
        .filter(|items| items.len() <= ITEMS_MAX)
        .ok_or_else(|| ApiError::malformed("the items are invalid: use the cluster's release of `synod`"))
}

fn compare_weak(cx: &Context<'_, '_>, space: &Keyspace, item: &Item) -> Result<Found, WeakError> {
    let Item::Keyspace { key, value, ttl_ms: None } = item else { return Ok(Found::Ended) };
    Ok(match weak::store(cx, space)?.read(&Name { kind: Kind::Register, key: key.clone() }) {
        Content::Value(None) => Found::Missing,
        Content::Value(Some(current)) if current == value => Found::Same,
        _ => Found::Different { stamp: Bytes::new() },
    })
}

fn write_weak(
    cx: &mut Context<'_, '_>,
    space: Keyspace,
    changes: Vec<(Item, Found)>,
    compared_ms: u64,
) -> Handled<UndoWritten> {
    let at = synod_protocols::weak::WallTime(compared_ms.saturating_mul(1_000_000));
    let writes = changes.iter().filter_map(|(item, _)| match item.clone() {
        Item::Keyspace { key, value, .. } => Some(Write::Backdated { key, value, at }),
        _ => None,
    });
    let request = WeakRequest::Write { token: None, writes: writes.collect() };
    weak::ask(cx, &space, request)?.map(move |cx, response| {
        // An update is empty if all its keys have later writes.
        if !matches!(response, Err(WeakError::Refused(Refusal::Empty))) {
            response?;
        }
        let mut written = 0;
        for (item, _) in &changes {
            written += u64::from(compare_weak(cx, &space, item)? == Found::Same);
        }
        Ok(UndoWritten { written })
    })
}
