//! Limits the memory of a response that grows with the stored state, and not with its request.

use ottla_core::limits::LISTING_BYTES_MAX;
use ottla_wire::{Str, codec::SHARE_FROM};

pub(super) const TOO_LARGE: Str =
    Str::from_static("The response is too large; ask for fewer entries.");

/// The memory that a string takes in a frame if the encoder shares it.
const SHARED_BYTES: usize = 192;

/// The estimated memory of one response so far.
#[derive(Default)]
pub(super) struct Listing(usize);

impl Listing {
    /// Adds `count` entries of type `T`. Their encoded numbers take less than half their size.
    pub(super) fn add<T>(&mut self, count: usize) {
        self.0 += count * size_of::<T>() * 3 / 2;
    }

    /// Adds strings that the response shares with the state. A growing frame holds them twice.
    pub(super) fn add_texts<'a>(&mut self, texts: impl IntoIterator<Item = &'a Str>) {
        let cost = |text: &Str| match text.len() {
            SHARE_FROM.. => SHARED_BYTES,
            len => 2 * len,
        };
        self.0 += texts.into_iter().map(cost).sum::<usize>();
    }

    /// Adds a string that was allocated for the response.
    pub(super) fn add_copy(&mut self, text: &Str) {
        self.0 += text.len();
        self.add_texts([text]);
    }

    pub(super) fn is_full(&self) -> bool {
        self.0 > LISTING_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::Encoder;

    use super::*;

    #[test]
    fn only_copied_strings_fill_a_listing_and_its_frame() {
        for (len, is_copied) in [(SHARE_FROM - 1, true), (SHARE_FROM, false)] {
            let (text, mut listing) = (Str::from("x".repeat(len)), Listing::default());
            listing.add_texts(std::iter::repeat_n(&text, LISTING_BYTES_MAX / len));
            let mut frame = Encoder::framed();
            frame.limit_copies(10 * len);
            let encoded = (0..20).try_for_each(|_| frame.str(true, &text, "text"));
            assert_eq!([listing.is_full(), encoded.is_err()], [is_copied; 2]);
        }
    }

    #[test]
    fn shared_strings_cannot_overflow_the_length_of_a_frame() {
        let (text, mut frame) = (Str::from("x".repeat(32_000)), Encoder::framed());
        frame.limit_copies(1 << 20);
        assert!((0..70_000).any(|_| frame.str(true, &text, "text").is_err()));
        assert!(i32::try_from(frame.len()).is_ok());
    }
}
