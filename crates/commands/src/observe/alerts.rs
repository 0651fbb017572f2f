//! `duramen alerts`: what is wrong or unusual at a running node.

use super::{Common, Failure, asked, block_on, connect};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{Alert, AlertsResponse};
use duramen_model::Timestamp;
use duramen_model::escape::one_line;

/// Arguments of `duramen alerts`.
#[derive(Debug, Args)]
pub struct AlertsArgs {
    /// Also show the latest alerts that have ended.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    common: Common,
}

/// Asks the node, and prints its alerts.
pub fn run(AlertsArgs { all, common: Common { shape, node } }: AlertsArgs) -> Result<(), Failure> {
    let mut answer = block_on(async { asked(&node, connect(&node).await?.alerts()).await })?;
    answer.alerts.retain(|alert| all || alert.ended_ms.is_none());
    shape.print(&answer, as_text)
}

fn as_text(answer: &AlertsResponse) -> String {
    if answer.alerts.is_empty() {
        return "no alerts\n".into();
    }
    answer.alerts.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

fn paragraph(alert: &Alert) -> String {
    let time = |ms| Timestamp(ms).rfc3339();
    let mut text = format!("{}: {}\n", alert.kind, one_line(&alert.sentence));
    for (label, value) in [
        ("severity", &alert.severity),
        ("since", &time(alert.since_ms)),
        ("ended", &alert.ended_ms.map(time).unwrap_or_default()),
        ("reaction", &alert.reaction),
        ("try", &alert.advice),
        ("runbook", &alert.runbook),
    ] {
        if !value.is_empty() {
            text += &format!("  {label:<9} {}\n", one_line(value));
        }
    }
    text
}
