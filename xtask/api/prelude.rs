//! The definitions that the lines of the `.api` files use. See `xtask/src/compat.rs`.

pub use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    hash::Hash,
    marker::PhantomData,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
    time::Duration,
};

/// All auto traits.
pub trait Auto: RefUnwindSafe + Send + Sync + Unpin + UnwindSafe {}
impl<T: ?Sized + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe> Auto for T {}

/// A value of the type that the context needs.
pub const fn any<T>() -> T {
    loop {}
}

/// Unlike the reference, the result does not coerce to another type.
pub fn type_of<T: ?Sized>(_: &T) -> PhantomData<T> {
    PhantomData
}

/// Requires these fields of a struct or variant, and no others unless `..` follows.
macro_rules! fields {
    ($value:ident, $path:path { $($field:tt: $type:ty),* } $($rest:tt)?) => {
        if let $path { $($field: _,)* $($rest)? } = $value {}
        $(if let $path { $field: field, .. } = $value {
            let actual = type_of(field);
            let _: PhantomData<$type> = actual;
        })*
    };
}
