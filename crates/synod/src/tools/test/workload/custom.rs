//! The workload `custom`: operations that a recipe lists, and that only its model understands.

use super::generated::Driver;
use super::{Actor, Client, RequestError, Route, Shared, Workload};
use crate::tools::test::wait::{Boxed, eventually};
use serde_json::{Map, Value};
use std::rc::Rc;
use std::time::Duration;
use synod_check::history::{Call, Header};
use synod_check::judge::{Consistency, Object};

/// Placeholder for a number that no other operation has.
const UNIQUE: &str = "{unique}";
/// Fields that the test adds to requests or to the lines of the history.
const RESERVED: [&str; 9] = ["event", "id", "client", "node", "session", "time", "final", "endpoint", "run"];

/// An operation in a recipe.
#[derive(Clone, Debug, serde::Deserialize)]
pub struct Template {
    op: String,
    key: Option<String>,
    #[serde(flatten)]
    more: Map<String, Value>,
}

impl Template {
    /// Returns an error if the operation uses a name that has another meaning.
    pub fn check(&self) -> Result<(), String> {
        if ["setup", "teardown"].contains(&&*self.op) {
            return Err(format!("the test sends `{}` itself. Give the operation another name.", self.op));
        }
        match RESERVED.iter().find(|field| self.more.contains_key(**field)) {
            Some(field) => Err(format!("the field `{field}` of `{}` is reserved. Rename it.", self.op)),
            None => Ok(()),
        }
    }

    fn call(&self, shared: &Shared) -> Call {
        let mut more = self.more.clone();
        more.values_mut().for_each(|value| fill(value, shared));
        let value = more.remove("value");
        let expect = more.remove("expect");
        Call { op: self.op.as_str().into(), key: self.key.as_deref().map(Into::into), value, expect, more }
    }
}

/// Returns a workload that draws from `changes` and `reads`, and ends with all `reads`.
pub fn workload(
    changes: &[Template],
    reads: &[Template],
    driver: impl Fn(Route, &Actor) -> Box<dyn Driver> + 'static,
) -> Workload {
    let mut names: Vec<String> = changes.iter().map(|change| change.op.clone()).collect();
    names.sort();
    names.dedup();
    let templates: Rc<[Template]> = [changes, reads].concat().into();
    let reads_from = changes.len();
    let client = move |actor: Actor, route| -> Box<dyn Client> {
        Box::new(Generator { driver: driver(route, &actor), actor, templates: templates.clone(), reads_from })
    };
    let object = Object::Custom.name();
    Workload {
        name: object,
        object,
        model: Consistency::Linearizable,
        changes: names,
        client: Box::new(client),
    }
}

struct Generator {
    actor: Actor,
    driver: Box<dyn Driver>,
    templates: Rc<[Template]>,
    /// Index of the first template that is a read.
    reads_from: usize,
}

impl Client for Generator {
    fn route(&mut self) -> &mut Route {
        self.driver.route()
    }

    fn disconnect(&mut self) {
        self.driver.disconnect();
    }

    fn warm_up(&mut self) -> Boxed<'_, ()> {
        self.driver.warm_up()
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        self.driver.prepare(header)
    }

    fn step(&mut self) -> Boxed<'_, bool> {
        let template = self.actor.rng.below(self.templates.len() as u64) as usize;
        Box::pin(self.run(template, false))
    }

    fn finish(&mut self, timeout: Duration) -> Boxed<'_, bool> {
        Box::pin(async move {
            // Without reads, any operation shows that the node serves, and its answer may reveal a loss.
            if self.reads_from == self.templates.len() {
                return eventually(timeout, async || self.step().await).await;
            }
            for read in self.reads_from..self.templates.len() {
                if !eventually(timeout, async || self.run(read, true).await).await {
                    return false;
                }
            }
            true
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        self.driver.clean_up()
    }
}

impl Generator {
    async fn run(&mut self, template: usize, is_final: bool) -> bool {
        self.driver.warm_up().await;
        let Actor { name, shared, .. } = &self.actor;
        let call = self.templates[template].call(shared);
        let call = if is_final { call.into_final() } else { call };
        let node = self.driver.route().node().name.clone();
        let work = async {
            let result = self.driver.execute(&call).await;
            if template >= self.reads_from { result.map_err(RequestError::into_definite) } else { result }
        };
        shared.record(name, &node, call.clone(), work).await.is_some()
    }
}

/// Replaces each placeholder with a new number.
fn fill(value: &mut Value, shared: &Shared) {
    match value {
        Value::String(text) if text == UNIQUE => *value = shared.fresh().into(),
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, shared)),
        Value::Object(fields) => fields.values_mut().for_each(|field| fill(field, shared)),
        _ => {}
    }
}
