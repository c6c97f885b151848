//! The fields of an X.509 certificate (RFC 5280) that rustls does not expose.

use std::{fmt::Write as _, ops::RangeInclusive};

use super::asn1::Node;

const COMMON_NAME: &str = "2.5.4.3";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";

/// The tag of a DNS name among the alternative names.
const DNS_NAME: u64 = 2;

/// The attributes that RFC 2253 writes by name.
const KEYWORDS: [(&str, &str); 9] = [
    (COMMON_NAME, "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

#[derive(Clone)]
pub(super) struct Certificate {
    pub(super) der: Vec<u8>,
    /// The part that the issuer has signed.
    pub(super) signed: Vec<u8>,
    /// The contents of the signature's algorithm identifier.
    pub(super) signature_algorithm: Vec<u8>,
    pub(super) signature: Vec<u8>,
    pub(super) is_version_1: bool,
    pub(super) is_authority: bool,
    pub(super) has_name_constraints: bool,
    /// In seconds since the Unix epoch.
    pub(super) validity: RangeInclusive<i64>,
    /// In the form of Java's `X500Principal.getName`, as is the issuer.
    pub(super) subject: String,
    pub(super) issuer: String,
    /// The encoded `SubjectPublicKeyInfo`.
    pub(super) key_info: Vec<u8>,
    /// The contents of the public key's algorithm identifier.
    pub(super) key_algorithm: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) alternative_names: Vec<(u64, Vec<u8>)>,
    /// The most specific common name.
    common_name: Option<String>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self, String> {
        Self::read(der).ok_or_else(|| "a certificate is malformed".to_owned())
    }

    fn read(der: &[u8]) -> Option<Self> {
        let [signed, signature_algorithm, signature] = Node(der.to_vec()).fields()?;
        let fields = signed.children()?;
        let is_version_1 = fields.first()?.context_tag().is_none();
        let (fixed, optional) = fields
            .get(usize::from(!is_version_1)..)?
            .split_first_chunk()?;
        let [_serial, _algorithm, issuer, validity, subject, key_info] = fixed;
        let [not_before, not_after] = validity.fields()?;
        let [key_algorithm, key] = key_info.fields()?;
        let subject = attributes(subject)?;
        let mut common_names = subject.iter().flatten().filter(|it| it.0 == COMMON_NAME);
        let mut certificate = Self {
            der: der.to_vec(),
            signature_algorithm: signature_algorithm.contents()?,
            signature: signature.bits()?,
            is_version_1,
            // Version 1 has no extensions to restrict it.
            is_authority: is_version_1,
            has_name_constraints: false,
            validity: seconds(&not_before)?..=seconds(&not_after)?,
            common_name: common_names.next().and_then(|(_, value)| text(value)),
            subject: rfc_2253(&subject),
            issuer: rfc_2253(&attributes(issuer)?),
            key_info: key_info.0.clone(),
            key_algorithm: key_algorithm.contents()?,
            key: key.bits()?,
            alternative_names: Vec::new(),
            signed: signed.0,
        };
        if let Some(tagged) = optional.iter().find(|it| it.context_tag() == Some(3)) {
            let [extensions] = tagged.fields().filter(|_| !is_version_1)?;
            for extension in extensions.children()? {
                certificate.read_extension(&extension.children()?)?;
            }
        }
        Some(certificate)
    }

    fn read_extension(&mut self, fields: &[Node]) -> Option<()> {
        let values = || Node(fields.last()?.octets()?).children();
        match &*fields.first()?.oid()? {
            BASIC_CONSTRAINTS => {
                self.is_authority = values()?.first().and_then(Node::boolean) == Some(true);
            }
            NAME_CONSTRAINTS => self.has_name_constraints = true,
            ALTERNATIVE_NAMES => {
                let name = |name: &Node| Some((name.context_tag()?, name.contents()?));
                self.alternative_names = values()?.iter().map(name).collect::<Option<_>>()?;
            }
            _ => {}
        }
        Some(())
    }

    /// Whether the certificate is for a DNS name. As in Java, the common name counts if there is no
    /// DNS name among the alternative names.
    pub(super) fn has_dns_name(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.').as_bytes();
        let matches = |name: &[u8]| match name.strip_prefix(b"*") {
            Some(domain) => {
                let label = host.iter().position(|byte| *byte == b'.');
                label.is_some_and(|len| host[len..].eq_ignore_ascii_case(domain))
            }
            None => name.eq_ignore_ascii_case(host),
        };
        let names = self.alternative_names.iter().filter(|it| it.0 == DNS_NAME);
        let mut names = names.map(|(_, name)| name).peekable();
        match (names.peek(), &self.common_name) {
            (None, Some(name)) => matches(name.as_bytes()),
            _ => names.any(|name| matches(name)),
        }
    }
}

/// The components of a name, most specific first. Each has one or more types with values.
fn attributes(name: &Node) -> Option<Vec<Vec<(String, Node)>>> {
    let attribute = |pair: &Node| {
        let [kind, value] = pair.fields()?;
        Some((kind.oid()?, value))
    };
    let component = |set: &Node| set.children()?.iter().map(attribute).collect();
    name.children()?.iter().rev().map(component).collect()
}

fn rfc_2253(name: &[Vec<(String, Node)>]) -> String {
    let attribute = |(oid, value): &(String, Node)| {
        let keyword = KEYWORDS.iter().find(|it| it.0 == oid).map(|it| it.1);
        if let (Some(keyword), Some(text)) = (keyword, text(value)) {
            return format!("{keyword}={}", escape(&text));
        }
        let mut hex = format!("{}=#", keyword.unwrap_or(oid));
        value
            .0
            .iter()
            .for_each(|byte| _ = write!(hex, "{byte:02x}"));
        hex
    };
    let component = |set: &Vec<_>| set.iter().map(attribute).collect::<Vec<_>>().join("+");
    name.iter().map(component).collect::<Vec<_>>().join(",")
}

/// The text of a string value. A value that is not valid text is written in hex, so that two names
/// never have the same form.
fn text(value: &Node) -> Option<String> {
    let bytes = value.contents()?;
    match value.0.first()? {
        // UTF8String, PrintableString, IA5String and GeneralString.
        0x0c | 0x13 | 0x16 | 0x1b => String::from_utf8(bytes).ok(),
        // T61String, which is ISO 8859-1 in practice.
        0x14 => Some(bytes.into_iter().map(char::from).collect()),
        // BMPString.
        0x1e => {
            let (units, []) = bytes.as_chunks() else {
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

/// Converts `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`.
fn seconds(time: &Node) -> Option<i64> {
    let text = String::from_utf8(time.contents()?).ok()?;
    let digits = text.strip_suffix('Z')?;
    let (year, rest) = digits.split_at_checked(digits.len().checked_sub(10)?)?;
    let year = match (year.len(), year.parse::<i64>().ok()?) {
        (2, year @ ..50) => year + 2000,
        (2, year) => year + 1900,
        (4, year) => year,
        _ => return None,
    };
    let field = |at: usize| rest.get(2 * at..2 * at + 2)?.parse::<i64>().ok();
    // Count years from March, so that a leap day is the last of its year.
    let month = field(0)?;
    let (year, month) = (year - i64::from(month < 3), (month + 9) % 12);
    let leap_days = year / 4 - year / 100 + year / 400;
    let days = year * 365 + leap_days + (153 * month + 2) / 5 + field(1)? - 719_469;
    Some(((days * 24 + field(2)?) * 60 + field(3)?) * 60 + field(4)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_time_formats_convert_to_unix_seconds() {
        for (text, expected) in [
            ("700101000000Z", Some(0)),
            ("240229235959Z", Some(1_709_251_199)),
            ("21000301000000Z", Some(4_107_542_400)),
            ("240229235959", None),
        ] {
            let node = Node([&[0x17, text.len() as u8], text.as_bytes()].concat());
            assert_eq!(seconds(&node), expected, "{text}");
        }
    }
}
