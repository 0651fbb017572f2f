//! Plans the limits of prefixes.

use super::super::limits::{from_pb, to_pb};
use super::planner::{Change, Planned, Planner, Stage, detail};
use crate::kafka::{show_age, show_size};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::ANYONE;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{CatalogueRecord, TopicLimits};
use pb::ManifestSection;
use pb::plan_step::Request;

impl Planner<'_> {
    pub(super) fn set_limits(&mut self, declared: &pb::DeclaredLimits) -> Planned {
        let request = declared.limits.clone().unwrap_or_default();
        let (prefix, limits) = from_pb(&request)?;
        self.declare("prefix", &request.prefix)?;
        let before = self.current.limits.get(prefix).copied();
        if before == Some(limits) {
            return Ok(());
        }
        self.try_limits(prefix, Some(limits))?;
        let change = Change::create_unless(before.is_some());
        let step = Request::SetLimits(to_pb(prefix, &limits));
        self.step(Stage::SetLimits, change, "limits", &request.prefix, step).details =
            limit_details(before.unwrap_or_default(), limits);
        Ok(())
    }

    pub(super) fn prune_limits(&mut self) {
        for prefix in self.current.limits.keys() {
            let pattern = format!("{prefix}{ANYONE}");
            if self.is_managed(ManifestSection::Limits, prefix)
                && !self.is_declared("prefix", &pattern)
            {
                self.prune("limits", &pattern, |planner| {
                    planner.try_limits(prefix, None)?;
                    let step =
                        Request::DeleteLimits(pb::DeleteLimitsRequest { prefix: pattern.clone() });
                    planner.step(Stage::DeleteLimits, Change::Delete, "limits", &pattern, step);
                    Ok(())
                });
            }
        }
    }

    fn try_limits(&mut self, prefix: &str, limits: Option<TopicLimits>) -> Planned {
        let change = OptionChange::Limits { prefix: prefix.into(), limits };
        self.try_record(&CatalogueRecord::Options { change, by: self.auth.on_behalf() })
    }
}

fn limit_details(before: TopicLimits, after: TopicLimits) -> Vec<String> {
    let age = |limits: TopicLimits| limits.retention_ms_max.map(show_age);
    let bytes = |limits: TopicLimits| limits.retention_bytes_max.map(show_size);
    let protection = |limits: TopicLimits| limits.deletion_protection.then_some(true);
    let details = [
        detail("topics_max", before.topics_max, after.topics_max),
        detail("partitions_max", before.partitions_max, after.partitions_max),
        detail(
            "replication_factor_min",
            before.replication_factor_min,
            after.replication_factor_min,
        ),
        detail("retention_age_max", age(before), age(after)),
        detail("retention_bytes_max", bytes(before), bytes(after)),
        detail("deletion_protection", protection(before), protection(after)),
    ];
    details.into_iter().flatten().collect()
}
