//! Adds up what the nodes report about their clients, and formats it.

use crate::support::members::{ClusterMemberEndpoint, ClusterMemberQueryResult};
use crate::support::table::{align, dash};
use clap::ValueEnum;
use duramen_client::wire::pb::duramen::v1::ClientTraffic;
use duramen_model::escape::one_line;
use duramen_model::format_size;
use serde::Serialize;
use std::collections::BTreeMap;

/// The number of topics in a row of the table.
const TOPICS_SHOWN: usize = 3;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Order {
    /// Written and read together.
    Bytes,
    Write,
    Read,
    Requests,
    Errors,
    Throttled,
    Connections,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct ClientListing {
    pub clients: Vec<ListedClient>,
    /// The members whose clients are missing.
    unreachable: Vec<UnreachableNode>,
}

#[derive(Debug, Serialize)]
pub(super) struct ListedClient {
    #[serde(flatten)]
    traffic: ClientTraffic,
    /// The names of the nodes that the client is connected to.
    nodes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct UnreachableNode {
    name: String,
    error: String,
}

impl Order {
    fn of(self, client: &ClientTraffic) -> f64 {
        match self {
            Self::Bytes => client.write_bytes + client.read_bytes,
            Self::Write => client.write_bytes,
            Self::Read => client.read_bytes,
            Self::Requests => client.requests,
            Self::Errors => client.errors,
            Self::Throttled => client.throttled,
            Self::Connections => client.connections.into(),
        }
    }
}

fn identity(client: &ClientTraffic) -> [&String; 5] {
    [&client.user, &client.client_id, &client.address, &client.protocol, &client.software]
}

fn add(sum: &mut ClientTraffic, part: ClientTraffic) {
    sum.connections += part.connections;
    sum.write_bytes += part.write_bytes;
    sum.read_bytes += part.read_bytes;
    sum.requests += part.requests;
    sum.errors += part.errors;
    sum.throttled += part.throttled;
    for topic in part.topics {
        match sum.topics.iter_mut().find(|known| known.name == topic.name) {
            Some(known) => {
                known.write_bytes += topic.write_bytes;
                known.read_bytes += topic.read_bytes;
            }
            None => sum.topics.push(topic),
        }
    }
    sum.topics
        .sort_by(|a, b| (b.write_bytes + b.read_bytes).total_cmp(&(a.write_bytes + a.read_bytes)));
}

impl ClientListing {
    pub fn of(
        replies: Vec<(ClusterMemberEndpoint, ClusterMemberQueryResult<Vec<ClientTraffic>>)>,
    ) -> Self {
        let mut clients = BTreeMap::<_, ListedClient>::new();
        let mut unreachable = Vec::new();
        for (ClusterMemberEndpoint { name, .. }, reply) in replies {
            let reported = reply.unwrap_or_else(|error| {
                unreachable.push(UnreachableNode { name: name.clone(), error });
                Vec::new()
            });
            for traffic in reported {
                let key = identity(&traffic).map(String::clone);
                if let Some(known) = clients.get_mut(&key) {
                    add(&mut known.traffic, traffic);
                    known.nodes.push(name.clone());
                } else {
                    clients.insert(key, ListedClient { traffic, nodes: vec![name.clone()] });
                }
            }
        }
        Self { clients: clients.into_values().collect(), unreachable }
    }

    pub fn select(&mut self, filter: &str, order: Order) {
        let filter = filter.to_lowercase();
        self.clients.retain(|ListedClient { traffic, .. }| {
            let topics = traffic.topics.iter().map(|topic| &topic.name);
            identity(traffic)
                .into_iter()
                .chain(topics)
                .any(|it| it.to_lowercase().contains(&filter))
        });
        for order in [Order::Requests, order] {
            self.clients.sort_by(|a, b| order.of(&b.traffic).total_cmp(&order.of(&a.traffic)));
        }
    }

    pub fn as_text(&self, rows_max: usize) -> String {
        let titles = [
            "USER",
            "CLIENT ID",
            "ADDRESS",
            "PROTOCOL",
            "CONNECTIONS",
            "WRITE/s",
            "READ/s",
            "REQUESTS/s",
            "ERRORS/s",
            "THROTTLED/s",
            "TOPICS",
            "SOFTWARE",
        ];
        let mut rows = vec![titles.map(str::to_owned).to_vec()];
        rows.extend(self.clients.iter().take(rows_max).map(|client| row(&client.traffic)));
        let mut notes = Vec::new();
        if self.clients.is_empty() {
            rows.clear();
            notes.push("no client matches".to_owned());
        } else if self.clients.len() > rows_max {
            let all = self.clients.len();
            notes.push(format!("these are {rows_max} of {all} clients; --top {all} lists all"));
        }
        notes
            .extend(self.heaviest("writes most", Order::Write, |rate| format!("{}/s", size(rate))));
        notes.extend(self.heaviest("reads most", Order::Read, |rate| format!("{}/s", size(rate))));
        notes.extend(
            self.heaviest("most requests", Order::Requests, |rate| format!("{}/s", number(rate))),
        );
        for UnreachableNode { name, error } in &self.unreachable {
            notes.push(format!("the clients of {name} are not known: {error}"));
        }
        notes.iter().fold(align(&rows), |text, note| format!("{text}{}\n", one_line(note)))
    }

    fn heaviest(&self, title: &str, order: Order, show: fn(f64) -> String) -> Option<String> {
        let all = self.clients.iter().map(|client| &client.traffic).filter(|it| order.of(it) > 0.0);
        let client = all.max_by(|a, b| order.of(a).total_cmp(&order.of(b)))?;
        let named =
            [("user", &client.user), ("client id", &client.client_id), ("at", &client.address)];
        let named = named
            .iter()
            .filter(|(_, name)| !name.is_empty())
            .map(|(kind, name)| format!("{kind} {name}"));
        Some(format!(
            "{title}: {}: {}",
            named.collect::<Vec<_>>().join(", "),
            show(order.of(client))
        ))
    }
}

fn row(client: &ClientTraffic) -> Vec<String> {
    let text = |text: &str| if text.is_empty() { dash() } else { text.to_owned() };
    let topics: Vec<_> =
        client.topics.iter().take(TOPICS_SHOWN).map(|it| it.name.as_str()).collect();
    let more = if client.topics.len() > TOPICS_SHOWN { ",…" } else { "" };
    vec![
        text(&client.user),
        text(&client.client_id),
        text(&client.address),
        text(&client.protocol),
        client.connections.to_string(),
        size(client.write_bytes),
        size(client.read_bytes),
        number(client.requests),
        number(client.errors),
        number(client.throttled),
        text(&format!("{}{more}", topics.join(","))),
        text(&client.software),
    ]
}

fn size(bytes: f64) -> String {
    format_size(bytes.ceil() as u64)
}

fn number(rate: f64) -> String {
    let decimals = usize::from(rate > 0.0 && rate < 10.0);
    format!("{rate:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_client::wire::pb::duramen::v1::TopicTraffic;

    fn node(name: &str) -> ClusterMemberEndpoint {
        ClusterMemberEndpoint { id: 1, name: name.into(), rpc_addr: String::new() }
    }

    fn writer(client_id: &str, topic: &str, write_bytes: f64) -> ClientTraffic {
        let topics = vec![TopicTraffic { name: topic.into(), write_bytes, read_bytes: 0.0 }];
        ClientTraffic {
            client_id: client_id.into(),
            connections: 1,
            write_bytes,
            topics,
            ..Default::default()
        }
    }

    #[test]
    fn a_client_is_summed_over_the_nodes_and_what_is_left_out_is_named() {
        let flood = ClientTraffic { requests: 9000.0, ..writer("poll\x1b[2J", "c", 0.0) };
        let mut listing = ClientListing::of(vec![
            (node("n1"), Ok(vec![writer("app", "a", 20.0), writer("job", "b", 40.0), flood])),
            (node("n2"), Ok(vec![writer("app", "Orders", 30.0)])),
            (node("n3"), Err("no response".into())),
        ]);
        listing.select("", Order::Bytes);
        let first = &listing.clients[0];
        assert_eq!((first.traffic.write_bytes, first.traffic.connections), (50.0, 2));
        assert_eq!(first.nodes, ["n1", "n2"]);
        let text = listing.as_text(1);
        for part in [
            "Orders,a",
            "1 of 3 clients",
            "writes most: client id app",
            "requests: client id poll",
            "of n3 are not known",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains('\x1b') && !text.contains("job"), "{text}");
        listing.select("ORD", Order::Read);
        assert_eq!(listing.clients.len(), 1);
    }
}
