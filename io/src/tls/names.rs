//! Distinguished names as text: for principals, and for comparisons.

use std::fmt::Write as _;

use ottla_core::security::certificates::DistinguishedName;
use x509_parser::{
    asn1_rs::{Class, Tag, ToDer as _},
    x509::{AttributeTypeAndValue as Attribute, X509Name},
};

/// The attributes that RFC 2253 writes by name.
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

/// The form of Java's `X500Principal.getName`.
pub(super) fn rfc_2253(name: &X509Name<'_>) -> String {
    let attribute = |it: &Attribute<'_>| {
        let oid = it.attr_type().to_id_string();
        let keyword = KEYWORDS.iter().find(|it| it.0 == oid).map(|it| it.1);
        let value = keyword
            .and(text(it))
            .map_or_else(|| hex(it), |text| escape(&text));
        format!("{}={value}", keyword.unwrap_or(&oid))
    };
    let components = name
        .iter()
        .map(|set| set.iter().map(attribute).collect::<Vec<_>>().join("+"));
    let mut components: Vec<_> = components.collect();
    components.reverse();
    components.join(",")
}

/// Without the differences of string type, case and spacing (RFC 5280, section 7.1).
pub(super) fn canonical(name: &X509Name<'_>) -> DistinguishedName {
    let attribute = |it: &Attribute<'_>| {
        let words = text(it).map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
        let value = words.map_or_else(|| hex(it), |words| escape(&words.to_lowercase()));
        format!("{}={value}", it.attr_type().to_id_string())
    };
    let components = name.iter().map(|set| {
        let mut attributes: Vec<_> = set.iter().map(attribute).collect();
        attributes.sort();
        attributes.join("+")
    });
    components.collect()
}

/// The form of a value that is not valid text, so that two names never have the same form.
fn hex(attribute: &Attribute<'_>) -> String {
    let mut hex = "#".to_owned();
    for byte in attribute.attr_value().to_der_vec().unwrap_or_default() {
        _ = write!(hex, "{byte:02x}");
    }
    hex
}

pub(super) fn text(attribute: &Attribute<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        _ if value.class() != Class::Universal || value.header.is_constructed() => None,
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        // ISO 8859-1 in practice.
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = value.data.as_chunks() else {
                return None;
            };
            let chars = char::decode_utf16(units.iter().copied().map(u16::from_be_bytes));
            chars.collect::<Result<_, _>>().ok()
        }
        _ => None,
    }
}

fn escape(text: &str) -> String {
    let blanks = [' ', '\r'];
    let start = text.len() - text.trim_start_matches(blanks).len();
    let inner = start..text.trim_end_matches(blanks).len();
    let mut escaped = String::new();
    for (at, next) in text.char_indices() {
        match next {
            '\0' => escaped.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(next) || !inner.contains(&at) => {
                escaped.extend(['\\', next]);
            }
            _ => escaped.push(next),
        }
    }
    escaped
}
