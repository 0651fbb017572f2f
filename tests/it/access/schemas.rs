// Permissions on subjects, at every node of a cluster.

use super::Issuer;
use crate::harness::binary::http_with;
use crate::schemas::body;
use duramen::testing::until;
use serde_json::json;

const POLICY: &str = "p, writer, orders, produce\np, reader, orders, consume\np, other, mail, *\n\
    p, owner, shared_money.avsc, produce\n";

#[test]
fn subjects_follow_their_topics_and_references_those_that_use_them() {
    let issuer = Issuer::new();
    let cluster = super::cluster::start_with(&issuer, 3, |_| {});
    issuer.enforce(cluster.node(1).rpc_addr(), POLICY);
    let ask = |node: usize, who: &str, line: &str, body: &str| {
        let (method, path) = line.split_once(' ').unwrap();
        let token = format!("authorization: Bearer {}\r\n", issuer.token(who));
        http_with(&cluster.node(node).http_addr().to_string(), method, path, &token, body)
    };
    (1..=3).for_each(|node| {
        until("the policy is in force", || ask(node, "nobody", "GET /subjects", "").0 == 403)
    });
    let money = body(r#"{"type":"fixed","name":"Secret","size":1}"#);
    let reference = json!({"name": "Secret", "subject": "shared/money.avsc", "version": 1});
    let order = json!({"schema": r#"["null","Secret"]"#, "references": [reference]}).to_string();
    let of_money = "POST /subjects/shared%2Fmoney.avsc/versions";
    let of_order = "POST /subjects/orders-value/versions";
    until("it is registered", || ask(1, "owner", of_money, &money).0 == 200);
    assert_eq!(ask(2, "writer", of_order, &order).0, 403, "it may not read the reference yet");
    assert_eq!(ask(2, "root", of_order, &order).0, 200);
    let int = body(r#""int""#);
    let level = r#"{"compatibility":"NONE"}"#;
    let decoded = r#"["AAAAAAIA"]"#;
    let null = r#"{"subject":"orders-value","text":"null"}"#;
    for node in 1..=3 {
        for (who, line, body, status) in [
            ("reader", "GET /schemas/ids/2", "", 200),
            ("reader", "GET /subjects/shared%2Fmoney.avsc/versions/1", "", 200),
            ("reader", "GET /subjects/shared%2Fmoney.avsc/versions", "", 403),
            ("reader", "POST /subjects/orders-key/versions", &int, 403),
            ("writer", "POST /subjects/orders-key/versions", &int, 200),
            ("writer", of_money, &money, 200),
            ("writer", of_money, &int, 403),
            ("writer", "DELETE /subjects/orders-value", "", 403),
            ("writer", "PUT /config/orders-value", level, 403),
            ("other", "PUT /config/mail-value", level, 200),
            ("other", "PUT /config/orders-value", level, 403),
            ("other", "PUT /config", level, 403),
            ("other", "PUT /mode/mail-value", r#"{"mode":"IMPORT"}"#, 403),
            ("other", "DELETE /subjects/orders-value", "", 403),
            ("writer", "POST /v1/schemas/encode", null, 200),
            ("other", "POST /v1/schemas/encode", null, 403),
            ("other", "GET /schemas/ids/1", "", 403),
            ("other", "GET /schemas/ids/2/versions", "", 403),
            ("other", "GET /subjects/missing/versions", "", 403),
            ("other", "POST /subjects/orders-value", &order, 403),
            ("other", "POST /compatibility/subjects/orders-value/versions", &int, 403),
        ] {
            let (found, text) = ask(node, who, line, body);
            assert_eq!(found, status, "n{node}, {who}: {line}: {text}");
            assert!(status == 200 || text.contains("40301") && !text.contains("Secret"), "{text}");
        }
        for list in ["GET /subjects", "GET /schemas", "GET /v1/schemas"] {
            assert_eq!(ask(node, "other", list, ""), (200, "[]".into()));
        }
        let decode = |who| ask(node, who, "POST /v1/schemas/decode", decoded).1;
        assert!(
            decode("reader").contains(r#""json":"null""#)
                && decode("other").contains("not permitted")
        );
        let (status, text) = crate::harness::binary::http(
            &cluster.node(node).http_addr().to_string(),
            "GET",
            "/subjects",
            "",
        );
        assert!(status == 401 && text.contains("40101"), "{text}");
    }
}
