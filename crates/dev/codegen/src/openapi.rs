//! Writes the OpenAPI document of the HTTP API, which the server includes. An argument names another file.

fn main() -> std::io::Result<()> {
    let default = concat!(env!("CARGO_MANIFEST_DIR"), "/../../host/server/schema/openapi.json");
    let path = std::env::args_os().nth(1).unwrap_or_else(|| default.into());
    std::fs::write(path, format!("{:#}\n", synod_service::member::http::openapi::document()))
}
