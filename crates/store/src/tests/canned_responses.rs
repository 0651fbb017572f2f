//! Tests against loopback servers that mock a bucket and the credential sources with canned responses.

use super::{keys, open, with_keys};
use crate::backend::ObjectStoreBackend;
use crate::s3::S3BucketBackend;
use crate::{Patience, Store, StoreOptions};
use bytes::Bytes;
use parking_lot::Mutex;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

const KEYS: &str = r#"{"AccessKeyId":"ROLE","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
const STORED: &str = "200\netag: 1\n";
/// A special canned response that makes the server send nothing and keep the connection open.
const SILENCE: &str = "";

/// A mock HTTP server that sends canned responses in order, and repeats the last one for all further requests. Each
/// canned response consists of a status, header lines, an empty line and the body.
struct CannedResponseServer {
    url: String,
    /// The request line and headers of each request received so far, in lower case.
    seen: Arc<Mutex<Vec<String>>>,
}

impl CannedResponseServer {
    fn new(responses: &[&str]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let responses: Vec<_> =
            responses.iter().map(|response| response.replace("URL", &url)).collect();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let noted = Arc::clone(&seen);
        let mut open = Vec::new();
        std::thread::spawn(move || {
            for (number, socket) in listener.incoming().enumerate() {
                let mut socket = BufReader::new(socket.unwrap());
                let mut head = String::new();
                while socket.read_line(&mut head).unwrap_or(0) > 2 {}
                let head = head.to_lowercase();
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                let _ = socket.read_exact(&mut vec![0; length.map_or(0, |it| it.parse().unwrap())]);
                noted.lock().push(head);
                let response = &responses[number.min(responses.len() - 1)];
                let (head, body) = response.split_once("\n\n").unwrap_or((response.trim(), ""));
                let head = head.replace('\n', "\r\n");
                let length = body.len();
                if response != SILENCE {
                    let rest =
                        format!("connection: close\r\ncontent-length: {length}\r\n\r\n{body}");
                    let _ = write!(socket.get_mut(), "HTTP/1.1 {head}\r\n{rest}");
                }
                open.push(socket);
            }
        });
        Self { url, seen }
    }

    /// Returns an object store client for this mock server. It retries a failed request for up to `seconds` seconds.
    fn store(&self, seconds: u64) -> Store {
        let times = [seconds, 60].map(Duration::from_secs);
        let budget = Patience::default().with_times(times[0], times[1]);
        open("s3://b", &with_keys(&self.url)).with_patience(budget)
    }

    fn seen(&self, text: &str) -> Vec<bool> {
        self.seen.lock().iter().map(|head| head.contains(text)).collect()
    }
}

fn error(status: &str, code: &str, message: &str) -> String {
    format!(
        "{status}\n\n<Error><Code>{code}</Code><Message>{message}</Message>\
        <CanonicalRequest>hunter3</CanonicalRequest></Error>"
    )
}

#[tokio::test]
async fn each_rejection_names_its_own_cause_and_only_passing_ones_are_repeated() {
    let region = "the region 'us-east-1' is wrong</Message><Region>eu-north-1</Region><Message>";
    for (status, code, message, cause) in [
        ("403", "SignatureDoesNotMatch", "", "check the keys"),
        ("403", "AccessDenied", "", "check the keys' permissions"),
        ("400", "ExpiredToken", "", "have expired"),
        (
            "403\ndate: Sat, 26 Dec 2026",
            "RequestTimeTooSkewed",
            "",
            "2026); set this machine's clock",
        ),
        ("301\nx-amz-bucket-region: eu-west-3", "PermanentRedirect", "", "AWS_REGION=eu-west-3"),
        ("400", "AuthorizationHeaderMalformed", region, "AWS_REGION=eu-north-1"),
        ("403", "InvalidObjectState", "", "has archived the object"),
        ("403", "AccessDenied", "object protected by object lock", "the bucket locks"),
        ("403", "QuotaExceeded", "", "make room"),
        ("403", "", "", "any proxy"),
        ("404", "NoSuchKey", "", "no such object"),
        ("404", "NoSuchBucket", "", "the bucket does not exist"),
    ] {
        let server = CannedResponseServer::new(&[
            &error("503", "SlowDown", ""),
            &error(status, code, message),
        ]);
        let failure = server.store(60).get("k").await.unwrap_err();
        let said = format!("{failure} {failure:?}");
        assert!(said.contains(cause) && !said.contains("hunter"), "{said}");
        assert_eq!(said.contains("check the keys"), cause.contains("check the keys"), "{said}");
        assert_eq!(server.seen("get /b/k"), [true; 2], "{said}");
    }
}

#[tokio::test]
async fn a_page_with_status_200_is_no_listing_no_object_and_no_confirmation() {
    for page in [
        "<html><body>Sign in</body></html>",
        "<ListAllMyBucketsResult></ListAllMyBucketsResult>",
        "<Error><Code>InternalError</Code></Error>",
        "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        "<ListBucketResult><Name>b</Name>",
    ] {
        let store = CannedResponseServer::new(&[&format!("{STORED}\n{page}")]).store(0);
        for outcome in [
            store.list("").await.map(drop),
            store.get("k").await.map(drop),
            store.put("k", Bytes::new()).await,
            store.delete("k").await,
            store.copy("k", "l").await,
        ] {
            assert!(outcome.as_ref().is_err_and(|it| it.is_unavailable()), "{page}: {outcome:?}");
        }
    }
    assert!(CannedResponseServer::new(&["200"]).store(0).list("").await.is_err());
}

#[tokio::test]
async fn foreign_keys_are_left_out_of_a_listing() {
    let entry = |key| {
        let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
        format!("<Contents><Key>{key}</Key>{time}<Size>1</Size></Contents>")
    };
    let all =
        ["a//b", "a/../b", "a/.", "a/&#x1;", "a/&#0;", "a/\tb", "a/folder/", "/a/b", "a/x&amp;y"];
    let page = format!("200\n\n<ListBucketResult>{}</ListBucketResult>", all.map(entry).concat());
    assert_eq!(keys(&CannedResponseServer::new(&[&page]).store(0), "a").await, ["a/x&y"]);
}

#[tokio::test]
async fn a_large_upload_is_one_request_that_is_repeated_after_silence() {
    let server = CannedResponseServer::new(&[SILENCE, STORED]);
    let budget =
        Patience::default().with_times(Duration::from_secs(60), Duration::from_millis(500));
    server.store(0).with_patience(budget).put("k", vec![1; 9 << 20].into()).await.unwrap();
    let seen = server.seen("put /b/k http");
    assert!(seen.len() >= 2 && !seen.contains(&false), "{seen:?}");
}

#[tokio::test]
async fn uploads_have_a_checksum_unless_the_server_rejects_it() {
    let lacks = error("501", "NotImplemented", "");
    let demands = error("400", "X", "Content-MD5");
    let server = CannedResponseServer::new(&[STORED, &lacks, STORED, STORED, &demands, STORED]);
    let store = server.store(0);
    for _ in 0..4 {
        store.put("k", "text".into()).await.unwrap();
    }
    assert_eq!(server.seen("x-amz-checksum-sha256:"), [true, true, false, false, false, true]);
}

#[tokio::test]
async fn a_redirect_is_an_error_that_names_its_target() {
    let server = CannedResponseServer::new(&["307\nlocation: URL/c/k?signature=hunter3", STORED]);
    let failure = server.store(60).put("k", "text".into()).await.unwrap_err();
    let said = failure.to_string();
    assert!(failure.is_misconfigured() && !said.contains("hunter"), "{said}");
    assert!(said.contains(&format!("redirects to {}/c/k,", server.url)), "{said}");
    assert_eq!(server.seen("put /b/k"), [true]);
}

#[tokio::test]
async fn a_delete_marker_is_noticed() {
    let store = CannedResponseServer::new(&[STORED, "204\nx-amz-delete-marker: true"]).store(0);
    store.put("k", "text".into()).await.unwrap();
    assert!(!store.keeps_versions());
    store.delete("k").await.unwrap();
    assert!(store.keeps_versions());
}

/// Stores an object with a cloud role's credentials. `machine` is the mock of the instance metadata service.
async fn put_as_role(
    machine: &CannedResponseServer,
    variables: &[(&str, &str)],
) -> Result<(), String> {
    let server = CannedResponseServer::new(&[STORED]);
    let endpoint = Some(server.url.as_str().into());
    let options = StoreOptions { endpoint, cloud_role: true, ..StoreOptions::default() };
    let all = [variables, &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", machine.url.as_str())]].concat();
    let variable = |name: &str| all.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    let bucket =
        S3BucketBackend::new("b", &options, &variable).map_err(|cause| cause.to_string())?;
    let stored = Arc::new(bucket).writer("k".into()).finish(Vec::new()).await;
    stored.map_err(|cause| cause.into_store_error(String::new()).to_string())?;
    assert_eq!(server.seen("credential=role/"), [true]);
    Ok(())
}

#[tokio::test]
async fn a_container_gets_its_own_keys_and_never_those_of_the_machine() {
    const URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    const TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
    let keys = format!("200\n\n{KEYS}");
    let file = tempfile::NamedTempFile::new().unwrap();
    let machine = CannedResponseServer::new(&["200\n\ntoken\n", "200\n\nrole\n", &keys]);
    std::fs::write(&file, "secret\n").unwrap();
    let in_file = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap());
    for (token, is_sent) in [((TOKEN, "secret"), true), (in_file, true), (("", ""), false)] {
        let container = CannedResponseServer::new(&[&keys]);
        put_as_role(&machine, &[(URI, &container.url), token]).await.unwrap();
        assert_eq!(container.seen("authorization: secret\r"), [is_sent]);
    }
    let refusing = CannedResponseServer::new(&["403"]);
    let garbled = CannedResponseServer::new(&[&keys.replace("ROLE", "a\\nb")]);
    for (variables, cause) in [
        ([(URI, refusing.url.as_str()), (TOKEN, "x")], "no keys from the container's"),
        ([(URI, &garbled.url), (TOKEN, "x")], "no usable keys"),
        ([(URI, &refusing.url), (TOKEN, "two\nlines")], "several lines"),
        ([(URI, "no address"), (TOKEN, "x")], "not a valid address"),
        ([("AWS_WEB_IDENTITY_TOKEN_FILE", in_file.1), ("", "")], "set AWS_ROLE_ARN"),
        ([("AWS_EC2_METADATA_DISABLED", "true"), ("", "")], "forbids the machine's role"),
    ] {
        let said = put_as_role(&machine, &variables).await.unwrap_err();
        assert!(said.contains(cause) && !said.contains("check the keys"), "{said}");
    }
    assert!(machine.seen("").is_empty());
    put_as_role(&machine, &[]).await.unwrap();
}

#[tokio::test]
async fn only_transient_failures_of_sts_are_retried() {
    let keys = "200\n\n<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult>\
        <Credentials><SessionToken>t</SessionToken><SecretAccessKey>s</SecretAccessKey>\
        <AccessKeyId>ROLE</AccessKeyId><Expiration>2099-01-01T00:00:00Z</Expiration></Credentials>\
        </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "token").unwrap();
    for (code, is_retried) in [
        ("Throttling", true),
        ("IDPCommunicationError", true),
        ("InvalidIdentityToken", true),
        ("ValidationError", false),
    ] {
        let failure = error("400", code, "");
        let sts = CannedResponseServer::new(&[failure.as_str(), keys]);
        let variables = [
            ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap()),
            ("AWS_ROLE_ARN", "arn:aws:iam::0:role/r"),
            ("AWS_ENDPOINT_URL_STS", sts.url.as_str()),
        ];
        let outcome = put_as_role(&sts, &variables).await;
        assert_eq!(outcome.is_ok(), is_retried, "{code}: {outcome:?}");
    }
}
