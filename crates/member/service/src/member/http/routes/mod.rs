//! The handlers, with one file for each area of the API.

mod groups;
mod health;
mod keys;
mod keyspaces;
mod locks;
mod logout;
mod messages;
mod monitoring;
mod orders;
mod participants;
mod recovery;
mod sagas;
mod store;
mod transactions;
mod undo;
mod upgrade;
mod zookeeper;

pub use groups::REPORT_AGE_MAX;
pub use keys::{Change, KeyWrite};

use super::Route;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;
use synod_api::UnknownName;

/// The items that most handlers need.
mod prelude {
    pub(super) use super::super::ApiError;
    pub(super) use super::super::context::Context;
    pub(super) use super::super::error::{bad_request, conflict, invalid_after, unavailable, unreadable};
    pub(super) use super::super::route::{AFTER, Format, IDEMPOTENCY_KEY, Parameter, SEQUENCER};
    pub(super) use super::super::wait::{Halt, Handled, Wait, begun, done};
    pub(super) use super::{in_api, millis};
    pub(super) use crate::member::Growth;
    pub(super) use crate::member::requests;
    pub(super) use http::StatusCode;
    pub(super) use std::task::{Poll, ready};
    pub(super) use synod_api::error::ErrorCode;
    pub(super) use synod_auth::{Access, Scope};
}

pub(super) static ALL: LazyLock<Vec<Route>> = LazyLock::new(|| {
    // A request tries the routes in this order, so the frequent ones come first.
    let areas = [
        keys::routes,
        transactions::routes,
        orders::routes,
        locks::routes,
        sagas::routes,
        sagas::decision_routes,
        messages::routes,
        health::routes,
        monitoring::routes,
        keyspaces::routes,
        participants::routes,
        groups::routes,
        recovery::routes,
        store::routes,
        undo::routes,
        upgrade::routes,
        logout::routes,
        zookeeper::routes,
    ];
    areas.into_iter().flat_map(|routes| routes()).collect()
});

/// Converts a value of a data model to the API's value with the same name.
fn in_api<T: FromStr<Err = UnknownName>>(value: impl ToString) -> T {
    value.to_string().parse().expect("the API has all names of the data models")
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use synod_api::error::ErrorCode;
    use synod_api::keyspaces::{Consistency, Kind};
    use synod_api::sagas::SagaState;
    use synod_api::transactions::{Operation, TransactionState};
    use synod_keyspaces::Model;
    use synod_keyspaces::transactions::{Abort, SAGA_FILTERS, STATES, ops};
    use synod_protocols::weak;

    #[test]
    fn the_api_has_the_names_of_the_data_models() {
        assert_eq!(Model::ALL.map(|model| model.to_string()), Consistency::NAMES);
        assert_eq!(weak::Kind::ALL.map(|kind| kind.to_string()), Kind::NAMES);
        assert_eq!(synod_keyspaces::DEFAULT_NAME, synod_api::keyspaces::DEFAULT);
        assert_eq!(STATES, TransactionState::NAMES);
        assert_eq!(SAGA_FILTERS[..], [SagaState::NAMES, &["open", "stuck"]].concat());
    }

    #[test]
    fn the_api_has_the_codes_of_all_aborts() {
        assert!(Abort::CODES.iter().all(|(code, _)| ErrorCode::NAMES.contains(code)));
    }

    #[test]
    fn keyspaces_accept_all_operations_of_the_api() {
        let key = || "k".to_owned();
        let operations = [
            Operation::Get { key: key() },
            Operation::Put { key: key(), value: vec![0xff].into(), ttl_ms: None },
            Operation::Delete { key: key() },
            Operation::Expect { key: key(), value: None },
            Operation::Add { key: key(), by: -1, at_least: Some(0) },
            Operation::Scan { prefix: key(), after: None, limit: None },
            Operation::Unchanged {
                key: Some(key()),
                prefix: None,
                after: None,
                last: None,
                since: "7".to_owned(),
            },
        ];
        assert_eq!(ops::read(&operations.map(Value::from)).err(), None);
    }
}
