//! `synod watch`: prints the value of a key, or of all keys with a prefix, and then their changes.

use crate::common::api::{self, print_json};
use crate::common::arguments::Cluster;
use crate::common::failure::Done;
use crate::common::runtime::block_on;
use crate::out;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::json;
use std::collections::BTreeMap;
use synod_api::Text;
use synod_api::keyspaces::DEFAULT;

pub const EXAMPLE: &str = "\
Examples:
  synod watch greeting
  # All keys that begin with config/
  synod watch config/ --prefix

It first prints the keys that exist. It may skip a value that is replaced
quickly, but never misses the latest one, even across an outage.";

/// Options of `synod watch`.
#[derive(Args, Debug)]
pub struct Watch {
    /// Key to watch
    pub key: String,
    /// Watch all keys that begin with KEY
    #[arg(long)]
    pub prefix: bool,
    /// Linearizable or sequential keyspace of the key
    #[arg(long, value_name = "NAME", default_value = DEFAULT)]
    pub keyspace: String,
    /// Stop after this number of lines
    #[arg(long, value_name = "NUMBER")]
    pub limit: Option<usize>,
    #[command(flatten)]
    pub cluster: Cluster,
}

type State = BTreeMap<Text, Text>;

pub fn run(options: &Watch) -> Done {
    block_on(watch(options))
}

async fn watch(options: &Watch) -> Done {
    let keyspace = api::client(&options.cluster)?.keyspace(&options.keyspace);
    let key = options.key.as_str();
    let mut states = match options.prefix {
        true => keyspace.watch_prefix(key).left_stream(),
        false => {
            let state = |value: Option<Text>| State::from_iter(value.map(|value| (Text::from(key), value)));
            keyspace.watch(key).map_ok(state).right_stream()
        }
    };

    let mut known = State::new();
    let mut left = options.limit.unwrap_or(usize::MAX);
    while left > 0
        && let Some(state) = states.try_next().await?
    {
        for (key, value) in changes(&known, &state).take(left) {
            print_change(key, value, options.cluster.json);
            left -= 1;
        }
        known = state;
    }
    Ok(())
}

/// Returns the keys that differ, each with its new value unless it was deleted.
fn changes<'a>(old: &'a State, new: &'a State) -> impl Iterator<Item = (&'a Text, Option<&'a Text>)> {
    let deleted = old.keys().filter(|key| !new.contains_key(key)).map(|key| (key, None));
    let written = new.iter().filter(|(key, value)| old.get(key) != Some(value));
    deleted.chain(written.map(|(key, value)| (key, Some(value))))
}

fn print_change(key: &Text, value: Option<&Text>, as_json: bool) {
    match (value, as_json) {
        (Some(value), false) => out::row(&[b"put ", &key.0, b" ", &value.0]),
        (None, false) => out::row(&[b"delete ", &key.0]),
        (Some(value), true) => print_json(&json!({"type": "put", "key": key, "value": value})),
        (None, true) => print_json(&json!({"type": "delete", "key": key})),
    }
}
