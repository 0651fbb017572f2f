//! What people and their tools do to the HTTP port: open it in a browser, save requests
//! with a Windows editor, send everything before they read anything.

use super::http_server::HttpServer;
use super::limits::http_limits;
use duramen_frontends::http::HttpLimits;

fn get(headers: &str) -> Vec<u8> {
    format!("GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n").into_bytes()
}

#[tokio::test]
async fn a_browser_gets_the_console_and_programs_get_the_api() {
    let server = HttpServer::start().await;
    server.partition.fill(&["only"]);
    let of_browsers = "accept: text/html,application/xhtml+xml,*/*;q=0.8\r\n";
    let answer = server.send_bytes(&get(of_browsers)).await;
    assert_eq!(
        (answer.status, answer.header("content-type")),
        (200, Some("text/html; charset=utf-8"))
    );
    assert!(answer.body.contains("console/main.js"), "{}", answer.body);
    for of_programs in ["", "accept: */*\r\n", "accept: application/json\r\n"] {
        let answer = server.send_bytes(&get(of_programs)).await;
        let expected = "EOF while parsing a value at line 1 column 0\n";
        assert_eq!((answer.status, answer.body.as_str()), (400, expected), "{of_programs}");
    }
    // A request in proglog's format gets proglog's answer, whatever it accepts.
    let asked = [get(&format!("{of_browsers}content-length: 12\r\n")), b"{\"offset\":0}".to_vec()];
    let answer = server.send_bytes(&asked.concat()).await;
    assert_eq!(answer.body, "{\"record\":{\"value\":\"b25seQ==\",\"offset\":0}}\n");
}

#[tokio::test]
async fn another_web_page_cannot_append() {
    let server = HttpServer::start().await;
    let body = r#"{"records":[{}]}"#;
    for (origin, host, status) in [
        ("localhost:1", "localhost:2", 403),
        ("site.example", "site.example", 403),
        ("localhost:2", "localhost:2", 200),
    ] {
        let request = format!(
            "POST /v1/topics/log/records HTTP/1.1\r\nhost: {host}\r\norigin: http://{origin}\r\n\
             connection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        assert_eq!(server.send_bytes(request.as_bytes()).await.status, status, "{origin}");
    }
    let found = server.send("GET", "/v1/topics/log/records", "").await.json();
    assert_eq!(found["high_watermark"], 1);
}

#[tokio::test]
async fn a_body_with_a_byte_order_mark_is_the_same_request() {
    let server = HttpServer::start().await;
    let text = r#"{"records":[{"value":"né"}]}"#;
    let utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
        [mark.to_vec(), text.encode_utf16().flat_map(bytes).collect()].concat()
    };
    let bodies = [
        [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
        utf16([0xFF, 0xFE], u16::to_le_bytes),
        utf16([0xFE, 0xFF], u16::to_be_bytes),
    ];
    let post = async |path: &str, body: &[u8]| {
        let length = body.len();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
        );
        server.send_bytes(&[head.as_bytes(), body].concat()).await
    };
    for body in &bodies {
        let answer = post("/v1/topics/log/records", body).await;
        assert_eq!(answer.status, 200, "{}", answer.body);
    }
    let found = server.send("GET", "/v1/topics/log/records", "").await.json();
    let values = found["records"].as_array().unwrap().iter().map(|record| &record["value"]);
    assert_eq!(values.collect::<Vec<_>>(), ["né"; 3]);
    let answer = post("/", b"\xEF\xBB\xBF{\"record\":{\"value\":\"YQ==\"}}").await;
    assert_eq!(answer.body, "{\"offset\":3}\n");
    let answer = post("/v1/topics/log/records", b"\xFF\xFE{").await;
    assert_eq!(answer.status, 400);
    assert!(answer.body.contains("save it as UTF-8"), "{}", answer.body);
}

#[tokio::test]
async fn a_client_that_sends_everything_before_it_reads_hears_why_it_was_refused() {
    let limits = HttpLimits { body_bytes_max: 64, ..http_limits() };
    let server = HttpServer::start_with(limits).await;
    // More than the buffers at both ends of a connection hold.
    let body = vec![b'x'; 32 << 20];
    for (path, status) in [("/v1/topics/log/records", 413), ("/v1/topics/none/records", 404)] {
        let head = format!("POST {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n");
        let head = format!("{head}content-length: {}\r\n\r\n", body.len());
        let answer = server.send_bytes(&[head.as_bytes(), &body].concat()).await;
        assert_eq!(answer.status, status, "{}", answer.body);
    }
}
