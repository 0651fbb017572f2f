//! A web site that points its own name to a node cannot use it through a browser.

use super::http_server::read_answer;
use duramen::testing::{TestNode, block_on};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const BROWSER: &str = "Mozilla/5.0 (X11; Linux x86_64) Chrome/140.0";
const PROGRAM: &str = "curl/8.5.0";

fn status(node: &TestNode, path: &str, host: &str, agent: &str) -> u16 {
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: {host}\r\nuser-agent: {agent}\r\nconnection: close\r\n\r\n"
    );
    block_on(async {
        let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        read_answer(stream).await.status
    })
}

#[test]
fn no_client_reads_a_node_on_loopback_by_the_name_of_a_web_site() {
    let node = TestNode::builder().settings(|settings| {
        settings.node.name = Some("n1.example".into());
        settings.http.host_names = vec!["Proxy.example".into()];
    });
    let node = node.start();
    for path in ["/v1/topics/log/records", "/observe/settings", "/metrics"] {
        assert_eq!(status(&node, path, "site.example:8080", BROWSER), 403, "{path}");
    }
    let records = "/v1/topics/log/records";
    // A page can choose its `User-Agent`.
    assert_eq!(status(&node, records, "site.example:8080", PROGRAM), 403);
    assert_eq!(status(&node, "/livez", "site.example:8080", PROGRAM), 200);
    assert_eq!(status(&node, records, "host.docker.internal:8080", PROGRAM), 200);
    for host in ["127.0.0.1:8080", "localhost", "duramen:8080", "n1.example:80", "proxy.example"] {
        assert_eq!(status(&node, records, host, BROWSER), 200, "{host}");
        assert_eq!(status(&node, records, host, PROGRAM), 200, "{host}");
    }
}

#[test]
fn a_client_of_a_local_proxy_is_no_local_administrator() {
    let node = TestNode::start();
    // The body is an empty message, so a call that is permitted fails because it names no topic.
    let is_denied = |headers: &str| {
        let request = format!(
            "POST /duramen.v1.Admin/DeleteTopic HTTP/1.1\r\nhost: localhost\r\n{headers}\
             content-type: application/grpc-web\r\ncontent-length: 5\r\nconnection: close\r\n\r\n\
             \0\0\0\0\0"
        );
        let head = block_on(async {
            let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            read_answer(stream).await.head
        });
        assert!(head.contains("grpc-status: "), "{head}");
        head.contains("grpc-status: 7")
    };
    assert!(!is_denied(""));
    assert!(is_denied("x-forwarded-for: 192.0.2.1\r\n"));
    assert!(is_denied("x-real-ip: 192.0.2.1\r\n"));
}
