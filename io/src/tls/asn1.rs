//! A tree view of the ASN.1 values in key stores, on yasna's BER reader. Every accessor returns
//! `None` for a value of another shape.

use yasna::{Tag, parse_ber};

/// One encoded value, with its tag and length.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Node(pub(super) Vec<u8>);

impl Node {
    fn tag(&self) -> Option<Tag> {
        Some(
            parse_ber(&self.0, |reader| reader.read_tagged_der())
                .ok()?
                .tag(),
        )
    }

    /// The values in a sequence, a set or an explicit tag.
    pub(super) fn children(&self) -> Option<Vec<Self>> {
        let tag = self.tag()?;
        let children = parse_ber(&self.0, |reader| {
            reader.read_tagged_implicit(tag, |it| it.collect_sequence_of(|it| it.read_der()))
        });
        Some(children.ok()?.into_iter().map(Self).collect())
    }

    /// The first `N` children.
    pub(super) fn fields<const N: usize>(&self) -> Option<[Self; N]> {
        self.children()?.first_chunk().cloned()
    }

    /// An octet string under any tag. BER may split it into pieces.
    pub(super) fn octets(&self) -> Option<Vec<u8>> {
        let tag = self.tag()?;
        let octets = parse_ber(&self.0, |it| {
            it.read_tagged_implicit(tag, |it| it.read_bytes())
        });
        octets.ok()
    }

    /// An object identifier in dotted form.
    pub(super) fn oid(&self) -> Option<String> {
        Some(
            parse_ber(&self.0, |reader| reader.read_oid())
                .ok()?
                .to_string(),
        )
    }

    pub(super) fn integer(&self) -> Option<u32> {
        parse_ber(&self.0, |reader| reader.read_u32()).ok()
    }
}
