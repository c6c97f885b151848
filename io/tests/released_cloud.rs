//! The items that commit cb0bf6a7 has only with the `cloud` feature, which `cargo xtask compat`
//! does not enable.

#[cfg(not(feature = "cloud"))]
use ottla_cloud as cloud;
use ottla_io::objects::ObjectStore;
#[cfg(feature = "cloud")]
use ottla_io::objects::cloud;

#[test]
fn released_cloud_items_are_usable() {
    let _: (usize, fn()) = (cloud::PART_BYTES, cloud::prepare_tls);
    let found = cloud::found(Ok(1)).map_err(|error| cloud::reason(&error));
    assert_eq!(found, Ok::<_, String>(Some(1)));
    let connected: Result<(std::sync::Arc<_>, _), String> = cloud::connect("no URL", "s3");
    assert!(connected.is_err());
    let store = cloud::CloudStore::new("no URL");
    assert!(
        store
            .map(|it| Box::new(it) as Box<dyn ObjectStore>)
            .is_err()
    );
}
