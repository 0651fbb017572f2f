//! Raises `heavy_client` while a node's clients read far more than usual, or send far more requests.

use crate::diagnosis::client_load::ClientLoad;
use duramen_net::clients::{ClientRegistry, HeaviestClient};
use duramen_observe::alerts::{Quantity, RollingBaseline};
use duramen_observe::problem::{Problem, ProblemSubject, Reason};

pub(super) struct HeavyClientWatch([LoadWatch; 2]);

struct LoadWatch {
    load: ClientLoad,
    baseline: RollingBaseline,
    /// Describes the highest load of the current alert. When the load falls, the heaviest client may be an innocent one.
    peak: Option<(f32, String)>,
}

impl HeavyClientWatch {
    pub fn new() -> Self {
        let loads =
            [(ClientLoad::READS, Quantity::Bytes), (ClientLoad::REQUESTS, Quantity::Records)];
        Self(loads.map(|(load, quantity)| LoadWatch {
            load,
            baseline: RollingBaseline::new(quantity),
            peak: None,
        }))
    }

    pub fn observe(&mut self, clients: &ClientRegistry) -> Option<Problem> {
        let sentences: Vec<_> = self
            .0
            .iter_mut()
            .filter_map(|watch| watch.observe(watch.load.heaviest(clients)))
            .collect();
        (!sentences.is_empty()).then(|| {
            Problem::new(Reason::HeavyClient, ProblemSubject::ThisNode, sentences.join("; "))
                .advice("duramen clients")
        })
    }
}

impl LoadWatch {
    fn observe(&mut self, heaviest: Option<HeaviestClient>) -> Option<String> {
        // A node without clients learns nothing, so that the first load after its start raises no alert.
        let Some(departure) = self.baseline.observe(heaviest.as_ref().map(|it| it.total as f32))
        else {
            self.peak = None;
            return None;
        };
        if let Some(heaviest) = heaviest
            && self.peak.as_ref().is_none_or(|(peak, _)| heaviest.total as f32 > *peak)
        {
            let usual = (self.load.show)(departure.usual.into());
            let sentence =
                format!("at the peak, {} (usual in all: {usual})", self.load.describe(&heaviest));
            self.peak = Some((heaviest.total as f32, sentence));
        }
        self.peak.as_ref().map(|(_, sentence)| sentence.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_net::clients::ClientIdentity;

    #[test]
    fn a_lasting_flood_names_its_client_until_the_alert_ends() {
        let [_, mut requests] = HeavyClientWatch::new().0;
        let mut run = |rounds, client_id: &str, total| {
            let identity = ClientIdentity {
                user: None,
                address: [10, 0, 0, 1].into(),
                protocol: "kafka",
                client_id: client_id.into(),
                software: "".into(),
            };
            let heaviest = HeaviestClient { total, identity, rate: total / 2.0 };
            (0..rounds).fold(None, |_, _| requests.observe(Some(heaviest.clone())))
        };
        assert_eq!(run(20, "app", 5000.0), None, "a steady load is usual");
        assert_eq!(run(3, "poll", 60_000.0), None);
        let sentence = "at the peak, clients send 60000 requests/s, and the client \"poll\" at \
            10.0.0.1 has 50 % of that (usual in all: 5000 requests/s)";
        assert_eq!(run(5, "poll", 60_000.0).as_deref(), Some(sentence));
        assert_eq!(run(5, "app", 5000.0).as_deref(), Some(sentence));
        assert_eq!(run(20, "app", 5000.0), None);
    }
}
