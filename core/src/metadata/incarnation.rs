//! A broker's incarnation id shows which program it runs, even through Kafka's controllers. Kafka's
//! ids are UUIDs of version 4, as are those of earlier releases. Ottla's have version 8.

use ottla_wire::Uuid;

const VERSION_SHIFT: u32 = 76;

/// A new incarnation id for this broker.
#[must_use]
pub fn from_random(bytes: [u8; 16]) -> Uuid {
    let id = (Uuid::from_random(bytes).as_u128() & !(0xf << VERSION_SHIFT)) | (8 << VERSION_SHIFT);
    Uuid::from_parts((id >> 64) as u64, id as u64)
}

pub(super) fn is_kafkas(id: Uuid) -> bool {
    (id.as_u128() >> VERSION_SHIFT) & 0xf == 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_id_of_version_4_is_kafkas() {
        assert!(is_kafkas(Uuid::from_parts(0x1234_5678_9abc_4def, 1 << 63)));
        assert!((0..=255).all(|byte| !is_kafkas(from_random([byte; 16]))));
    }
}
