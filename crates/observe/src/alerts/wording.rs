//! The human-readable text of an alert: its subject, the measurement, and the recommended action.

use super::{Alert, Cause, Departure, Quantity};

impl Alert {
    /// Returns the name of what the alert is about, such as a partition.
    pub fn subject(&self) -> String {
        match &self.worst.cause {
            Cause::SlowDisk => "disk".into(),
            Cause::LaggingFollower(node) => format!("node {node}"),
            Cause::Flood(_) | Cause::Restarts(_) | Cause::Errors(_) => self.partition(),
        }
    }

    /// Describes the measured value and its baseline.
    pub fn sentence(&self) -> String {
        const MIB: f32 = 1_048_576.0;
        let Departure { quantity, value, usual, .. } = self.worst.departure;
        let name = self.partition();
        let mut sentence = match quantity {
            Quantity::FlushTime => {
                format!(
                    "a flush of {name} takes {:.0} ms, usually {:.1} ms",
                    value * 1e3,
                    usual * 1e3
                )
            }
            Quantity::Lag => {
                format!(
                    "{} is {value:.0} s behind the leader of {name}, usually {usual:.0} s",
                    self.follower()
                )
            }
            Quantity::Records => {
                format!("{name} receives {value:.0} records/s, usually {usual:.0}")
            }
            Quantity::Bytes => {
                format!("{name} receives {:.1} MiB/s, usually {:.1}", value / MIB, usual / MIB)
            }
            Quantity::Errors => {
                format!("{name} rejects or fails {value:.1} requests/s, usually {usual:.1}")
            }
            Quantity::Restarts => format!("{name} has restarted"),
        };
        if self.partitions > 1 {
            sentence += &format!("; {} partitions are affected", self.partitions);
        }
        if quantity != Quantity::Lag
            && let Some(client) = &self.client
        {
            sentence += &format!("; the busiest client is {client}");
        }
        sentence
    }

    /// Returns the recommended action.
    pub fn advice(&self) -> String {
        match &self.worst.cause {
            Cause::SlowDisk => "check the disk of this node: iostat -x 1".into(),
            Cause::LaggingFollower(_) => {
                format!(
                    "duramen node list; if {} is up, run there: duramen explain node",
                    self.follower()
                )
            }
            Cause::Flood(_) => {
                "check the client, or limit it with `duramen quota set` or quota.bytes_per_second"
                    .into()
            }
            Cause::Restarts(_) => {
                "duramen crash list; a restart on request leaves no report".into()
            }
            Cause::Errors(_) => format!("duramen explain partition {}", self.partition()),
        }
    }

    fn follower(&self) -> String {
        self.client.clone().unwrap_or_else(|| self.subject())
    }

    fn partition(&self) -> String {
        let (topic, partition) = &self.worst.partition;
        format!("{topic}/{partition}")
    }
}
