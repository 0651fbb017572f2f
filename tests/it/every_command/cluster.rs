//! The cluster that the commands talk to.

use crate::access::change;
use crate::access::passwords::set_user;
use crate::frontends::kafka::Client as Kafka;
use crate::frontends::kafka_transactions::Producer;
use crate::plugins::{DOCUMENTED, marker};
use crate::tls::{Pki, issued, now, options};
use duramen::testing::{Cluster, TestNode, block_on, until_ok};
use duramen_client::Client;
use duramen_client::wire::pb::duramen::v1::change_access_request::Change;
use duramen_guards::tls::CertificateOwner;
use duramen_model::SystemClock;
use duramen_ops::logger;
use duramen_ops::settings::{ClientCertificates, LogFormat, Settings, Value};
use kafka_protocol::messages::FindCoordinatorRequest;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

/// Of all users.
pub const PASSWORD: &str = "correct horse";

pub struct Production {
    cluster: Cluster,
    spares: BTreeMap<String, TestNode>,
    pki: Rc<Pki>,
    _logs: logger::LoggerHandle,
}

fn secure(pki: &Pki, settings: &mut Settings) {
    settings.tls.dir = Some(pki.node(settings.node.name.as_ref().unwrap()));
    settings.tls.client_certificates = ClientCertificates::Optional;
    settings.gossip.key = Value::read(&"5a".repeat(32)).unwrap();
    settings.access.enabled = true;
    settings.access.admins = vec!["root".into()];
    settings.kafka.allow_faults = true;
    settings.dns.addr = Some("127.0.0.1:0".parse().unwrap());
    settings.plugins.servers = Value::read(&format!("marker={}", marker(DOCUMENTED))).unwrap();
}

/// The lines that give each user its permissions, such as `produce,consume:orders-* describe:*`.
fn policy(users: &BTreeMap<String, String>) -> String {
    let mut policy = String::from("p, root, *, *\n");
    for (permissions, user) in users {
        for (actions, object) in permissions.split(' ').filter_map(|one| one.split_once(':')) {
            for action in actions.split(',') {
                writeln!(policy, "p, {user}, {object}, {action}").unwrap();
            }
        }
    }
    policy
}

impl Production {
    /// Three nodes that know these users, which are listed by their permissions.
    pub fn start(users: &BTreeMap<String, String>) -> Self {
        let pki = Rc::new(Pki::new());
        let of_nodes = Rc::clone(&pki);
        let mut cluster = Cluster::start_with(0, move |settings| secure(&of_nodes, settings));
        let levels = "info".parse().unwrap();
        let clock = Arc::new(SystemClock::new());
        let (_, logs) = logger::start_on(std::io::sink(), LogFormat::Json, levels, clock);
        for _ in 0..3 {
            let node = cluster.builder().log_control(logs.control()).start();
            cluster.admit(node);
        }
        cluster.until_healthy();
        cluster.until_settled();
        let root = pki.client("root");
        let address = cluster.node(1).rpc_addr().to_string();
        let mut admin = block_on(Client::connect(&address, options(&root))).unwrap().admin();
        users.values().for_each(|user| set_user(&mut admin, user, PASSWORD));
        std::fs::write(pki.dir.path().join("policy"), policy(users)).unwrap();
        change(&mut admin, Change::Load(policy(users)));
        change(&mut admin, Change::Switch(true));
        let hosts = vec!["127.0.0.1".parse().unwrap()];
        let mirror = CertificateOwner::Node { name: "mirror".into(), hosts, also_client: true };
        pki.put("mirror", "node", &pki.authority.issue(&mirror, now(), 30).unwrap());
        Self { cluster, spares: BTreeMap::new(), pki, _logs: logs }
    }

    /// Holds the file `policy`, and the directories `root` and `mirror` with certificates.
    pub fn directory(&self) -> PathBuf {
        self.pki.dir.path().to_owned()
    }

    pub fn address(&self, number: usize) -> String {
        self.cluster.node(number).rpc_addr().to_string()
    }

    /// Opens a transaction that another node than this one coordinates, and returns its id.
    pub fn open_transaction(&self, number: usize) -> String {
        let own = self.cluster.node(number).kafka_addr();
        let mut tries = 0;
        until_ok("a transaction is open", || {
            tries += 1;
            let id: &'static str = format!("pay-{number}-{tries}").leak();
            let request = FindCoordinatorRequest::default().with_key(id.into()).with_key_type(1);
            let found = block_on(self.kafka(own).ask(3, &request));
            if found.error_code != 0 || found.port == i32::from(own.port()) {
                return Err(format!("{found:?}"));
            }
            let mut client = self.kafka((own.ip(), found.port as u16).into());
            let producer = Producer::init(&mut client, id, 600_000);
            let added = producer.and_then(|producer| producer.add(&mut client, "log"));
            added.map(|()| id.to_owned()).map_err(|code| code.to_string())
        })
    }

    /// The tests' Kafka client, through a tunnel that adds TLS and the administrator's certificate.
    fn kafka(&self, address: SocketAddr) -> Kafka {
        let root = issued(&self.directory().join("root"), "client");
        let connector = TlsConnector::from(self.pki.config(Some(&root), b""));
        block_on(async {
            let far = TcpStream::connect(address).await.unwrap();
            let mut far = connector.connect(address.ip().into(), far).await.unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let client = Kafka::connect(listener.local_addr().unwrap()).await;
            let (mut near, _) = listener.accept().await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
            client
        })
    }

    /// Carries out `start NAME` or `stop NAME` for a further node.
    pub fn start_or_stop(&mut self, order: &str) {
        if let Some(name) = order.strip_prefix("stop ") {
            return drop(self.spares.remove(name).unwrap().stop());
        }
        let name = order.strip_prefix("start ").unwrap();
        let builder = TestNode::builder().settings(|settings| {
            settings.node.name = Some(name.into());
            settings.gossip.join = vec![self.cluster.join_addr(1)];
            secure(&self.pki, settings);
        });
        let spare = builder.start();
        self.cluster.until("all nodes know the new member", |cluster| {
            let id = spare.cluster().control.node();
            cluster.nodes().all(|(_, node)| {
                id.is_some_and(|id| node.cluster().control.catalogue().nodes.contains_key(&id))
            })
        });
        self.spares.insert(name.into(), spare);
    }

    /// Stops the nodes, and returns the lines of their audit logs about requests that they have denied.
    pub fn denials(mut self) -> Vec<String> {
        let mut denials = Vec::new();
        for number in 1..=3 {
            let node = self.cluster.take(number);
            let path = node.data_dir().join("audit/current.jsonl");
            let _stopped = node.stop();
            let log = std::fs::read_to_string(path).unwrap();
            assert!(log.contains(r#""kind":"act""#), "not the audit log: {log}");
            let denied = log.lines().filter(|line| line.contains(r#""kind":"denied""#));
            denials.extend(denied.map(|line| format!("n{number} has denied: {line}")));
        }
        denials
    }
}
