//! `duramen cluster deletion-grace`: shows or sets the grace period of deleted topics.

use crate::Failure;
use crate::support::admin::ClusterCommonArgs;
use crate::topic::deletion::grace_sentence;
use clap::Args;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_ops::settings::parse_duration;
use std::time::Duration;

#[derive(Debug, Args)]
pub(super) struct DeletionGraceArgs {
    /// The new period, from 1s to 365d, or none to erase deleted topics at once.
    #[arg(value_name = "TIME", value_parser = milliseconds)]
    period_ms: Option<u64>,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

fn milliseconds(text: &str) -> Result<u64, String> {
    if text == "none" {
        return Ok(0);
    }
    let period = parse_duration(text).filter(|period| *period >= Duration::from_secs(1));
    let ms = period.and_then(|period| u64::try_from(period.as_millis()).ok());
    ms.ok_or_else(|| "expected a time of at least 1s with its unit, such as 24h, or none".into())
}

pub(super) fn run(
    DeletionGraceArgs { period_ms, common }: &DeletionGraceArgs,
) -> Result<(), Failure> {
    let grace = common.request_blocking(async |admin| match *period_ms {
        Some(grace_ms) => admin.set_deletion_grace(pb::DeletionGrace { grace_ms }).await,
        None => {
            let listed = admin.list_deleted_topics(pb::ListDeletedTopicsRequest {}).await?;
            Ok(pb::DeletionGrace { grace_ms: listed.grace_ms })
        }
    })?;
    common.output_format.print(&grace, |grace| grace_sentence(grace.grace_ms))
}
