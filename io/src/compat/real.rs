//! Former names in [`crate::real`].

impl crate::real::Termination {
    #[deprecated(note = "use `requested`")]
    #[doc(hidden)]
    pub async fn asked(&mut self) {
        self.requested().await;
    }
}
