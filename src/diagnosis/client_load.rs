//! Puts the load that clients cause into words, for `explain node` and the alerts.

use duramen_model::format_size;
use duramen_net::clients::{ClientRegistry, HeaviestClient, Traffic};

/// One kind of load.
#[derive(Clone, Copy)]
pub(super) struct ClientLoad {
    verb: &'static str,
    rate: fn(Traffic<f64>) -> f64,
    pub show: fn(f64) -> String,
    /// The rate of all clients together from which `explain node` names the heaviest.
    heavy: f64,
}

const HEAVY_BYTES: f64 = 4_194_304.0;

impl ClientLoad {
    const WRITES: Self =
        Self { verb: "write", rate: |it| it.written, show: bytes, heavy: HEAVY_BYTES };
    pub const READS: Self =
        Self { verb: "read", rate: |it| it.read, show: bytes, heavy: HEAVY_BYTES };
    pub const REQUESTS: Self =
        Self { verb: "send", rate: |it| it.requests, show: requests, heavy: 1000.0 };

    pub fn heaviest(self, clients: &ClientRegistry) -> Option<HeaviestClient> {
        clients.heaviest(self.rate)
    }

    pub fn describe(self, HeaviestClient { total, identity, rate }: &HeaviestClient) -> String {
        let percent = 100.0 * rate / total;
        format!(
            "clients {} {}, and {identity} has {percent:.0} % of that",
            self.verb,
            (self.show)(*total)
        )
    }
}

fn bytes(rate: f64) -> String {
    format!("{}/s", format_size(rate as u64))
}

fn requests(rate: f64) -> String {
    format!("{rate:.0} requests/s")
}

/// Returns a sentence for each kind of load that is heavy.
pub(super) fn heavy_clients(clients: &ClientRegistry) -> Vec<String> {
    let loads = [ClientLoad::WRITES, ClientLoad::READS, ClientLoad::REQUESTS].into_iter();
    let sentences = loads.filter_map(|load| {
        let heaviest = load.heaviest(clients).filter(|it| it.total >= load.heavy)?;
        Some(load.describe(&heaviest))
    });
    sentences.collect()
}
