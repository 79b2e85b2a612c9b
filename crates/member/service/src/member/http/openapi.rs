//! Generates the OpenAPI 3.1 document from the routes and the types of their bodies.
//!
//! `synod-codegen` writes it to a file that the server includes, so an ordinary build compiles none of this.

use super::permissions::described;
use super::request::FromBody;
use super::response::IntoResponse;
use super::route::{Format, Location, Parameter, Route};
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use synod_api::error::ErrorResponse;
use synod_api::{header, sagas, transactions};
use synod_auth::Access;
use synod_keyspaces::transactions::SAGA_EVENTS;

const INTRODUCTION: &str = "Keyspaces with different consistency models, transactions and sagas, over HTTP \
    and JSON. Every member serves every request. A client's session is a token in the header Synod-Session: \
    send the token of each response with the next request, to any member. With authentication enabled, \
    `x-needs` names the permission of each operation. With the header Synod-Member, a member forwards the \
    request to the one with this id or name.";

const ERRORS: &str = "The request failed. Nothing was done, unless the code is `unknown-outcome`. 400: \
    invalid request; 401: login missing or wrong; 403: permission missing, or origin or host name not \
    allowed; 404: not found; 405: method not supported; 409: conflict with the current state; 413: too \
    large; 429: too many pending requests; 503: not available now or on this member; 504: outcome unknown; \
    507: disk or keyspace full.";

/// Returns the document, without the version of the release.
pub fn document() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into());
    // Many generators of clients cannot read `true` as a schema.
    let mut objects_only = ReplaceBoolSchemas::default();
    objects_only.skip_additional_properties = true;
    let mut generator = settings.with_transform(objects_only).into_generator();
    let mut paths = json!({});
    for route in Route::all() {
        paths[route.path][route.method.to_lowercase()] = operation(route, &mut generator);
    }

    let error = json!({"application/json": {"schema": generator.subschema_for::<ErrorResponse>()}});
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Synod", "description": INTRODUCTION},
        "paths": paths,
        "security": [{"password": []}, {"token": []}, {"certificate": []}, {}],
        "components": {
            "securitySchemes": {
                "password": {"type": "http", "scheme": "basic", "description": "A user's name and password."},
                "token": {"type": "http", "scheme": "bearer", "description": "From /v3/auth/authenticate."},
                "certificate": {"type": "mutualTLS", "description": "The common name is the user."},
            },
            "schemas": definitions(generator),
            "responses": {
                "Refused": {"description": ERRORS, "content": error},
            },
        },
    })
}

/// Functions that describe the bodies of a route.
#[derive(Default)]
pub(super) struct Schemas {
    request: Option<fn(&mut SchemaGenerator) -> Schema>,
    response: Option<fn(&mut SchemaGenerator) -> Schema>,
}

impl Route {
    pub(super) fn request_schema<T: FromBody<Json: JsonSchema>>(mut self) -> Route {
        self.documentation.schemas.request = Some(SchemaGenerator::subschema_for::<T::Json>);
        self
    }

    pub(super) fn response_schema<T: IntoResponse<Json: JsonSchema>>(mut self) -> Route {
        self.documentation.schemas.response = Some(SchemaGenerator::subschema_for::<T::Json>);
        self
    }
}

fn operation(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let documentation = &route.documentation;
    let (summary, description) = documentation.text.split_once('\n').unwrap_or_default();
    let words = route.name.split([' ', '/', '{', '}', '.']).filter(|word| !matches!(*word, "" | "v1"));
    let body = documentation.schemas.request.map(|schema| {
        let example: Value = route.body.example.parse().expect("a route with a body has an example");
        let content = json!({"application/json": {"schema": schema(generator), "example": example}});
        json!({"required": !route.body.is_optional, "content": content})
    });

    without_nulls(json!({
        "operationId": Vec::from_iter(words).join("-").to_lowercase(),
        "summary": summary.trim(),
        "description": Some(description.trim().replace('\n', "")).filter(|text| !text.is_empty()),
        "parameters": Value::from_iter(route.parameters.iter().map(parameter)),
        "requestBody": body,
        "responses": responses(route, generator),
        "security": (route.access == Access::Open).then(|| json!([])),
        "x-needs": described(route.access),
        "x-example-status": documentation.example_status,
    }))
}

fn responses(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let documentation = &route.documentation;
    let schema = documentation.schemas.response.map(|schema| schema(generator));
    let content = json!({documentation.content_type.unwrap_or("application/json"): {"schema": schema}});
    let headers = route.parameters.iter().any(|it| it.name == header::SESSION).then(|| {
        let description = "Session token for the next request. Eventual keyspaces do not have one.";
        json!({header::SESSION: {"description": description, "schema": {"type": "string"}}})
    });

    let mut responses = json!({"default": {"$ref": "#/components/responses/Refused"}});
    let success = (route.status.as_u16(), route.status.canonical_reason().unwrap_or_default());
    for (status, description) in documentation.other_responses.iter().chain([&success]) {
        responses[status.to_string()] =
            without_nulls(json!({"description": description, "content": content, "headers": headers}));
    }
    responses
}

fn parameter(parameter: &Parameter) -> Value {
    let location = match parameter.location {
        Location::Path => "path",
        Location::Query => "query",
        Location::Header => "header",
    };
    let schema = match parameter.format {
        Format::Text | Format::Bytes => json!({"type": "string"}),
        Format::Integer => json!({"type": "integer"}),
        Format::Boolean => json!({"type": "boolean"}),
        Format::OneOf(names) => json!({"type": "string", "enum": names}),
        Format::PageLength { default, max } => {
            json!({"type": "integer", "minimum": 1, "maximum": max, "default": default})
        }
    };
    let example = parameter.example.map(|text| match schema["type"] == "string" {
        true => Value::from(text),
        false => text.parse().expect("the example has the parameter's format"),
    });

    without_nulls(json!({
        "name": parameter.name,
        "in": location,
        "required": (parameter.location == Location::Path).then_some(true),
        "description": parameter.description,
        "schema": schema,
        "example": example,
    }))
}

/// Returns the schemas of all named types.
fn definitions(mut generator: SchemaGenerator) -> Value {
    // No field has these types, because the form of work depends on its participant.
    generator.subschema_for::<transactions::Operation>();
    generator.subschema_for::<transactions::Statement>();
    generator.subschema_for::<sagas::Work>();
    let mut all = generator.take_definitions(true);
    for schema in all.values_mut().filter_map(|value| <&mut Schema>::try_from(value).ok()) {
        RecursiveTransform(merge_variants).transform(schema);
    }

    // These may be null, but not missing.
    all["Condition"]["required"] = json!(["value"]);
    for name in ["Operation", "StepOperation"] {
        all[name]["properties"]["expect"]["required"] = json!(["key", "value"]);
    }

    // This field is a string in Rust, so that a client accepts the values of later releases.
    all["SagaEvent"]["properties"]["event"]["enum"] = json!(SAGA_EVENTS);
    all.into()
}

/// Turns the variants of an enum into one list of names or one object, because many generators of clients
/// cannot read `oneOf`.
fn merge_variants(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.remove("oneOf") else { return };
    let mut description = schema.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut names = Vec::new();
    let mut properties = Map::new();
    let mut tag = None;
    for variant in &variants {
        let fields = || variant["properties"].as_object().into_iter().flatten();
        tag = fields().find(|(_, field)| field["const"].is_string()).map(|(name, _)| name);
        let name = tag.map_or(variant, |tag| &variant["properties"][tag])["const"].as_str();
        let name = name.or(variant["required"][0].as_str()).expect("a variant has a name");
        description += &format!("\n`{name}`: {}", variant["description"].as_str().unwrap_or_default());
        names.push(name);
        for (name, field) in fields() {
            properties.entry(name).or_insert_with(|| field.clone());
        }
    }

    let names = json!({"type": "string", "enum": names});
    let mut merged = match tag {
        _ if properties.is_empty() => names,
        Some(tag) => {
            properties[tag] = names;
            json!({"type": "object", "properties": properties, "required": [tag]})
        }
        None => json!({"type": "object", "properties": properties, "minProperties": 1, "maxProperties": 1}),
    };
    merged["description"] = description.into();
    *schema = merged.try_into().expect("an object is a schema");
}

fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    object
}
