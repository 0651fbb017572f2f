//! `duramen backup create --from-kafka`, with duramen's Kafka port as the source. `.ci/check kafka-apps` has Apache Kafka.

use super::{ask, cluster_from, ends, fill, records, typed};
use crate::access::Issuer;
use crate::access::passwords::set_user;
use crate::harness::free_addr;
use duramen::testing::{Cluster, TestNode};

#[test]
fn a_second_run_adds_what_is_new_and_the_restore_has_offsets_and_positions() {
    let old = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    fill(&old);
    let url = directory.path().join("backups");
    let node = old.node(1);
    let url = url.display();
    let create = format!("backup create {url} --from-kafka {}", node.kafka_addr());
    ask(node, "topic create _schemas --replication-factor 1");
    ends(&create, 0, "--final");
    let notes = typed(&format!(
        "restore {url} --rehearsal --data-dir {}",
        directory.path().join("rehearsal").display()
    ))
    .1;
    assert!(
        notes.contains("duramen schema import")
            && notes.contains("--replication-factor 3`: _schemas, "),
        "{notes}"
    );
    ask(node, "produce orders --partition 1 later");
    ends(&format!("{create} --final"), 75, "transaction");
    ends(&format!("{create} --final --topic orders --topic user*"), 0, "added_bytes");
    let new =
        cluster_from(|new| ends(&format!("restore {url} --data-dir {}", new.display()), 0, ""));
    for topic in ["orders", "users"] {
        assert_eq!(records(new.node(1), topic), records(node, topic));
    }
    assert!(ask(new.node(1), "topic describe users").contains("compact"));
    assert_eq!(ask(new.node(1), "consume orders --group billing --format %v%n").lines().count(), 2);
}

#[test]
fn a_wrong_password_an_absent_source_and_a_large_batch_leave_earlier_backups_whole() {
    let issuer = Issuer::new();
    let directory = tempfile::tempdir().unwrap();
    let node = TestNode::builder().settings(issuer.trusted()).start();
    issuer.enforce(node.rpc_addr(), "p, mover, *, *");
    set_user(&mut issuer.admin(node.rpc_addr()), "mover", "the-right-password");
    ask(&node, &format!("produce log {} --token {}", "x".repeat(3000), issuer.token("root")));
    let url = directory.path().join("backups");
    let file = directory.path().join("client.properties");
    let create = |address: &str, mechanism: &str, password: &str| {
        let module = if mechanism == "PLAIN" { "plain.Plain" } else { "scram.Scram" };
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n\
             sasl.jaas.config=org.apache.kafka.common.security.{module}LoginModule required \\\n\
             username=\"mover\" password=\"{password}\";\n"
        );
        std::fs::write(&file, text).unwrap();
        format!(
            "backup create {} --from-kafka {address} --command-config {}",
            url.display(),
            file.display()
        )
    };
    let kafka = node.kafka_addr().to_string();
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        ends(&create(&kafka, mechanism, "the-right-password"), 0, "added_bytes");
    }
    let right = create(&kafka, "PLAIN", "the-right-password");
    ends(&format!("{right} --full --record-bytes-max 1KiB"), 78, "--record-bytes-max");
    ends(&create(&free_addr(), "PLAIN", "the-right-password"), 69, "");
    ends(&create(&kafka, "SCRAM-SHA-512", "a-wrong-password"), 77, "password");
    let (code, verified) = typed(&format!("backup verify {} --all", url.display()));
    assert_eq!((code, verified.matches("\"faults\":[]").count()), (0, 3), "{verified}");
}
