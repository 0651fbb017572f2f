//! Kafka's `min.insync.replicas`. A record is acknowledged once a majority of the voters has it, so a partition meets the
//! setting exactly if that majority is large enough.

use super::{Catalogue, Command, Rejection, TopicSettings};
use duramen_model::{Feature, majority};

pub(super) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
/// The setting of a replica that holds [`TopicSettings::copies_min`], if that is above one.
pub(super) const COPIES_MIN: &str = "copies_min";

/// Returns the number of replicas that have a record when a group of `voters` acknowledges it.
pub const fn acknowledged_copies(voters: u32) -> u32 {
    majority(voters as usize) as u32
}

impl TopicSettings {
    /// Returns the number of replicas that must have each acknowledged record. As in Kafka, it never exceeds the
    /// topic's replication factor.
    pub fn copies_min(&self, replication_factor: u32) -> u32 {
        let wanted = self.0.get(MIN_INSYNC_REPLICAS).and_then(|count| count.parse().ok());
        wanted.unwrap_or(1).min(replication_factor)
    }
}

impl Catalogue {
    /// Rejects a command after which a topic would ask for more copies than a majority of its replicas. This is checked
    /// before the command is proposed.
    ///
    /// # Errors
    /// The topic could never acknowledge a record.
    pub fn check_copies_min(&self, command: &Command) -> Result<(), Rejection> {
        let (factor, wanted) = match command {
            Command::CreateTopic { replication_factor, settings, .. } => {
                (*replication_factor, settings.copies_min(*replication_factor))
            }
            Command::CreateTopicOn { nodes, settings, .. } => {
                let factor = nodes.first().map_or(1, |nodes| nodes.len() as u32);
                (factor, settings.copies_min(factor))
            }
            Command::AlterTopic { name, replication_factor, settings, .. }
                if replication_factor.is_some() || settings.0.contains_key(MIN_INSYNC_REPLICAS) =>
            {
                let Some(topic) = self.topics.get(name) else { return Ok(()) };
                let factor = replication_factor.unwrap_or(topic.replication_factor);
                (factor, topic.settings.changed(settings, self.protocol).copies_min(factor))
            }
            _ => return Ok(()),
        };
        let copies = acknowledged_copies(factor);
        if wanted <= copies || !self.supports(Feature::MinInsyncReplicas) {
            return Ok(());
        }
        Err(Rejection::invalid(format!(
            "{MIN_INSYNC_REPLICAS} cannot be {wanted}, because {copies} of {factor} replicas acknowledge \
             a record: set it to {copies}, or raise the replication factor to {}",
            2 * wanted - 1
        )))
    }
}
