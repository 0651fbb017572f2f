//! One node on its machine, as `duramen serve` runs it.

use crate::story::{self, LogFilter};
use duramen::node::Node;
use duramen::ops::settings::{KafkaAddr, Settings};
use duramen_sim::Machine;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A node looks this often for the request to stop. Waking it would touch its runtime, which may have been killed.
const STOP_POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
pub enum Port {
    Rpc = 8400,
    Gossip = 8401,
    Http = 8080,
    Kafka = 9092,
    /// Nothing listens here.
    Closed = 1,
}

/// Node `n3` runs on machine 3.
pub fn address(node: usize, port: Port) -> SocketAddr {
    (Machine::new(node).address(), port as u16).into()
}

/// The settings of a new node, which joins through these others.
pub fn settings(number: usize, common: Settings, others: &[usize]) -> Settings {
    let (mut settings, name, machine) = (common, format!("n{number}"), Machine::new(number));
    crate::rights::configure(&name, machine, &mut settings);
    settings.node.name = Some(name);
    settings.data_dir = machine.directory().join("data");
    settings.rpc.addr = address(number, Port::Rpc);
    settings.http.addr = address(number, Port::Http);
    settings.kafka.addr = KafkaAddr::At(address(number, Port::Kafka));
    settings.gossip.addr = address(number, Port::Gossip);
    settings.gossip.join =
        others.iter().map(|other| address(*other, Port::Gossip).into()).collect();
    settings
}

/// One life of a node.
#[derive(Debug, Clone, Default)]
pub struct Process {
    must_stop: Arc<AtomicBool>,
    has_stopped: Arc<AtomicBool>,
}

impl Process {
    pub fn start(number: usize, settings: Settings, filter: LogFilter) -> Self {
        let process = Self::default();
        let own = process.clone();
        let serve = async move { own.serve(number, &settings, filter).await };
        Machine::new(number).spawn(move || actix_rt::System::new().block_on(serve));
        process
    }

    async fn serve(&self, number: usize, settings: &Settings, filter: LogFilter) {
        let node = match Node::start(settings, story::logger(number, filter)) {
            Ok(node) => node,
            Err(error) => return story::broken("every node starts", format!("n{number}: {error}")),
        };
        let stop = async {
            while !self.must_stop.load(Ordering::Relaxed) {
                tokio::time::sleep(STOP_POLL).await;
            }
        };
        tokio::select! {
            why = node.failed() => return story::broken("no node gives up", format!("n{number}: {why}")),
            () = stop => {}
        }
        node.shutdown(settings.shutdown.grace).await;
        self.has_stopped.store(true, Ordering::Relaxed);
    }

    /// As SIGTERM.
    pub fn ask_to_stop(&self) {
        self.must_stop.store(true, Ordering::Relaxed);
    }

    pub fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Relaxed)
    }
}
