//! Deprecated names in [`crate::coordinator`].

use ottla_core::group::{Client, Request, Response};
use ottla_io::Io;

use crate::coordinator::Groups;

impl<I: Io> Groups<I> {
    #[deprecated(note = "use `handle`")]
    #[doc(hidden)]
    pub async fn ask(&self, group_id: &str, client: Client, request: Request) -> Response {
        self.handle(group_id, client, request).await
    }
}
