use std::io::{ErrorKind, Result};

use futures_util::future::join_all;

use super::*;
use crate::real;

async fn conforms(store: &dyn ObjectStore) -> Result<()> {
    let put = |text: &'static str, expected| store.put_if("a/b/small", text.into(), expected);
    assert_eq!(store.get("a/b/small").await?, None);
    assert!(store.list("a").await?.is_empty());
    let first = put("one", None).await?.unwrap();
    assert_eq!(put("two", None).await?, None);
    assert_eq!(
        store.get("a/b/small").await?,
        Some(("one".into(), first.clone()))
    );
    let racing = join_all(["x", "y", "z"].map(|text| put(text, Some(&first)))).await;
    assert_eq!(racing.into_iter().filter_map(Result::unwrap).count(), 1);

    let mut writer = store.create("a/c/large").await?;
    for byte in 0..5 {
        writer.write(vec![byte; 3 << 20].into()).await?;
    }
    writer.finish().await?;
    let seam = 9 << 20;
    assert_eq!(
        store.get_range("a/c/large", seam - 1..seam + 1).await?,
        [2, 3][..]
    );
    assert_eq!(store.get("a/c/large").await?.unwrap().0.len(), 15 << 20);
    store.put_if("ab", "sibling".into(), None).await?;
    let mut names = store.list("a").await?;
    names.sort();
    assert_eq!(names, ["b/small", "c/large"]);

    for name in ["a/c/large", "a/c/large", "a/b/small"] {
        store.delete(name).await?;
    }
    assert_eq!(
        store.get_range("a/c/large", 0..1).await.unwrap_err().kind(),
        ErrorKind::NotFound
    );
    assert_eq!(put("again", Some(&first)).await?, None);
    store.remove_directory("a").await?;
    assert!(store.list("a").await?.is_empty());
    Ok(())
}

#[test]
fn all_stores_behave_alike() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("not/yet/created");
    let checked = real::run(|io| async move {
        conforms(&MemoryStore::default()).await?;
        conforms(&ottla_cloud::CloudStore::in_memory()).await?;
        conforms(&FolderStore::new(io, root)).await
    });
    checked.unwrap().unwrap();
}

#[test]
fn url_names_a_folder_or_a_bucket() {
    let folder = |path: &str| Ok(Location::Folder(path.into()));
    assert_eq!(Location::parse("file:///a%20b/c d"), folder("/a b/c d"));
    assert_eq!(Location::parse("FILE://localhost/a"), folder("/a"));
    assert_eq!(
        Location::parse("S3://bucket"),
        Ok(Location::Cloud("s3://bucket".into()))
    );
    for invalid in [
        "/a",
        "file://a/b",
        "file:///",
        "file:///a%2",
        "hdfs://a/b",
        "s3:///a",
        "s3://key:secret@bucket",
        "s3://bucket?x=y",
    ] {
        assert!(Location::parse(invalid).is_err(), "{invalid}");
    }
}
