// Permissions for reads and writes by key, also at nodes that pass them on.

use super::Issuer;
use crate::harness::binary::http_with;
use duramen::testing::until;
use duramen_sim::simulate;

const POLICY: &str =
    "p, writer, t, produce\np, reader, t, consume\np, both, t, produce\np, both, t, consume\n";

#[test]
fn a_condition_needs_both_permissions_at_every_node() {
    simulate(|| {
        let issuer = Issuer::new();
        let cluster = super::cluster::start_with(&issuer, 3, |_| {});
        let root = issuer.client(cluster.node(1).rpc_addr(), "root");
        crate::keys::create(&root, (1, 1), crate::keys::TABLE).unwrap();
        issuer.enforce(cluster.node(1).rpc_addr(), POLICY);
        for node in 1..=3 {
            let ask = |who: &str, method: &str, condition: &str| {
                let headers = format!("authorization: Bearer {}\r\n{condition}", issuer.token(who));
                let address = cluster.node(node).http_addr().to_string();
                http_with(&address, method, "/v1/topics/t/keys/k", &headers, "")
            };
            until("the policy is in force", || ask("nobody", "GET", "").0 == 403);
            until("the node finds the leader", || ask("writer", "PUT", "").0 == 200);
            for (who, method, condition, status) in [
                ("reader", "GET", "", 200),
                ("writer", "GET", "", 403),
                ("reader", "PUT", "", 403),
                ("reader", "DELETE", "", 403),
                ("writer", "PUT", "if-none-match: *\r\n", 403),
                ("writer", "DELETE", "if-match: *\r\n", 403),
                ("both", "PUT", "if-none-match: *\r\n", 412),
                ("both", "DELETE", "if-match: *\r\n", 200),
                ("reader", "GET", "", 404),
            ] {
                let (found, body) = ask(who, method, condition);
                assert_eq!(found, status, "n{node}, {who}: {method} {condition}: {body}");
            }
        }
    });
}
