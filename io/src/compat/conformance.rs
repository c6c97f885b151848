//! Former names in [`crate::conformance`].

#[deprecated(note = "use `TestEnv`")]
#[doc(hidden)]
pub type Ground<I> = crate::conformance::TestEnv<I>;
