//! `duramen node maintenance`: prepares a node for being stopped, and waits until that is safe.

use crate::partition::is_retriable;
use crate::support::admin::{ClusterCommonArgs, sleep_before_next_poll};
use crate::{Failure, FailureClass, block_on};
use clap::{Args, ValueEnum};
use duramen_client::wire::pb::duramen::v1::{
    DescribeMaintenanceRequest, NodeMaintenance, SetMaintenanceRequest,
};
use duramen_model::escape::one_line;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum time to wait until the node may be stopped.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(120);
/// The time after which the command says what it is waiting for.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct NodeMaintenanceArgs {
    /// The node's name, number or UUID.
    node: String,
    /// Whether maintenance starts or ends.
    #[arg(value_enum, value_name = "on|off")]
    switch: MaintenanceSwitch,
    /// Accept the outage of partitions that have fewer than three replicas.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MaintenanceSwitch {
    On,
    Off,
}

impl NodeMaintenanceArgs {
    pub fn run(&self) -> Result<(), Failure> {
        let on = self.switch == MaintenanceSwitch::On;
        let request = SetMaintenanceRequest { node: self.node.clone(), on, force: self.force };
        let mut status = self
            .common
            .request_blocking(async |admin| admin.placement().set_maintenance(request).await)?;
        if on {
            block_on(self.wait_for_handover(&mut status))?;
        }
        let fields = json!({
            "node": status.node,
            "name": status.name,
            "on": status.on,
            "may_stop": status.may_stop,
            "outages": status.outages,
        });
        self.common.output_format.print(&fields, |_| as_text(&status))
    }

    async fn wait_for_handover(&self, status: &mut NodeMaintenance) -> Result<(), Failure> {
        tokio::time::timeout(HANDOVER_WAIT_MAX, self.poll(status)).await.unwrap_or(Ok(()))?;
        if status.may_stop {
            return Ok(());
        }
        let failure =
            Failure::new(FailureClass::Temporary, format!("{} may not be stopped", status.name));
        if !status.on {
            return Err(failure.cause("another command has ended its maintenance"));
        }
        Err(failure.cause(status.waiting_for.clone()).advice(format!(
            "it stays in maintenance: repeat the command, or run `duramen node maintenance {} off`",
            status.name
        )))
    }

    /// Updates `status` until the node may be stopped, or is no longer in maintenance.
    async fn poll(&self, status: &mut NodeMaintenance) -> Result<(), Failure> {
        let mut polls = 0;
        let mut silent_since = Some(Instant::now());
        while status.on && !status.may_stop {
            if silent_since.take_if(|since| since.elapsed() >= SILENT_WAIT_MAX).is_some() {
                let seconds = HANDOVER_WAIT_MAX.as_secs();
                eprintln!("note: waiting up to {seconds} s: {}", one_line(&status.waiting_for));
            }
            sleep_before_next_poll(&mut polls).await;
            let request = DescribeMaintenanceRequest { node: self.node.clone() };
            let describing = self
                .common
                .request_admin(async |admin| admin.placement().describe_maintenance(request).await);
            match describing.await {
                Ok(current) => *status = current,
                // The node may be handing over the controller.
                Err(failure) if is_retriable(&failure) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }
}

fn as_text(NodeMaintenance { name, on, outages, .. }: &NodeMaintenance) -> String {
    if !on {
        return format!("{name} is not in maintenance\n");
    }
    let mut text = format!("{name} is in maintenance, and may be stopped\n");
    if !outages.is_empty() {
        text += &format!("unavailable while it is down: {}\n", outages.join(", "));
    }
    text
}
