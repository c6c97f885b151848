//! The drivers' side of [`ottla_core::buggify`].

pub(crate) use ottla_core::buggify::*;

/// Sleeps if the simulator forces the point. It is a macro so that production builds poll nothing.
macro_rules! pause {
    ($io:expr, $point:ident) => {
        if let Some(delay) = $crate::buggify::$point.delay() {
            $io.sleep(delay).await;
        }
    };
}
pub(crate) use pause;
