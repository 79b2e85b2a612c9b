//! External participants: databases, other clusters and HTTP services.
//!
//! Each is driven by an *adapter*, which runs next to the coordinator or orchestrator. It receives protocol
//! messages and returns the answers. Promises are stored in the external system, so an adapter needs no
//! durable state. If it is lost, another member creates a new one, which queries the external system.
//!
//! | participant | adapter | protocol | basis of its safety |
//! |---|---|---|---|
//! | a PostgreSQL database | [`Postgres`] | two-phase commit | `PREPARE TRANSACTION`, and a mark written inside the transaction |
//! | another Synod cluster | [`ClusterPeer`] | two-phase commit | the same code as a local participant |
//! | an HTTP service | [`HttpService`] | sagas, two-phase commit | an idempotency key that the service remembers |
//!
//! **Unknown outcomes are not reported.** If an adapter does not know an outcome, it sends no answer. The
//! coordinator or orchestrator asks again. An adapter never guesses, and never treats "not found" as "done".

mod client;
mod http;
pub(crate) mod registration;
mod remote_cluster;
#[cfg(not(feature = "postgres"))]
mod without_postgres;

pub(crate) use remote_cluster::find_keyspace;
#[cfg(not(feature = "postgres"))]
pub(crate) use without_postgres::{Postgres, database};

pub use self::http::HttpService;
pub use remote_cluster::ClusterPeer;
pub use synod_postgres::{Damage, InDoubt, Timing};
#[cfg(feature = "postgres")]
pub use synod_postgres::{InvalidUrl, Postgres, RegistrationError};
pub use synod_service::member::transactions::reservations;
pub use synod_service::member::transactions::service_response::DECLINED;
pub use synod_service::member::transactions::service_work::{self, BadWork, OUTPUT_BYTES_MAX};
pub use synod_service::member::transactions::waits;
pub use synod_service::member::transactions::{
    BadEnvelope, BadUrl, Base, Credentials, ENDPOINTS_MAX, ENVELOPE_BYTES_MAX, Envelope, MESSAGES_MAX,
    MESSAGES_PATH, PeerError, RemoteKeyspace, To,
};

/// Creates the adapter for the database at `url`, with this member's settings for TLS.
#[cfg(feature = "postgres")]
pub(crate) fn database(
    url: &str,
    participant: synod_protocols::NodeId,
    shows_certificate: bool,
) -> Result<Postgres, InvalidUrl> {
    use synod_postgres::Verification;
    use synod_runtime::tls::{Client, ClientFiles, TlsError, outgoing};

    fn tls(verification: Verification, shows_certificate: bool) -> Result<rustls::ClientConfig, TlsError> {
        let unverified = ClientFiles { skip_verification: true, ..ClientFiles::default() };
        Ok(match verification {
            Verification::Full => outgoing::client(shows_certificate)?.without_protocol(),
            Verification::None => Client::new(&unverified)?.without_protocol(),
        })
    }

    let adapter = Postgres::new(url, participant, Timing::default())?;
    Ok(match shows_certificate {
        true => adapter.with_tls(|verification| Ok(tls(verification, true)?)),
        false => adapter.with_tls(|verification| Ok(tls(verification, false)?)),
    })
}
