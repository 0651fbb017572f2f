//! Plans the limits of prefixes, and the quotas of users.

use super::super::limits::{from_pb, to_pb};
use super::super::quotas::user_of;
use super::planner::{Change, Obstacle, Planned, Planner, Stage, detail};
use crate::kafka::{show_age, show_size};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::ANYONE;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{CatalogueRecord, QuotaChange, RateChange, TopicLimits};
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

    pub(super) fn set_quota(&mut self, declared: &pb::DeclaredQuota) -> Planned {
        let quota = declared.quota.clone().unwrap_or_default();
        let user = user_of(quota.user.clone(), quota.is_default)?;
        let name = user.as_deref().unwrap_or(ANYONE);
        self.declare("quota", name)?;
        let rates = [quota.write_bytes_per_second, quota.read_bytes_per_second];
        if rates == [None; 2] {
            return Err(Obstacle::Invalid("a quota needs write_bytes, read_bytes, or both".into()));
        }
        let before = self.current.quotas.stored(user.as_deref());
        if rates == [before.write, before.read] {
            return Ok(());
        }
        let [write, read] = rates.map(|rate| rate.map_or(RateChange::Remove, RateChange::Set));
        let change = QuotaChange::Alter { user: user.clone(), write, read };
        change.check_new_user()?;
        self.try_record(&CatalogueRecord::Quota { change, by: self.auth.on_behalf() })?;
        let [write, read] = rates;
        let step = Request::SetQuota(pb::SetQuotaRequest {
            user: quota.user,
            is_default: quota.is_default,
            write_bytes_per_second: write.or(Some(0)),
            read_bytes_per_second: read.or(Some(0)),
            copy_bytes_per_second: None,
        });
        let details = [
            detail("write_bytes", before.write.map(show_size), write.map(show_size)),
            detail("read_bytes", before.read.map(show_size), read.map(show_size)),
        ];
        let change = Change::create_unless(!before.is_empty());
        self.step(Stage::SetQuotas, change, "quota", name, step).details =
            details.into_iter().flatten().collect();
        Ok(())
    }

    pub(super) fn prune_quotas(&mut self) {
        let quotas = &self.current.quotas;
        let default = (!quotas.default.is_empty()).then_some(None);
        for user in default.into_iter().chain(quotas.by_name.keys().map(Some)) {
            let name = user.map_or(ANYONE, String::as_str);
            if self.is_managed(ManifestSection::Quotas, name) && !self.is_declared("quota", name) {
                self.prune("quota", name, |planner| {
                    let is_default = user.is_none();
                    let user = user.cloned().unwrap_or_default();
                    let step = Request::DeleteQuota(pb::DeleteQuotaRequest { user, is_default });
                    planner.step(Stage::DeleteUsers, Change::Delete, "quota", name, step);
                    Ok(())
                });
            }
        }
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
