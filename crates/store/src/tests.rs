//! One contract for all kinds of store, and what is special to each.
#![expect(clippy::disallowed_methods, reason = "the tests look at the directory's files")]

use crate::{Location, Store, StoreOptions};
use bytes::Bytes;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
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
    assert_eq!(store.list_prefixes("a").await.unwrap(), ["a/1", "a/10"]);
    assert!(store.put("../out", Bytes::new()).await.is_err());

    let piece: Bytes = (0..=250).collect::<Vec<u8>>().repeat(12_000).into();
    let (mut kept, mut aborted) =
        (store.upload("large").await.unwrap(), store.upload("aborted").await.unwrap());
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
#[ignore = "needs a server: .ci/nightly runs it under tests/store/seaweed.py"]
async fn a_bucket_keeps_the_contract() {
    let options = StoreOptions::from_environment();
    assert!(options.endpoint.as_ref().unwrap().0.starts_with("http://127.0.0.1:"));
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
async fn server_errors_are_retried_and_rejections_are_told_apart() {
    let answers = [
        (503, "<Code>SlowDown</Code>"),
        (403, "<Code>SignatureDoesNotMatch</Code><CanonicalRequest>hunter3</CanonicalRequest>"),
        (404, "<Code>NoSuchKey</Code>"),
        (404, "<Code>NoSuchBucket</Code>"),
        (404, "a proxy without a route"),
    ];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = open("s3://b", &with_keys(&format!("http://{}", listener.local_addr().unwrap())));
    let server = std::thread::spawn(move || {
        for (status, body) in answers {
            let (mut socket, _) = listener.accept().unwrap();
            BufReader::new(&socket).lines().find(|line| line.as_ref().unwrap().is_empty());
            write!(socket, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}").unwrap();
        }
    });
    let denied = store.get("k").await.unwrap_err();
    assert!(denied.is_denied() && !format!("{denied:?}").contains("hunter"), "{denied}");
    assert!(store.get("k").await.unwrap_err().is_not_found());
    assert!(store.list("").await.unwrap_err().is_missing_store());
    assert!(store.get("k").await.unwrap_err().is_unavailable());
    server.join().unwrap();
}
