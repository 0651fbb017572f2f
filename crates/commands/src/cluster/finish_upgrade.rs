//! `duramen cluster finish-upgrade`: lists what the new version's rules would break, and switches to its protocol.

use super::status_of;
use crate::support::admin::{ClusterCommonArgs, admin_failure};
use crate::support::stdout;
use crate::topic::compact_note;
use crate::{Failure, FailureClass, block_on};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{
    CheckUpgradeRequest, ClusterStatusRequest, FinishUpgradeRequest, ListTopicsRequest, NodeStatus,
    UpgradeCheck,
};
use duramen_model::PROTOCOL;
use duramen_model::escape::one_line;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

/// The timeout for each member when the command queries the rest of the cluster after the first node.
const MEMBER_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct FinishUpgradeArgs {
    /// Only list what would break, with the commands that prepare for it.
    #[arg(long, conflicts_with = "force")]
    dry_run: bool,
    /// Finish even if clients would lose access.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

pub(super) fn run(
    FinishUpgradeArgs { dry_run, force, common }: FinishUpgradeArgs,
) -> Result<(), Failure> {
    let check =
        || common.request_blocking(async |admin| admin.check_upgrade(CheckUpgradeRequest {}).await);
    if dry_run {
        return common.output_format.text_by_default().print(&check()?, as_script);
    }
    let request = FinishUpgradeRequest { force };
    let done = match common.request_blocking(async |admin| admin.finish_upgrade(request).await) {
        Ok(done) => done,
        Err(failure) => {
            let is_refused =
                |it: &UpgradeCheck| it.protocol_available > it.protocol && !it.obstacles.is_empty();
            let may_be_refused = !force && failure.class == FailureClass::Runtime;
            let found = may_be_refused.then(check).and_then(Result::ok).filter(is_refused);
            let Some(found) = found else { return Err(failure) };
            common.output_format.text_by_default().print(&found, as_script)?;
            let error = "the upgrade was not finished, because it could lock clients out";
            return Err(Failure::new(FailureClass::Runtime, error).advice(
                "run those of the listed commands that you agree with, and repeat this one; \
                 --force finishes without them",
            ));
        }
    };
    if done.protocol < PROTOCOL {
        block_on(check_none_is_newer(&common))?;
    }
    common
        .output_format
        .print(&done, |done| format!("the cluster now uses protocol {}\n", done.protocol))?;
    if common.output_format.is_json() {
        return Ok(());
    }
    let listed =
        common.request_blocking(async |admin| admin.list_topics(ListTopicsRequest {}).await)?;
    stdout::write_text(&listed.topics.iter().filter_map(compact_note).collect::<String>())
}

/// Formats the obstacles as a shell script, in which everything but the commands is a comment.
fn as_script(check: &UpgradeCheck) -> String {
    if check.obstacles.is_empty() {
        return if check.protocol >= PROTOCOL {
            "# the upgrade is already finished\n".into()
        } else {
            "# finishing the upgrade locks out no known client\n".into()
        };
    }
    let mut text = String::from(
        "# Where an application makes up its group names or transactional ids, grant a prefix, \
         such as 'transaction:shop-*'.\n",
    );
    for obstacle in &check.obstacles {
        text += &format!("\n# {}\n", one_line(&obstacle.sentence));
        text.extend(obstacle.commands.iter().map(|command| format!("{command}\n")));
    }
    text
}

/// Fails if any member refuses to finish the upgrade.
///
/// One node's response is not enough. A node that still runs the older release knows no newer protocol, so it reports
/// the upgrade as finished. Only an upgraded member refuses, and names the nodes that still need upgrading. This
/// function therefore repeats the request on every member.
async fn check_none_is_newer(common: &ClusterCommonArgs) -> Result<(), Failure> {
    // If the members cannot be listed, accept the first node's response.
    let Ok(status) = status_of(common).await else { return Ok(()) };
    let objection = async |node: &NodeStatus| {
        let mut admin = common.cluster.connect_to(&node.rpc_addr).await.ok()?.admin();
        let member_status = admin.cluster_status(ClusterStatusRequest {}).await.ok()?;
        if member_status.cluster_id != status.cluster_id {
            return None;
        }
        let error = admin.finish_upgrade(FinishUpgradeRequest::default()).await.err()?;
        (error.code() == Some(Code::FailedPrecondition)).then_some(error)
    };
    let members = status.nodes.iter().filter(|node| node.state != "removed");
    let responses =
        join_all(members.map(|node| timeout(MEMBER_REQUEST_TIMEOUT, objection(node)))).await;
    responses
        .into_iter()
        .find_map(|response| response.ok()?)
        .map_or(Ok(()), |error| Err(admin_failure(error)))
}
