//! Subjects of certificates as Java's `X500Principal` writes them (RFC 2253). ZooKeeper's ACLs contain this
//! text, and are compared with it literally.

use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Encode, Tag, Tagged};
use x509_cert::name::{Name, RelativeDistinguishedName};

/// The only attributes that have a name. Others are written as numbers, with their encoded value.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub(crate) fn format(name: &Name) -> Option<String> {
    let part = |part: &RelativeDistinguishedName| {
        Some(part.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+"))
    };
    let mut parts = name.iter_rdn().map(part).collect::<Option<Vec<_>>>()?;
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(AttributeTypeAndValue { oid, value }: &AttributeTypeAndValue) -> Option<String> {
    let oid = oid.to_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let is_text =
        matches!(value.tag(), Tag::PrintableString | Tag::Utf8String | Tag::Ia5String | Tag::TeletexString);
    // Replacing invalid bytes would give different subjects the same text.
    if let (Some(keyword), true, Ok(text)) = (keyword, is_text, str::from_utf8(value.value())) {
        return Some(format!("{keyword}={}", escape(text)));
    }
    let digits: Vec<_> = value.to_der().ok()?.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{}=#{}", keyword.unwrap_or(&oid), digits.concat()))
}

fn escape(text: &str) -> String {
    const BLANKS: [char; 2] = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(BLANKS).len()..text.trim_end_matches(BLANKS).len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        match character {
            '\0' => escaped.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(character) || !inner.contains(&at) => {
                escaped.extend(['\\', character])
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_are_written_as_java_does() {
        for text in [
            r"CN=app,STREET=Main,O=Mühle\, Inc.,DC=example",
            r"CN=\ a\=b\#c d\ ",
            "CN=a+UID=u",
            "1.2.840.113549.1.9.1=#1603614062,CN=app,2.5.4.5=#13023432",
        ] {
            assert_eq!(format(&text.parse().expect("a name")).as_deref(), Some(text));
        }
    }
}
