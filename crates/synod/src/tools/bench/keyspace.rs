//! The temporary keyspace of `synod bench --consistency`.

use crate::common::api::{self, insist};
use crate::common::arguments::Login;
use crate::common::failure::Done;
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

/// Creates the keyspace, and waits until all endpoints accept its writes.
pub fn create(options: &Options, login: &Login, level: &str) -> Done {
    let path = format!("/v1/keyspaces/{}", name(options));
    block_on(async {
        let client = api::client_at(&options.endpoints, login, TIMEOUT)?;
        let form = CreateKeyspace { model: level.to_owned() };
        client.call::<Keyspace>(&api::request(Method::PUT, &path, &form)).await?;

        let probe = api::request(Method::PUT, &format!("{path}/keys/probe"), &Write::put(""));
        for endpoint in &options.endpoints {
            let client = api::client_at(std::slice::from_ref(endpoint), login, TIMEOUT)?;
            // The member may not have started its replica of the keyspace yet.
            insist(Instant::now() + TIMEOUT, async || client.call::<Written>(&probe).await).await?;
        }
        Ok(())
    })
}

pub fn delete(options: &Options, login: &Login) -> Done {
    let path = format!("/v1/keyspaces/{}?force=true", name(options));
    let client = api::client_at(&options.endpoints, login, TIMEOUT)?;
    block_on(client.call::<Keyspace>(&api::request(Method::DELETE, &path, &())))?;
    Ok(())
}
