//! The temporary keyspace of `synod bench --consistency`.

use crate::common::api::{Session, insist};
use crate::common::arguments::Login;
use crate::common::failure::{Done, Failure};
use crate::common::runtime::block_on;
use http::Method;
use std::time::{Duration, Instant};
use synod_api::keyspaces::{CreateKeyspace, Keyspace, Write, Written};
use synod_bench::Options;

/// Timeout of each request, including its retries.
const TIMEOUT: Duration = Duration::from_secs(30);

pub fn name(options: &Options) -> &str {
    options.key_prefix.trim_end_matches('/')
}

/// Creates the keyspace, and returns the endpoints that accept its writes. For a level on the log, that is
/// only the leader, because the other members redirect.
pub fn create(options: &Options, login: &Login, level: &str) -> Result<Vec<String>, Failure> {
    let path = format!("/v1/keyspaces/{}", name(options));
    block_on(async {
        let mut session = Session::for_user(login, &options.endpoints, TIMEOUT)?;
        session.send::<Keyspace>(Method::PUT, &path, &CreateKeyspace { model: level.to_owned() }).await?;

        let probe = format!("{path}/keys/probe");
        let mut writers = Vec::new();
        for endpoint in &options.endpoints {
            let mut session = session.at(endpoint);
            // The member may not have started its replica of the keyspace yet.
            let write = async || session.send::<Written>(Method::PUT, &probe, &Write::put("")).await;
            insist(Instant::now() + TIMEOUT, write).await?;
            writers.push(session.target().to_owned());
        }
        Ok(writers)
    })
}

pub fn delete(options: &Options, login: &Login) -> Done {
    let path = format!("/v1/keyspaces/{}?force=true", name(options));
    block_on(Session::for_user(login, &options.endpoints, TIMEOUT)?.call(Method::DELETE, &path, None))?;
    Ok(())
}
