//! Comparison of the generated parts of `docs/reference` with their sources.

const END: &str = "\n<!-- End of the generated part. -->";

/// Checks that a document has this text between its markers. With `SYNOD_BLESS`, writes it there instead.
pub fn assert_up_to_date(name: &str, source: &str, generated: &str) {
    let begin = format!("<!-- Generated from {source}. Do not edit. -->\n");
    let path = format!("{}/../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
    let document = std::fs::read_to_string(&path).expect("the document");
    let (before, rest) = document.split_once(&begin).expect("the first marker");
    let (_, after) = rest.split_once(END).expect("the second marker");

    let expected = format!("{before}{begin}{generated}{END}{after}");
    if std::env::var_os("SYNOD_BLESS").is_some() {
        std::fs::write(path, expected).expect("written");
    } else {
        assert!(document == expected, "run SYNOD_BLESS=1 cargo test --workspace --lib reference");
    }
}
