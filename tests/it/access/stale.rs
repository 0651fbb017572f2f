// Nodes that missed a change of the policy. The requests that they forward are judged
// again, and after a while they refuse everything.

use super::cluster::{addresses, canary_gets_nothing_at, enforce_everywhere, log, start_with};
use super::{FOLLOW, Issuer, batch, code, raw};
use duramen::testing::{Cluster, block_on, until, until_ok};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::duramen::v1::change_access_request::Change;
use duramen_client::{Admin, ClientError};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{FIRST_TOPIC, GroupId, TopicName};
use duramen_sim::simulate;
use duramen_supervision::Fault;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

fn create(admin: &mut Admin, name: &str) -> Result<pb::TopicDescription, ClientError> {
    block_on(admin.create_topic(pb::CreateTopicRequest {
        name: name.into(),
        partitions: 1,
        replication_factor: 1,
        settings: None,
    }))
}

/// The number of a node that does not lead the controller.
fn follower(cluster: &Cluster) -> usize {
    let leader = cluster
        .until_some("the controller is led", |cluster| cluster.leader_now(GroupId::CONTROLLER));
    cluster.nodes().find(|(number, _)| *number != leader).unwrap().0
}

fn catalogue(cluster: &Cluster, number: usize) -> Arc<Catalogue> {
    cluster.node(number).cluster().control.catalogue()
}

#[test]
fn a_request_from_a_stale_node_is_authorized_by_the_policy_at_its_log_position() {
    simulate(|| {
        let issuer = Issuer::new();
        // Without this limit the node uses its old policy for ever.
        let cluster = start_with(&issuer, 3, |settings| settings.access.stale_after = None);
        let stale = follower(&cluster);
        let elsewhere = cluster.nodes().find(|(number, _)| *number != stale).unwrap().1.rpc_addr();
        enforce_everywhere(&issuer, &cluster, "p, alice, a-*, create\np, bob, a-*, create");
        let mut alice = issuer.client(cluster.node(stale).rpc_addr(), "alice").admin();
        let mut bob = issuer.client(cluster.node(stale).rpc_addr(), "bob").admin();
        until("alice may, asking there", || create(&mut alice, "a-1").is_ok());

        cluster.isolate(stale);
        issuer.change(elsewhere, Change::Remove("p, alice, a-*, create".into()));
        let refused = create(&mut alice, "a-2");
        assert_eq!(code(&refused), Some(Code::PermissionDenied), "{refused:?}");
        let text = refused.unwrap_err().to_string();
        assert!(text.contains("alice not permitted to create a-2"), "{text}");
        // The stale node itself would still permit it.
        let known = catalogue(&cluster, stale);
        assert!(known.access.policy.permits("alice", Action::Create, "a-2"), "{known:?}");
        // The control: a request that is still permitted succeeds in the same way.
        until("bob may", || match create(&mut bob, "a-3") {
            Ok(_) => true,
            Err(ClientError::Refused(refusal)) => refusal.code == Code::AlreadyExists,
            Err(_) => false,
        });
        cluster.heal();
        let has = |catalogue: &Catalogue, name: &str| {
            catalogue.topics.contains_key(&TopicName::new(name).unwrap())
        };
        cluster.until("all know of bob's", |cluster| {
            (1..=3).all(|number| has(&catalogue(cluster, number), "a-3"))
        });
        assert!(!has(&catalogue(&cluster, stale), "a-2"));
    });
}

#[test]
fn a_node_that_is_cut_off_denies_once_its_policy_may_be_old_and_permits_when_it_knows_again() {
    simulate(|| {
        let issuer = Issuer::new();
        let cluster = start_with(&issuer, 3, |settings| {
            settings.access.stale_after = Some(Duration::from_secs(2));
        });
        let stale = follower(&cluster);
        let elsewhere = cluster.nodes().find(|(number, _)| *number != stale).unwrap().1.rpc_addr();
        enforce_everywhere(
            &issuer,
            &cluster,
            "p, alice, log, *\np, bob, log, *\np, bob, *, observe",
        );
        let address = cluster.node(stale).rpc_addr();
        let mut alice = issuer.client(address, "alice");
        until("alice may", || block_on(alice.produce_once(&log(), batch("alice"))).is_ok());
        // On a busy machine the node may doubt its policy for a moment before it is cut off.
        let mut reading = until_ok("alice reads", || {
            let mut reading = block_on(alice.fetch(&log(), FOLLOW))?;
            assert!(block_on(reading.next())?.is_some());
            Ok::<_, ClientError>(reading)
        });
        let waiting = std::thread::spawn(move || {
            block_on(async {
                loop {
                    // Records that were appended before may still arrive.
                    match reading.next().await {
                        Ok(Some(_)) => {}
                        ended => break ended,
                    }
                }
            })
        });

        cluster.isolate(stale);
        issuer.change(elsewhere, Change::Remove("p, alice, log, *".into()));
        let mut described = Ok(());
        until("what it knew counts no more", || {
            described = block_on(alice.describe(FIRST_TOPIC)).map(drop);
            code(&described) == Some(Code::Unavailable)
        });
        let text = described.unwrap_err().to_string();
        assert!(text.contains("access.stale_after"), "{text}");
        let ended = waiting.join().unwrap();
        assert_eq!(code(&ended), Some(Code::Unavailable), "{ended:?}");
        // Permitted clients are refused too: the node cannot know whether they still are. Its status says why.
        let bob = || block_on(issuer.client(address, "bob").describe(FIRST_TOPIC));
        assert_eq!(code(&bob()), Some(Code::Unavailable));
        // Administrators from the node's own settings can still find out what is wrong.
        let status = block_on(issuer.admin(address).cluster_status(pb::ClusterStatusRequest {}));
        let troubles = status.unwrap().troubles;
        assert!(troubles.iter().any(|text| text.contains("may be cut off")), "{troubles:?}");
        // Only its metrics go by the last policy that it knew: they report the outage.
        let asked = [("bob", "/metrics"), ("alice", "/metrics"), ("bob", "/observe/tree")];
        let statuses = asked.map(|(who, path)| {
            super::ports::http(
                cluster.node(stale).http_addr(),
                "GET",
                path,
                Some(&issuer.token(who)),
                "",
            )
            .0
        });
        assert_eq!(statuses, [200, 403, 503]);

        cluster.heal();
        until("bob may again", || bob().is_ok());
        let refused = block_on(alice.describe(FIRST_TOPIC));
        assert_eq!(code(&refused), Some(Code::PermissionDenied), "{refused:?}");
    });
}

#[test]
fn a_node_that_restarts_during_an_outage_serves_only_metrics_by_its_saved_policy() {
    simulate(|| {
        let issuer = Issuer::new();
        let mut cluster = start_with(&issuer, 3, |_| {});
        cluster.until_healthy();
        enforce_everywhere(&issuer, &cluster, "p, prometheus, *, observe");
        // The time is simulated. It covers a round of checkpoints, which saves the controller's commit index.
        std::thread::sleep(Duration::from_secs(10));
        (1..=3).for_each(|node| cluster.crash(node));
        cluster.restart_unsettled(1);
        let status = |subject: &str, path: &str| {
            let token = issuer.token(subject);
            super::ports::http(cluster.node(1).http_addr(), "GET", path, Some(&token), "").0
        };
        until("it serves its metrics", || {
            std::thread::sleep(Duration::from_millis(500));
            status("prometheus", "/metrics") == 200
        });
        assert_eq!(status("mallory", "/metrics"), 403);
        assert_eq!(status("prometheus", "/observe/tree"), 503);
    });
}

#[test]
fn the_policy_expires_while_the_control_thread_hangs() {
    const STALE_AFTER: Duration = Duration::from_secs(1);
    simulate(|| {
        let issuer = Issuer::new();
        let cluster =
            start_with(&issuer, 1, |settings| settings.access.stale_after = Some(STALE_AFTER));
        enforce_everywhere(&issuer, &cluster, "p, alice, log, *");
        let node = cluster.node(1);
        let mut alice = issuer.client(node.rpc_addr(), "alice");
        // The time is simulated. While the control thread runs, it keeps extending the policy.
        std::thread::sleep(2 * STALE_AFTER);
        block_on(alice.describe(FIRST_TOPIC)).unwrap();

        // The injection may last as long as the hang, so the request needs its own thread.
        let request = std::thread::spawn(move || {
            std::thread::sleep(2 * STALE_AFTER);
            block_on(alice.describe(FIRST_TOPIC)).map(drop)
        });
        node.inject("housekeeping", Fault::Hang(3 * STALE_AFTER));
        let rejected = request.join().unwrap();
        assert_eq!(code(&rejected), Some(Code::Unavailable), "{rejected:?}");
        assert!(rejected.unwrap_err().to_string().contains("access.stale_after"));

        let mut alice = issuer.client(node.rpc_addr(), "alice");
        until("alice may again", || block_on(alice.describe(FIRST_TOPIC)).is_ok());
    });
}

#[test]
fn a_snapshot_of_the_catalogue_brings_the_policy_and_the_canary_gets_nothing_before_or_after() {
    let issuer = Arc::new(Issuer::new());
    let mut cluster = start_with(&issuer, 3, |_| {});
    let away = follower(&cluster);
    let there = |cluster: &Cluster| {
        cluster.nodes().find(|(number, _)| *number != away).unwrap().1.rpc_addr()
    };
    enforce_everywhere(&issuer, &cluster, "p, alice, log, *\np, mallory, log, *");
    for address in addresses(&cluster) {
        let mut mallory = issuer.client(address, "mallory");
        until("mallory may", || block_on(mallory.produce_once(&log(), batch("early"))).is_ok());
    }
    cluster.crash(away);
    issuer.change(there(&cluster), Change::Remove("p, mallory, log, *".into()));
    // The controller's log grows until its beginning is deleted: the returning node needs a snapshot.
    let latest = cluster.nodes().map(|(number, _)| begins(&cluster, number)).max().unwrap();
    cluster.until("the controller's log is shortened", |cluster| {
        grow(&issuer, there(cluster));
        cluster.nodes().all(|(number, _)| begins(cluster, number) > latest)
    });

    cluster.restart_unsettled(away);
    let back = cluster.node(away).rpc_addr();
    canary_gets_nothing_at(&issuer, back, "mallory", || {
        // The control: a permitted client succeeds.
        let mut alice = issuer.client(back, "alice");
        until("alice may", || block_on(alice.produce_once(&log(), batch("alice"))).is_ok());
    });
    assert!(begins(&cluster, away) > latest, "it was brought up by a snapshot");

    // A new node without data gets requests from its first moment.
    let joining = cluster.builder().start();
    let address = joining.rpc_addr();
    canary_gets_nothing_at(&issuer, address, "mallory", || {
        cluster.admit(joining);
        let mut alice = issuer.client(address, "alice");
        until("alice may", || block_on(alice.produce_once(&log(), batch("alice"))).is_ok());
    });
    assert!(begins(&cluster, 4) > 0, "there was no beginning to give it");
    let stored = cluster.node(cluster.leader_of(FIRST_TOPIC, 0)).values().unwrap();
    assert_eq!(stored.iter().filter(|value| *value == b"canary").count(), 0);
}

/// Where a node's copy of the controller's log begins, from the name of its oldest file.
fn begins(cluster: &Cluster, number: usize) -> u64 {
    let files = std::fs::read_dir(cluster.node(number).data_dir().join("controller")).unwrap();
    let bases = files.filter_map(|file| {
        let name = file.unwrap().file_name().into_string().ok()?;
        name.strip_suffix(".store")?.parse().ok()
    });
    bases.min().unwrap()
}

/// Makes the controller's log longer, by more than a mebibyte.
fn grow(issuer: &Issuer, address: std::net::SocketAddr) {
    let admin = issuer.admin(address);
    let asked = raw::refused_topics().into_iter().map(|request| {
        let mut admin = admin.clone();
        async move { admin.create_topic(request).await }
    });
    let refused = block_on(futures_util::future::join_all(asked));
    assert!(refused.iter().all(Result::is_err), "a topic has no such settings");
}

#[test]
fn the_error_for_an_unknown_topic_names_no_other_topic() {
    let issuer = Issuer::new();
    let cluster = start_with(&issuer, 1, |_| {});
    let address = cluster.node(1).rpc_addr();
    create(&mut issuer.admin(address), "merger-plans").unwrap();
    enforce_everywhere(&issuer, &cluster, "p, alice, a-*, *");
    let mut alice = issuer.client(address, "alice");
    let request = pb::DescribeTopicRequest { name: "a-1".into() };
    let errors = [
        block_on(alice.describe("a-1")).unwrap_err(),
        block_on(alice.admin().describe_topic(request)).unwrap_err(),
    ];
    for error in errors.map(|error| error.to_string()) {
        assert!(error.contains("there is no topic") && !error.contains("merger"), "{error}");
    }
}
