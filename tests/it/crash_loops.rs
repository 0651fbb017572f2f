//! What becomes of a part that keeps crashing, with the default limits of supervision.

use crate::harness::binary::{http, run};
use crate::tls::Pki;
use duramen::testing::{TestNode, block_on};
use duramen_store::Store;
use duramen_supervision::{Fault, State};
use futures_util::FutureExt;

/// The parts that end the node.
const VITAL: [&str; 5] =
    ["node/access", "node/certificates", "node/planter", "node/eviction", "node/frontends/grpc"];
/// The part that is restarted for ever.
const GOSSIP: &str = "node/membership/gossip";
/// The last actor that a new node gets.
const MEMBERS: &str = "node/members";

/// Crashes an actor once more than its supervisor allows. Returns once it is quarantined or runs again.
fn crash_too_often(node: &TestNode, actor: &str) {
    node.await_life_after(actor, 0);
    for crash in 0..=node.settings().supervision.restarts_max {
        assert!(!is_quarantined(node, actor), "{actor} is quarantined before crash {crash}");
        let crashed = node.generation(actor);
        node.inject(actor, Fault::Panic("injected loop".into()));
        // The event of an exit comes before the state changes, so only the generation tells that an actor has restarted.
        node.until(&format!("the supervisor has handled crash {crash} of {actor}"), |node| {
            let place = node.place(actor);
            matches!(place.state, State::Quarantined { .. })
                || place.generation > crashed && place.state == State::Running
        });
    }
}

fn is_quarantined(node: &TestNode, actor: &str) -> bool {
    matches!(node.place(actor).state, State::Quarantined { .. })
}

#[test]
fn a_crash_loop_of_any_actor_takes_only_its_fault_domain_out_of_service() {
    let pki = Pki::new();
    let (_store, faults) = Store::in_memory();
    let certificates = pki.node("n1");
    let url = faults.url();
    let records = tempfile::NamedTempFile::new().unwrap();
    let path = records.path().to_owned();
    let builder = TestNode::builder().settings(move |settings| {
        settings.node.name = Some("n1".into());
        settings.node.shards = Some(1);
        settings.tls.dir = Some(certificates.clone());
        settings.store.url = Some(url.parse().unwrap());
        settings.dns.addr = Some("127.0.0.1:0".parse().unwrap());
        settings.dns.records = Some(path.clone());
    });
    let node = builder.start();
    node.until("it is a member", |node| node.actors().iter().any(|it| it.as_str() == MEMBERS));
    node.until_settled();
    let actors: Vec<String> = node.actors().iter().map(ToString::to_string).collect();
    let all_run =
        |node: &TestNode| actors.iter().all(|actor| node.place(actor).state == State::Running);
    node.until("all actors run", all_run);
    for task in ["node/tiering", "node/certificates", "node/dns-records"] {
        assert!(actors.iter().any(|actor| actor == task), "{task} is not among {actors:?}");
    }
    for actor in actors.iter().filter(|actor| !VITAL.contains(&actor.as_str())) {
        let domain = node.tree().fault_domain(&node.path(actor));
        let others = || {
            let others = actors.iter().filter(|other| !node.path(other).is_within(&domain));
            others.map(|other| (other, node.generation(other))).collect::<Vec<_>>()
        };
        let before = others();
        crash_too_often(&node, actor);
        if actor != GOSSIP {
            node.until(&format!("{actor} is out of service"), |node| is_quarantined(node, actor));
            if !actor.starts_with("node/partitions/") {
                node.append(actor.as_str()).unwrap();
            }
            block_on(node.tree().release(&domain)).unwrap();
        }
        node.until("all actors run again", all_run);
        node.ready();
        assert_eq!(others(), before, "after the crashes of {actor}");
    }
    node.stop().assert_nothing_left();
}

#[test]
fn a_task_that_is_out_of_service_is_shown_and_can_be_released() {
    let node = TestNode::start();
    node.ready();
    crash_too_often(&node, "node/check");
    node.until("it is out of service", |node| is_quarantined(node, "node/check"));
    let (status, text) = http(&node.http_addr().to_string(), "GET", "/readyz?verbose", "");
    assert_eq!(status, 200);
    let shows = |line: &str| line.starts_with("[~]") && line.contains("check");
    assert!(text.lines().any(shows) && text.contains("injected loop"), "{text}");
    let address = node.rpc_addr().to_string();
    let explained = run(&["explain", "node", "--addr", &address], b"").stdout;
    let explained = String::from_utf8(explained).unwrap();
    assert!(explained.contains("duramen actor release node/check"), "{explained}");
    let check = || run(&["partition", "check", "log", "--addr", &address], b"");
    let failed = check();
    let said = String::from_utf8([failed.stdout, failed.stderr].concat()).unwrap();
    assert!(!failed.status.success() && said.contains("out of service"), "{said}");
    assert!(run(&["actor", "release", "node/check", "--addr", &address], b"").status.success());
    node.until("a check succeeds", |_| check().status.success());
}

#[test]
fn a_crash_loop_of_a_vital_part_ends_the_node() {
    let pki = Pki::new();
    let certificates = pki.node("n1");
    for actor in VITAL {
        let tls = (actor == "node/certificates").then(|| certificates.clone());
        let builder = TestNode::builder().settings(move |settings| {
            settings.node.name = Some("n1".into());
            settings.tls.dir.clone_from(&tls);
        });
        let node = builder.start();
        node.ready();
        let tree = node.tree();
        let path = node.path(actor);
        let outcome = node.until_some("the node ends", |_| {
            // Refused between two lives.
            let _ = block_on(tree.inject(&path, Fault::Panic("injected loop".into())));
            tree.outcome().now_or_never()
        });
        assert_eq!(outcome.unwrap_err().path, path);
    }
}
