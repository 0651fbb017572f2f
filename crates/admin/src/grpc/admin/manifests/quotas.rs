//! Plans the quotas.

use super::super::quotas::{owner_of, quota_to_pb, rate_changes};
use super::planner::{Change, Obstacle, Planned, Planner, Stage, detail};
use crate::kafka::show_size;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::ANYONE;
use duramen_metadata::cluster::{CatalogueRecord, QuotaChange, QuotaRates};
use pb::ManifestSection;
use pb::plan_step::Request;

/// Returns the name by which a prefix covers a quota. Only `*` covers one that names no user.
pub(super) fn covered_name(quota: &pb::UserQuota) -> &str {
    if quota.user.is_empty() { ANYONE } else { &quota.user }
}

/// Returns the quota's name in a plan.
fn title(quota: &pb::UserQuota) -> String {
    match (quota.client_id.as_str(), quota.user.is_empty() && !quota.is_default) {
        ("", _) => covered_name(quota).into(),
        (id, true) => format!("client id {id}"),
        (id, false) => format!("{}, client id {id}", covered_name(quota)),
    }
}

impl Planner<'_> {
    pub(super) fn set_quota(&mut self, declared: &pb::DeclaredQuota) -> Planned {
        let quota = declared.quota.clone().unwrap_or_default();
        let owner = owner_of(&quota.user, quota.is_default, &quota.client_id)?;
        let name = title(&quota);
        self.declare("quota", &name)?;
        let after = QuotaRates {
            write: quota.write_bytes_per_second,
            read: quota.read_bytes_per_second,
            requests: quota.requests_per_second,
        };
        if after.is_empty() || [after.write, after.read, after.requests].contains(&Some(0)) {
            let text = "a quota needs write_bytes, read_bytes or requests, each at least 1";
            return Err(Obstacle::Invalid(text.into()));
        }
        let before = self.current.quotas.stored(&owner);
        if after == before {
            return Ok(());
        }
        let request = pb::SetQuotaRequest {
            user: quota.user,
            is_default: quota.is_default,
            client_id: quota.client_id,
            write_bytes_per_second: after.write.or(before.write.and(Some(0))),
            read_bytes_per_second: after.read.or(before.read.and(Some(0))),
            requests_per_second: after.requests.or(before.requests.and(Some(0))),
            copy_bytes_per_second: None,
        };
        let change = QuotaChange { owner, rates: Some(rate_changes(&request)) };
        change.check_new_user()?;
        self.try_record(&CatalogueRecord::Quota { change, by: self.auth.on_behalf() })?;
        let details = [
            detail("write_bytes", before.write.map(show_size), after.write.map(show_size)),
            detail("read_bytes", before.read.map(show_size), after.read.map(show_size)),
            detail("requests", before.requests, after.requests),
        ];
        let change = Change::create_unless(!before.is_empty());
        self.step(Stage::SetQuotas, change, "quota", &name, Request::SetQuota(request)).details =
            details.into_iter().flatten().collect();
        Ok(())
    }

    pub(super) fn prune_quotas(&mut self) {
        for (owner, rates) in self.current.quotas.iter() {
            let quota = quota_to_pb(owner, rates);
            let name = title(&quota);
            if self.is_managed(ManifestSection::Quotas, covered_name(&quota))
                && !self.is_declared("quota", &name)
            {
                self.prune("quota", &name, |planner| {
                    let pb::UserQuota { user, is_default, client_id, .. } = quota;
                    let step = Request::DeleteQuota(pb::DeleteQuotaRequest {
                        user,
                        is_default,
                        client_id,
                    });
                    planner.step(Stage::DeleteUsers, Change::Delete, "quota", &name, step);
                    Ok(())
                });
            }
        }
    }
}
