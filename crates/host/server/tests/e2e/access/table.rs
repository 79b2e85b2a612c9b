//! The table of all gRPC calls and HTTP routes. The tests of `synod-service` check each entry's permission.

use super::*;
use prost_reflect::DescriptorPool;
use std::collections::BTreeSet;
use synod_etcd::proto::SCHEMA;
use synod_server::{Access, PERMISSIONS};
use synod_service::member::http::Route;

#[test]
fn the_table_covers_the_schema_and_the_openapi_document() {
    let schema = DescriptorPool::decode(SCHEMA).expect("a schema");
    let mut offered = BTreeSet::new();
    for service in schema.services() {
        offered.extend(service.methods().map(|method| format!("/{}/{}", service.full_name(), method.name())));
    }
    let document: Value = serde_json::from_str(include_str!("../../../schema/openapi.json")).expect("JSON");
    for (path, item) in document["paths"].as_object().expect("paths") {
        let methods = item.as_object().expect("operations").keys();
        offered.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let routes = Route::all().iter().map(|route| route.name);
    let declared = Vec::from_iter(PERMISSIONS.iter().map(|(name, _)| *name).chain(routes).map(str::to_owned));
    let advice = "run `cargo run -p synod-codegen --features openapi --bin openapi`";
    assert_eq!(BTreeSet::from_iter(declared.clone()), offered, "{advice}");
    assert_eq!(declared.len(), offered.len(), "an entry is there twice");
}

#[test]
fn open_routes_reveal_no_key() {
    let (_cluster, root) = single();
    for (keyspace, model) in [("bank", "linearizable"), ("feed", "causal")] {
        root.create(keyspace, model);
        assert_eq!(root.put(keyspace, "hidden", "hidden"), 200);
    }
    assert_eq!(root.status("POST", "/v3/kv/put", &json!({"key": "aGlkZGVu"})), 200);
    for route in Route::all().iter().filter(|route| route.access == Access::Open) {
        let target = route.name.trim_start_matches("GET ").replace("{check}", "serializable_read");
        assert!(!root.nobody().get(&format!("{target}?verbose")).text.contains("hidden"), "{target}");
    }
}
