//! Tells this process's registrations from those of another with the same `node.id`.
//!
//! | the image has | result |
//! | --- | --- |
//! | any incarnation, before this process has tried to register | nothing |
//! | one of this process | earlier ones are forgotten |
//! | another | this process is displaced |

use alloc::vec::Vec;

use ottla_wire::Uuid;

/// The incarnation ids of this process, from the one in the image to that of the current attempt.
#[derive(Debug, Default)]
pub struct Incarnations(Vec<Uuid>);

impl Incarnations {
    /// Records an attempt to register.
    pub fn begin(&mut self, incarnation: Uuid) {
        self.0.push(incarnation);
        self.0.dedup();
    }

    /// Whether `incarnation` is that of the last attempt.
    #[must_use]
    pub fn is_current(&self, incarnation: Uuid) -> bool {
        self.0.last() == Some(&incarnation)
    }

    /// Applies the module's table. The image must have had a registration of this process before.
    pub fn is_displaced_by(&mut self, registered: Uuid) -> bool {
        let own = self.0.iter().position(|it| *it == registered);
        self.0.drain(..own.unwrap_or(0));
        own.is_none() && !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn own_registration_displaces_nothing_however_late_it_arrives(arrives: [bool; 6]) {
            let (mut own, id) = (Incarnations::default(), |it| Uuid::from_parts(1, it));
            assert!(!own.is_displaced_by(id(9)));
            (0..6).for_each(|attempt| own.begin(id(attempt)));
            for (attempt, _) in (0..).zip(arrives).filter(|it| it.1) {
                assert!(!own.is_displaced_by(id(attempt)));
                assert_eq!(own.is_current(id(attempt)), attempt == 5);
            }
            assert!(own.is_displaced_by(id(9)));
        }
    }
}
