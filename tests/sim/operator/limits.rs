//! Limits a prefix, and lets more requests race for its topics than it has room for.

use super::{apply_change, eventually};
use crate::cluster::{ANSWER_MAX, Cluster};
use crate::story;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use futures_util::future::join_all;
use tokio::time::timeout;

pub const PREFIX: &str = "limited-";
const TOPICS_MAX: u32 = 2;
const REQUESTS: u32 = 5;

pub async fn race_for_topics(cluster: &Cluster) {
    let limits = pb::PrefixLimits {
        prefix: format!("{PREFIX}*"),
        topics_max: Some(TOPICS_MAX),
        deletion_protection: true,
        ..Default::default()
    };
    apply_change(cluster, "limits are set", async |mut admin: Admin| {
        admin.set_limits(limits.clone()).await
    })
    .await;
    cluster.hurry();
    eventually(cluster, "a limited prefix fills up", async || {
        let requests = (0..REQUESTS).map(|number| async move {
            let name = format!("{PREFIX}{number}");
            let mut admin = cluster.admin().await.ok()?;
            let _ = admin
                .create_topic(pb::CreateTopicRequest { name: name.clone(), ..Default::default() })
                .await;
            admin.delete_topic(pb::DeleteTopicRequest { name }).await.ok()
        });
        let deletions = timeout(ANSWER_MAX, join_all(requests)).await.unwrap_or_default();
        let listed = cluster.admin().await?.list_limits(pb::ListLimitsRequest {}).await;
        let listed = listed.map_err(|error| error.to_string())?.prefixes;
        let found = listed.iter().find(|it| it.limits.as_ref() == Some(&limits));
        if found.is_none_or(|it| it.topics > TOPICS_MAX) || deletions.iter().any(Option::is_some) {
            story::broken(
                "the limits of a prefix hold",
                format!("{listed:?}, after the deletions {deletions:?}"),
            );
        }
        Ok(found.filter(|it| it.topics < TOPICS_MAX).map(|it| format!("{it:?}")))
    })
    .await;
}

/// Sets a quota that only the current protocol can store. No client has its id.
pub async fn limit_client_id(cluster: &Cluster) {
    let request = pb::SetQuotaRequest {
        client_id: PREFIX.into(),
        requests_per_second: Some(1),
        ..Default::default()
    };
    let set = async |mut admin: Admin| admin.set_quota(request.clone()).await;
    apply_change(cluster, "a client id is limited", set).await;
    eventually(cluster, "the quota of a client id is listed", async || {
        let listed = cluster.admin().await?.list_quotas(pb::ListQuotasRequest {}).await;
        let quotas = listed.map_err(|error| error.to_string())?.quotas;
        let is_set =
            |it: &pb::UserQuota| it.client_id == PREFIX && it.requests_per_second == Some(1);
        Ok((!quotas.iter().any(is_set)).then(|| format!("{quotas:?}")))
    })
    .await;
}
