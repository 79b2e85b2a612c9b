//! Conversion between JSON and protobuf, in the forms of etcd: 64-bit numbers are strings, bytes are base64,
//! and fields with default values are omitted.

use crate::net::http1::check_json;
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::Value;
use synod_etcd::{Code, Refusal};
use synod_service::member::Limit;

/// Responses have the names of the schema. Requests may also have the names in `camelCase`.
const FORM: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// Number of JSON values that each request of a streamed call counts at least.
const VALUES_PER_REQUEST: usize = 10;

/// Converts the JSON objects of a body to encoded requests. A method that takes only one request ignores the
/// rest, and an empty body is a request without fields, as in etcd. Each JSON value takes some hundred bytes
/// of memory meanwhile.
///
/// # Errors
/// `InvalidArgument` with the reason, if the body is not a valid request or exceeds a limit.
pub(crate) fn requests(
    body: &[u8],
    method: &MethodDescriptor,
    values_max: usize,
) -> Result<Vec<Bytes>, Refusal> {
    let too_many = |limit: usize, what: &str| {
        let text = format!("the body has more than {limit} {what}: split it, or raise json-values-max");
        Limit::JsonValues.refusal(Code::InvalidArgument, text)
    };
    if check_json(body, values_max).is_err() {
        return Err(too_many(values_max, "JSON values"));
    }
    let form = method.input();
    let objects = serde_json::Deserializer::from_slice(body).into_iter::<Value>();
    let mut requests = objects.map(|object| request(object, &form));
    if method.is_client_streaming() {
        let requests_max = values_max / VALUES_PER_REQUEST;
        let first = requests.by_ref().take(requests_max).collect::<Result<_, _>>()?;
        return requests.next().map_or(Ok(first), |_| Err(too_many(requests_max, "requests")));
    }
    Ok(vec![requests.next().transpose()?.unwrap_or_default()])
}

fn request(object: serde_json::Result<Value>, form: &MessageDescriptor) -> Result<Bytes, Refusal> {
    let message = object.and_then(|mut object| {
        remove_unknown(&mut object, form);
        DynamicMessage::deserialize(form.clone(), object)
    });
    message.map(|message| message.encode_to_vec().into()).map_err(|error| {
        let text = format!("the body is not a valid {} in JSON: {error}", form.name());
        // The decoder tells the kind of an error only in its text.
        match form.name() == "TxnRequest" && text.contains("recursion limit") {
            true => Refusal::TXN_TOO_DEEP,
            false => Refusal::new(Code::InvalidArgument, text),
        }
    })
}

/// Removes fields that are not in the schema, because etcd ignores them. The library could ignore them too,
/// but then it would also ignore unknown values of enumerations.
fn remove_unknown(value: &mut Value, form: &MessageDescriptor) {
    match value {
        Value::Object(fields) => fields.retain(|name, value| {
            let field = form.get_field_by_json_name(name).or_else(|| form.get_field_by_name(name));
            if let Some(Kind::Message(form)) = field.as_ref().map(|field| field.kind()) {
                remove_unknown(value, &form);
            }
            field.is_some()
        }),
        Value::Array(items) => items.iter_mut().for_each(|item| remove_unknown(item, form)),
        _ => {}
    }
}

/// Converts an encoded response to JSON.
///
/// # Errors
/// `Internal`, if the message is not a response of this method.
pub(crate) fn response(message: Bytes, method: &MethodDescriptor) -> Result<String, Refusal> {
    // Large responses are mostly values in base64.
    let mut json = serde_json::Serializer::new(Vec::with_capacity(message.len() / 2 * 3));
    let message = DynamicMessage::decode(method.output(), message).map_err(|error| internal(&error))?;
    message.serialize_with_options(&mut json, &FORM).map_err(|error| internal(&error))?;
    String::from_utf8(json.into_inner()).map_err(|error| internal(&error))
}

fn internal(error: &dyn std::fmt::Display) -> Refusal {
    Refusal::new(Code::Internal, format!("the response cannot be converted to JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::etcd::gateway::routes;
    use synod_etcd::proto::etcdserverpb::{LeaseKeepAliveRequest, Member, MemberListResponse, RangeRequest};

    const VALUES_MAX: usize = 1_000;
    const REQUESTS_MAX: usize = VALUES_MAX / VALUES_PER_REQUEST;

    fn converted(path: &str, body: &str) -> Result<Vec<Bytes>, Refusal> {
        requests(body.as_bytes(), routes::method(path).expect("a method"), VALUES_MAX)
    }

    #[test]
    fn requests_may_have_either_form_of_names_numbers_and_enumerations() {
        let expected = RangeRequest {
            key: "foo".into(),
            range_end: vec![0].into(),
            limit: 5,
            sort_order: 2,
            ..Default::default()
        };
        for body in [
            r#"{"key":"Zm9v","range_end":"AA==","limit":5,"sort_order":"DESCEND"}"#,
            r#"{"key":"Zm9v","rangeEnd":"AA==","limit":"5","sortOrder":2,"unknown":[{}],"revision":null}"#,
            r#"{"key":"Zm9v","range_end":"AA==","limit":5,"sort_order":"DESCEND"} trailing"#,
        ] {
            let requests = converted("/v3/kv/range", body).expect(body);
            assert_eq!(requests, [Bytes::from(expected.encode_to_vec())], "{body}");
        }
        assert_eq!(converted("/v3/kv/range", " "), Ok(vec![Bytes::new()]));
    }

    #[test]
    fn the_numbers_of_values_and_of_requests_are_limited() {
        let values = format!(r#"{{"x":[{}0]}}"#, "0,".repeat(VALUES_MAX));
        assert!(converted("/v3/kv/range", &values).expect_err("too many").message.contains("JSON values"));
        let keep_alives = |count| converted("/v3/lease/keepalive", &"{}".repeat(count));
        assert_eq!(keep_alives(REQUESTS_MAX).map(|requests| requests.len()), Ok(REQUESTS_MAX));
        assert!(keep_alives(REQUESTS_MAX + 1).expect_err("too many").message.contains("requests"));
    }

    #[test]
    fn invalid_requests_are_refused_with_the_reason() {
        for (body, reason) in [
            (r#"{"key":"Zm9v","sort_order":"descend","unknown":1}"#, "descend"),
            (r#"{"key":"*"}"#, "base64"),
            (r#"{"limit":"x"}"#, "invalid digit"),
            ("[1]", "expected a map"),
            ("x", "expected value"),
        ] {
            let refusal = converted("/v3/kv/range", body).expect_err(body);
            assert_eq!(refusal.code, Code::InvalidArgument);
            assert!(refusal.message.contains(reason), "{body}: {refusal}");
        }
    }

    #[test]
    fn a_stream_has_one_request_for_each_object() {
        let requests = converted("/v3/lease/keepalive", r#"{"ID":7}{"ID":"8"}"#).expect("two");
        let expected = [7, 8].map(|id| Bytes::from(LeaseKeepAliveRequest { id }.encode_to_vec()));
        assert_eq!(requests, expected);
    }

    #[test]
    fn responses_have_the_names_of_etcd() {
        let list = MemberListResponse {
            members: vec![Member {
                id: u64::MAX,
                peer_urls: vec!["http://a:1".into()],
                is_learner: true,
                known_as: "n1".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let method = routes::method("/v3/cluster/member/list").expect("a method");
        let json = response(list.encode_to_vec().into(), method);
        let expected =
            r#"{"members":[{"ID":"18446744073709551615","peerURLs":["http://a:1"],"isLearner":true}]}"#;
        assert_eq!(json.as_deref(), Ok(expected));
    }
}
