//! The JSON of a list, written part by part.

use super::documents::write;
use super::view::{Form, View};
use super::{Reply, documents};
use crate::catalog::unknown;
use crate::command::Item;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Progress of the response to a list. All parts must use the same view, apart from its permissions.
#[derive(Debug, Default)]
pub struct ListEncoder {
    /// The text that ends the body, once that has begun.
    closing: Option<&'static str>,
    has_elements: bool,
    /// The result of [`Form::Tags`] so far.
    tags: BTreeMap<String, BTreeSet<String>>,
    /// The result of [`Form::AgentService`].
    service: Option<Value>,
}

impl ListEncoder {
    /// Returns the next piece of the body. The first one that is not empty implies the status 200.
    pub fn push(&mut self, view: &View, items: &[Item]) -> Vec<u8> {
        let items = Vec::from_iter(items.iter().filter(|item| view.readable.includes(item)));
        let Some(first) = items.first() else { return Vec::new() };
        if view.form == Form::Tags {
            view.selected(&items).for_each(|instance| self.add_tags(&instance));
            return Vec::new();
        }
        if view.form == Form::AgentService {
            self.service =
                self.service.take().or_else(|| view.selected(&items).find(|it| it["ID"] == view.name));
            return Vec::new();
        }

        // A buffer that doubles would leave as much garbage as it holds.
        let mut body = Vec::with_capacity(items.iter().map(|item| size_hint(view, item)).sum());
        if self.closing.is_none() {
            let (opening, closing) = frame(view, Some(first));
            body.extend_from_slice(opening.as_bytes());
            self.closing = Some(closing);
        }
        if matches!(view.form, Form::List | Form::Entries | Form::Renewed | Form::Txn) {
            for item in &items {
                self.separate(&mut body);
                view.write_record(&mut body, item);
            }
            return body;
        }

        let name = match view.form {
            Form::Node | Form::AgentServices => Some("ID"),
            Form::AgentChecks => Some("CheckID"),
            _ => None,
        };
        for element in elements(view, &items) {
            self.separate(&mut body);
            if let Some(name) = name {
                write(&mut body, &element[name]);
                body.push(b':');
            }
            write(&mut body, &element);
        }
        body
    }

    /// Returns the end of the body. If all pieces were empty, that is the whole response, with any status.
    pub fn finish(self, view: &View) -> Reply {
        let json = |body: String| Reply { is_json: true, ..Reply::text(200, body) };
        if let Some(closing) = self.closing {
            return json(closing.to_owned());
        }
        match view.form {
            Form::Keys if view.name.is_empty() => Reply::json(&json!([])),
            Form::Entries | Form::Keys => Reply::text(404, ""),
            Form::Node | Form::NodeList => Reply::json(&Value::Null),
            Form::Tags => Reply::json(&json!(self.tags)),
            Form::AgentService => match self.service {
                Some(service) => Reply::json(&service),
                None => view.failure(&unknown("service", &view.name)),
            },
            _ => {
                let (opening, closing) = frame(view, None);
                json(opening + closing)
            }
        }
    }

    /// Returns the response to a list that has only one part.
    pub(super) fn whole(view: &View, items: &[Item]) -> Reply {
        let mut encoder = ListEncoder::default();
        let mut body = encoder.push(view, items);
        let end = encoder.finish(view);
        body.extend_from_slice(&end.body);
        Reply { body: body.into(), ..end }
    }

    /// Begins the next element.
    fn separate(&mut self, body: &mut Vec<u8>) {
        body.extend(self.has_elements.then_some(b','));
        self.has_elements = true;
    }

    fn add_tags(&mut self, instance: &Value) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let tags = instance["ServiceTags"].as_array().into_iter().flatten().map(text);
        self.tags.entry(text(&instance["ServiceName"])).or_default().extend(tags);
    }
}

/// Returns the texts before and after the elements.
fn frame(view: &View, first: Option<&Item>) -> (String, &'static str) {
    let node = || first.and_then(Item::row).map(|row| documents::node(&row.node, &view.datacenter));
    match view.form {
        Form::Txn => (r#"{"Results":["#.to_owned(), r#"],"Errors":null}"#),
        Form::Node => (format!(r#"{{"Node":{},"Services":{{"#, Value::from(node())), "}}"),
        Form::NodeList => (format!(r#"{{"Node":{},"Services":["#, Value::from(node())), "]}"),
        Form::AgentServices | Form::AgentChecks => ("{".to_owned(), "}"),
        _ => ("[".to_owned(), "]"),
    }
}

/// Returns the documents one at a time, because each needs much more memory than its text.
fn elements<'a>(view: &'a View, items: &'a [&Item]) -> Box<dyn Iterator<Item = Value> + 'a> {
    match view.form {
        Form::Keys => Box::new(items.iter().filter_map(|item| match item {
            Item::Entry(entry) => Some(String::from_utf8_lossy(&entry.key).into()),
            _ => None,
        })),
        _ => Box::new(view.selected(items)),
    }
}

/// Returns the approximate size of an item's text in bytes, or 0 if the view may leave it out.
fn size_hint(view: &View, item: &Item) -> usize {
    match (&view.form, item) {
        (Form::Keys, Item::Entry(entry)) => entry.key.len() + r#""","#.len(),
        (Form::List | Form::Entries | Form::Txn, _) => item.bytes() / 2 * 3,
        _ => 0,
    }
}
