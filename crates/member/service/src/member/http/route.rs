//! Declaration of routes.

use super::context::Context;
use super::wait::Handled;
use super::{ApiError, Request, Response};
use crate::member::{self, Needs};
use http::StatusCode;
use std::any::Any;
use std::fmt;
use std::sync::Arc;
use synod_api::header;
use synod_auth::Access;

/// Declares handlers, and a function `routes` that returns their [`Route`]s.
///
/// The doc comment is the description in the OpenAPI document, and its first line is the summary. The
/// attribute has the method and path, the permission, and any number of calls to the methods of [`Route`].
macro_rules! routes {
    ($(
        $(#[doc = $doc:literal])+
        #[route($name:literal, $access:expr $(, $option:ident $(($($argument:expr),* $(,)?))?)* $(,)?)]
        fn $handler:ident($cx:ident: $context:ty $(, $body:ident: &$request:ty)? $(,)?)
            -> Handled<$response:ty> $code:block
    )+) => {
        pub(super) fn routes() -> Vec<$crate::member::http::Route> {
            use $crate::member::http::{Route, response::IntoResponse};
            vec![$({
                let route = Route::new($name, $access, concat!($($doc, "\n"),+), |cx| {
                    $(let $body = cx.request.body::<$request>()?;)?
                    $handler(cx $(, $body)?)?.map(IntoResponse::into_response)
                });
                $(let route = route.decoder($crate::member::http::request::decode::<$request>);)?
                #[cfg(feature = "openapi")]
                let route = route.response_schema::<$response>()$(.request_schema::<$request>())?;
                route$(.$option($($($argument),*)?))*
            }),+]
        }

        $(
            $(#[doc = $doc])+
            fn $handler($cx: $context $(, $body: &$request)?) -> Handled<$response> $code
        )+
    };
}

/// A request's body, which has the type that its handler takes.
pub(super) type Decoded = Result<Arc<dyn Any + Send + Sync>, ApiError>;

type Handler = fn(&mut Context<'_, '_>) -> Handled<Response>;

/// A method and a path, with their handler and the checks before it.
pub struct Route {
    /// Method and path, such as `GET /v1/sagas/{id}`.
    pub name: &'static str,
    /// Permission that every request needs. The handler also checks the keys that a request names.
    pub access: Access,
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) parameters: &'static [Parameter],
    pub(super) status: StatusCode,
    pub(super) handler: Handler,
    pub(super) checks: Checks,
    pub(super) body: BodyFormat,
    pub(super) documentation: Documentation,
}

/// Conditions under which a handler runs.
pub(super) struct Checks {
    pub needs: Needs,
    /// Returns true if a further group has all keyspaces that a request names.
    pub is_in_group: Option<fn(&member::Context<'_>, &Request) -> bool>,
    pub is_served_after_removal: bool,
    pub needs_leader: bool,
    pub needs_fresh_state: bool,
    pub needs_space: bool,
    pub is_audited: bool,
}

#[derive(Default)]
pub(super) struct BodyFormat {
    pub decode: Option<fn(&Route, &[u8]) -> Decoded>,
    pub example: &'static str,
    /// Advice after an invalid body. The default is the example.
    pub syntax: Option<&'static str>,
    pub is_optional: bool,
    pub has_secrets: bool,
    pub is_internal: bool,
}

#[derive(Default)]
#[cfg_attr(not(feature = "openapi"), allow(dead_code))]
pub(super) struct Documentation {
    pub text: &'static str,
    pub content_type: Option<&'static str>,
    pub other_responses: Vec<(u16, &'static str)>,
    pub example_status: Option<u16>,
    #[cfg(feature = "openapi")]
    pub schemas: super::openapi::Schemas,
}

impl Route {
    /// Creates a route with strict defaults. Below `/v1`, only the first group serves it. A change runs on
    /// the leader after that has caught up, and only a deletion is accepted without free space.
    pub(super) fn new(name: &'static str, access: Access, text: &'static str, handler: Handler) -> Route {
        let (method, path) = name.split_once(' ').expect("a method and a path");
        let uses_state = path.starts_with("/v1/");
        let is_change = uses_state && method != "GET";
        let checks = Checks {
            needs: if uses_state { Needs::FirstGroup } else { Needs::Process },
            is_in_group: None,
            is_served_after_removal: false,
            needs_leader: is_change,
            needs_fresh_state: is_change,
            needs_space: is_change && method != "DELETE",
            is_audited: access == Access::Admin,
        };
        Route {
            name,
            access,
            method,
            path,
            parameters: &[],
            status: StatusCode::OK,
            handler,
            checks,
            body: BodyFormat::default(),
            documentation: Documentation { text, ..Documentation::default() },
        }
    }

    /// Returns all routes.
    pub fn all() -> &'static [Route] {
        &super::routes::ALL
    }

    pub(super) fn is_read(&self) -> bool {
        self.method == "GET"
    }

    pub(super) fn uses_state(&self) -> bool {
        self.checks.needs >= Needs::State
    }

    pub(super) fn has(&self, parameter: &Parameter) -> bool {
        self.parameters.iter().any(|own| own.name == parameter.name)
    }

    pub(super) fn decoder(mut self, decode: fn(&Route, &[u8]) -> Decoded) -> Route {
        self.body.decode = Some(decode);
        self
    }
}

/// Options of a declaration.
impl Route {
    /// Declares the parameters. Below `/v1`, a query with any other is refused.
    pub(super) fn parameters(self, parameters: &'static [Parameter]) -> Route {
        Route { parameters, ..self }
    }

    /// Sets the status of a success.
    pub(super) fn status(self, status: StatusCode) -> Route {
        Route { status, ..self }
    }

    /// True if the route only reports about the member.
    pub(in crate::member) fn is_monitoring(&self) -> bool {
        self.checks.needs == Needs::Monitoring
    }

    pub(super) fn needs(mut self, needs: Needs) -> Route {
        self.checks.needs = needs;
        self
    }

    /// Lets a further group serve the requests for which `has_keyspaces` returns true.
    pub(super) fn any_group(mut self, has_keyspaces: fn(&member::Context<'_>, &Request) -> bool) -> Route {
        self.checks.is_in_group = Some(has_keyspaces);
        self
    }

    /// Lets a removed group serve the request, because it can no longer forward it.
    pub(super) fn after_removal(mut self) -> Route {
        self.checks.is_served_after_removal = true;
        self
    }

    /// Forwards a read to the leader.
    pub(super) fn leader_only(mut self) -> Route {
        self.checks.needs_leader = true;
        self
    }

    /// Lets followers serve a change.
    pub(super) fn any_member(mut self) -> Route {
        self.checks.needs_leader = false;
        self
    }

    /// Lets the member catch up with a quorum before a read.
    pub(super) fn linearizable(mut self) -> Route {
        self.checks.needs_fresh_state = true;
        self
    }

    /// Lets any member serve a change with its last known permissions, unless the handler asks for more.
    pub(super) fn without_quorum(mut self) -> Route {
        self.checks.needs_fresh_state = false;
        self.any_member()
    }

    /// Accepts a change while the cluster is out of space, unless the handler asks for space.
    pub(super) fn without_space(mut self) -> Route {
        self.checks.needs_space = false;
        self
    }

    /// Writes every result to the audit log, as for the routes of administrators.
    pub(super) fn audited(mut self) -> Route {
        self.checks.is_audited = true;
        self
    }

    /// Sets the body that the document and error messages show.
    pub(super) fn example(mut self, json: &'static str) -> Route {
        self.body.example = json;
        self
    }

    /// Replaces the example in error messages, for a body that has several forms.
    pub(super) fn syntax(mut self, forms: &'static str) -> Route {
        self.body.syntax = Some(forms);
        self
    }

    /// Takes an empty body for `{}`.
    pub(super) fn optional_body(mut self) -> Route {
        self.body.is_optional = true;
        self
    }

    /// Omits the parser's message from errors, because it can quote a password.
    pub(super) fn secret_body(mut self) -> Route {
        self.body.has_secrets = true;
        self
    }

    /// Exempts the body from `json-values-max`, because Synod writes it and cannot split it.
    pub(super) fn internal_body(mut self) -> Route {
        self.body.is_internal = true;
        self
    }

    /// Documents a response that is not JSON.
    pub(super) fn content_type(mut self, content_type: &'static str) -> Route {
        self.documentation.content_type = Some(content_type);
        self
    }

    /// Documents another status whose body has the same type as that of a success.
    pub(super) fn responds(mut self, status: u16, description: &'static str) -> Route {
        self.documentation.other_responses.push((status, description));
        self
    }

    /// Documents that the example fails in a new cluster. A test sends every example.
    pub(super) fn example_status(mut self, status: u16) -> Route {
        self.documentation.example_status = Some(status);
        self
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// A part of the path, a query parameter or a header.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "openapi"), allow(dead_code))]
pub(super) struct Parameter {
    pub name: &'static str,
    pub location: Location,
    pub format: Format,
    pub description: &'static str,
    pub example: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Location {
    Path,
    Query,
    Header,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Format {
    Text,
    /// Any bytes, percent-encoded.
    Bytes,
    Integer,
    Boolean,
    OneOf(&'static [&'static str]),
    PageLength {
        default: usize,
        max: usize,
    },
}

impl Parameter {
    pub(super) const fn path(name: &'static str, description: &'static str, example: &'static str) -> Self {
        Parameter { location: Location::Path, ..Self::query(name, description).example(example) }
    }

    pub(super) const fn query(name: &'static str, description: &'static str) -> Self {
        Parameter { name, location: Location::Query, format: Format::Text, description, example: None }
    }

    pub(super) const fn header(name: &'static str, description: &'static str) -> Self {
        Parameter { location: Location::Header, ..Self::query(name, description) }
    }

    /// Returns the parameter that [`Context::limit`] reads.
    pub(super) const fn limit(default: usize, max: usize) -> Self {
        Self::query("limit", "Maximum length of the page.")
            .format(Format::PageLength { default, max })
            .example("10")
    }

    pub(super) const fn format(self, format: Format) -> Self {
        Parameter { format, ..self }
    }

    pub(super) const fn example(self, example: &'static str) -> Self {
        Parameter { example: Some(example), ..self }
    }
}

pub(super) const AFTER: Parameter = Parameter::query("after", "Field `next` of the previous response.");

pub(super) const IDEMPOTENCY_KEY: Parameter = Parameter::header(
    header::IDEMPOTENCY_KEY,
    "Makes the request safe to retry, and has 1 to 255 bytes. A retry gets the first outcome, even if that \
     is an abort. Another request with the same key is refused. Not for causal and eventual keyspaces.",
);

/// Routes without this parameter refuse the header, because ignoring it would be unsafe.
pub(super) const SEQUENCER: Parameter = Parameter::header(
    header::SEQUENCER,
    "The request takes effect only if this sequencer is valid when it has its keys. A saga is compensated \
     if it becomes stale. Not for causal and eventual keyspaces.",
);
