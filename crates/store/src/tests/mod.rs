//! Tests of the behaviour that all object store backends share, and of what is specific to each backend.
#![expect(clippy::disallowed_methods, reason = "the tests look at the directory's files")]

mod canned_responses;

use crate::{Location, Store, StoreOptions};
use bytes::Bytes;
use std::path::Path;

fn open(url: &str, options: &StoreOptions) -> Store {
    Store::open(&Location::parse(url).unwrap(), options).unwrap()
}

fn directory(path: &Path) -> Store {
    open(path.to_str().unwrap(), &StoreOptions::default())
}

fn with_keys(endpoint: &str) -> StoreOptions {
    StoreOptions {
        endpoint: Some(endpoint.into()),
        access_key_id: Some("name".into()),
        secret_access_key: Some("hunter2".into()),
        session_token: Some("hunter3".into()),
        ..StoreOptions::default()
    }
}

async fn keys(store: &Store, prefix: &str) -> Vec<String> {
    store.list(prefix).await.unwrap().into_iter().map(|object| object.key).collect()
}

async fn keeps_the_contract(top: &Store) {
    let store = top.child("c d/é+%41");
    assert!(keys(&store, "").await.is_empty());
    store.put("a/10/x", Bytes::from_static(b"0123456789")).await.unwrap();
    store.put("a/1/empty", Bytes::new()).await.unwrap();
    assert_eq!(store.get_range("a/10/x", 2..5).await.unwrap(), "234");
    assert!(store.get_range("a/10/x", 8..11).await.unwrap_err().is_too_short());
    assert!(store.get_range("a/10/x", 20..21).await.unwrap_err().is_too_short());
    assert_eq!(store.size("a/10/x").await, Ok(10));
    assert_eq!(store.size("a/1/empty").await, Ok(0));
    assert!(store.size("a/none").await.unwrap_err().is_not_found());
    let missing = store.get("a/none").await.unwrap_err();
    assert!(missing.is_not_found() && missing.to_string().contains("%41/a/none"), "{missing}");
    assert_eq!(keys(&store, "a/1").await, ["a/1/empty"]);
    assert_eq!(store.list_after("a", "a/1/empty").await.unwrap()[0].key, "a/10/x");
    assert_eq!((store.has("a/1/empty").await, store.has("a/none").await), (Ok(true), Ok(false)));
    assert_eq!(store.list_prefixes("a").await.unwrap(), ["a/1", "a/10"]);
    assert!(store.put("../out", Bytes::new()).await.is_err());

    let piece: Bytes = (0..=250).collect::<Vec<u8>>().repeat(12_000).into();
    let mut kept = store.upload("large").await.unwrap();
    let mut aborted = store.upload("aborted").await.unwrap();
    for _ in 0..3 {
        kept.write(piece.clone()).await.unwrap();
        aborted.write(piece.clone()).await.unwrap();
    }
    assert_eq!(keys(&store, "").await, ["a/1/empty", "a/10/x"]);
    aborted.abort().await;
    kept.finish().await.unwrap();
    assert!(store.get("large").await.unwrap() == piece.repeat(3));

    store.copy("a/10/x", "b/y").await.unwrap();
    for key in ["a/10/x", "a/1/empty", "large", "never/there"] {
        store.delete(key).await.unwrap();
    }
    assert_eq!(keys(&store, "").await, ["b/y"]);
    assert_eq!(store.get("b/y").await.unwrap(), "0123456789");
}

#[tokio::test]
async fn memory_and_directories_keep_the_contract() {
    let (_store, faults) = Store::in_memory();
    keeps_the_contract(&open(&faults.url(), &StoreOptions::default())).await;
    let root = tempfile::tempdir().unwrap();
    keeps_the_contract(&directory(root.path())).await;
    assert_eq!(root.path().join(".uploads").read_dir().unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "needs a server: .ci/nightly runs it under tests/external/store/seaweed.py"]
async fn a_bucket_keeps_the_contract() {
    let options = StoreOptions::from_environment();
    assert!(options.endpoint.as_ref().unwrap().expose().starts_with("http://127.0.0.1:"));
    keeps_the_contract(&open("s3://duramen/contract", &options)).await;
    let no_bucket = open("s3://absent", &options);
    assert!(no_bucket.size("x").await.unwrap_err().is_missing_store());
    assert!(no_bucket.list("").await.unwrap_err().is_missing_store());
    let wrong = StoreOptions { secret_access_key: Some("wrong".into()), ..options };
    assert!(open("s3://duramen", &wrong).list("").await.unwrap_err().is_denied());
}

#[tokio::test]
async fn a_missing_directory_is_not_an_empty_store() {
    let parent = tempfile::tempdir().unwrap();
    let store = directory(&parent.path().join("not/mounted"));
    assert!(store.list("a").await.unwrap_err().is_unavailable());
    assert!(store.get("a").await.unwrap_err().is_unavailable());
    assert!(store.put("a", Bytes::new()).await.unwrap_err().is_missing_store());
    store.create().await.unwrap();
    assert!(store.get("a").await.unwrap_err().is_not_found());
}

#[tokio::test]
async fn an_upload_removes_the_files_of_killed_ones_and_spares_running_ones() {
    let root = tempfile::tempdir().unwrap();
    let store = directory(root.path());
    let mut running = store.upload("running").await.unwrap();
    running.write(vec![1; 2 << 20].into()).await.unwrap();
    let killed = root.path().join(".uploads/killed");
    std::fs::write(&killed, "half").unwrap();
    store.put("next", Bytes::new()).await.unwrap();
    assert!(!killed.exists());
    running.finish().await.unwrap();
}

#[tokio::test]
async fn an_upload_that_lost_a_part_cannot_be_finished() {
    let (store, faults) = Store::in_memory();
    let mut upload = store.upload("a").await.unwrap();
    faults.set_away(true);
    assert!(upload.write(vec![1; 2 << 20].into()).await.unwrap_err().is_unavailable());
    faults.set_away(false);
    assert!(upload.finish().await.is_err());
    assert!(keys(&store, "").await.is_empty());
}

#[test]
fn wrong_options_fail_before_any_request_and_show_no_secret() {
    let bucket = Location::parse("s3://b").unwrap();
    let no_keys =
        StoreOptions { endpoint: Some("http://127.0.0.1:1".into()), ..StoreOptions::default() };
    let error = Store::open(&bucket, &no_keys).unwrap_err();
    assert!(error.to_string().contains("set AWS_ACCESS_KEY_ID"), "{error}");
    for endpoint in
        ["http://u:hunter2@h", "h:9000", "ftp://h", "http://h:99999", "http://1.2.3.400"]
    {
        let options = with_keys(endpoint);
        let error = Store::open(&bucket, &options).unwrap_err();
        assert!(!format!("{error:?} {options:?}").contains("hunter"), "{endpoint}");
    }
}

#[tokio::test]
async fn foreign_files_and_links_in_a_directory_stop_no_listing() {
    let root = tempfile::tempdir().unwrap();
    let store = directory(root.path());
    store.put("a/b/x", Bytes::new()).await.unwrap();
    std::fs::write(root.path().join("a/two\nlines"), "").unwrap();
    for (link, target) in [("a/itself", "itself"), ("a/b/here", "."), ("a/b/up", "../..")] {
        std::os::unix::fs::symlink(target, root.path().join(link)).unwrap();
    }
    assert_eq!(keys(&store, "a").await, ["a/b/x"]);
}

#[test]
fn regions_in_china_have_their_own_domain() {
    use crate::s3::amazon_endpoint;
    assert_eq!(amazon_endpoint("s3", "cn-north-1"), "https://s3.cn-north-1.amazonaws.com.cn");
    assert_eq!(amazon_endpoint("sts", "ca-central-1"), "https://sts.ca-central-1.amazonaws.com");
}
