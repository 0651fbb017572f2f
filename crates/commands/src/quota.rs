//! `duramen quota`: manages the limits on bytes per second, for users and for copies of replicas.

use crate::Failure;
use crate::support::admin::ClusterCommonArgs;
use crate::support::table::{align, dash};
use clap::{ArgGroup, Args, Subcommand};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::DetailedReason;
use duramen_model::escape::one_line;
use duramen_ops::settings::ByteSize;

/// Arguments of `duramen quota`.
#[derive(Debug, Args)]
pub struct QuotaArgs {
    #[command(subcommand)]
    command: QuotaCommand,
}

#[derive(Debug, Subcommand)]
enum QuotaCommand {
    /// Set a user's write and read quotas, in bytes per second on each node. An omitted rate is left unchanged.
    #[command(group(ArgGroup::new("rates").required(true).multiple(true)))]
    Set {
        #[command(flatten)]
        user_args: QuotaUserArgs,
        /// Maximum record bytes written per second, such as 1MiB; `none` removes the limit.
        #[arg(long, value_name = "SIZE", value_parser = rate, group = "rates")]
        write_bytes: Option<u64>,
        /// Maximum record bytes read per second, such as 4MiB; `none` removes the limit.
        #[arg(long, value_name = "SIZE", value_parser = rate, group = "rates")]
        read_bytes: Option<u64>,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// Limit the rate at which each node copies records for new and lagging replicas.
    ///
    /// Without a limit, copies use the bandwidth that other traffic leaves. A replica that its partition needs for a
    /// majority is never slowed down.
    Copies {
        /// Maximum bytes per second, such as 20MiB; `none` removes the limit.
        #[arg(value_name = "SIZE", value_parser = copy_rate)]
        bytes_per_second: u64,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
    /// List the quotas.
    List(ClusterCommonArgs),
    /// Delete a user's quota, so that the default quota applies; or delete the default quota.
    Delete {
        #[command(flatten)]
        user_args: QuotaUserArgs,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct QuotaUserArgs {
    /// The user name that the client authenticates as, with a password, token or certificate.
    #[arg(value_name = "USER")]
    name: Option<String>,
    /// Select the default quota instead of USER. It applies to each client without a quota of its own.
    #[arg(long)]
    default: bool,
}

/// Parses a rate in bytes per second. Returns 0 for `none`, because a quota request uses 0 to remove a limit.
fn rate(text: &str) -> Result<u64, String> {
    if text == "none" {
        return Ok(0);
    }
    match text.parse::<ByteSize>() {
        Ok(ByteSize(0)) => Err("a rate is at least 1 byte; `none` removes it, and `duramen acl` \
            denies a user access"
            .into()),
        Ok(size) => Ok(size.bytes()),
        Err(expected) => Err(format!("expected {expected}, or none")),
    }
}

fn copy_rate(text: &str) -> Result<u64, String> {
    rate(text).map_err(|_| "expected a size above zero, such as 20MiB, or none".into())
}

/// Runs the subcommand.
pub fn run(args: QuotaArgs) -> Result<(), Failure> {
    match args.command {
        QuotaCommand::Set { user_args, write_bytes, read_bytes, common } => {
            let request = pb::SetQuotaRequest {
                user: user_args.name.unwrap_or_default(),
                is_default: user_args.default,
                write_bytes_per_second: write_bytes,
                read_bytes_per_second: read_bytes,
                copy_bytes_per_second: None,
            };
            let quota = common.request_blocking(async |admin| admin.set_quota(request).await)?;
            common.output_format.print(&quota, sentence)
        }
        QuotaCommand::Copies { bytes_per_second, common } => {
            set_copy_rate(bytes_per_second, &common)
        }
        QuotaCommand::Delete { user_args, common } => {
            let user = user_args.name.unwrap_or_default();
            let is_default = user_args.default;
            let text = format!("{} is deleted\n", title(&user, is_default));
            let json = serde_json::json!({ "deleted": user, "is_default": is_default });
            let request = pb::DeleteQuotaRequest { user, is_default };
            common
                .request_blocking(async |admin| admin.delete_quota(request).await)
                .map_err(with_advice)?;
            common.output_format.print(&json, |_| text)
        }
        QuotaCommand::List(common) => {
            let listed = common.request_blocking(async |admin| {
                admin.list_quotas(pb::ListQuotasRequest {}).await
            })?;
            common.output_format.print(&listed, table)
        }
    }
}

fn set_copy_rate(rate: u64, common: &ClusterCommonArgs) -> Result<(), Failure> {
    let request = pb::SetQuotaRequest { copy_bytes_per_second: Some(rate), ..Default::default() };
    common.request_blocking(async |admin| admin.set_quota(request).await)?;
    let rate = (rate > 0).then_some(rate);
    let json = serde_json::json!({ "copy_bytes_per_second": rate });
    common.output_format.print(&json, |_| copy_sentence(rate))
}

fn copy_sentence(rate: Option<u64>) -> String {
    let limit = rate.map_or_else(|| "no limit".to_owned(), per_second);
    format!("the quota for copies of replicas on each node: {limit}\n")
}

fn with_advice(failure: Failure) -> Failure {
    if failure.has_reason(DetailedReason::UnknownQuota) {
        return failure.advice("`duramen quota list` shows all quotas");
    }
    failure
}

fn title(user: &str, is_default: bool) -> String {
    if is_default { "the default quota".into() } else { format!("the quota of {}", one_line(user)) }
}

fn per_second(rate: u64) -> String {
    format!("{}/s", ByteSize(rate))
}

fn sentence(quota: &pb::UserQuota) -> String {
    let unset = if quota.is_default { "no limit" } else { "the default" };
    let [write, read] = [quota.write_bytes_per_second, quota.read_bytes_per_second]
        .map(|rate| rate.map_or_else(|| unset.to_owned(), per_second));
    let title = title(&quota.user, quota.is_default);
    format!("{title} on each node: {write} for writing, {read} for reading\n")
}

fn table(listed: &pb::ListQuotasResponse) -> String {
    let copies = listed.copy_bytes_per_second.map(|rate| copy_sentence(Some(rate)));
    if listed.quotas.is_empty() {
        let hint = "no quotas; `duramen quota set USER --write-bytes 1MiB` sets one\n";
        return copies.unwrap_or_else(|| hint.into());
    }
    let mut rows = vec![["USER", "WRITE", "READ"].map(str::to_owned).to_vec()];
    for quota in &listed.quotas {
        let user = if quota.is_default { "(default)".into() } else { quota.user.clone() };
        let [write, read] = [quota.write_bytes_per_second, quota.read_bytes_per_second]
            .map(|rate| rate.map_or_else(dash, per_second));
        rows.push(vec![user, write, read]);
    }
    format!("{}{}", align(&rows), copies.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_word_none_removes_a_rate() {
        assert_eq!((rate("1MiB"), rate("none")), (Ok(1 << 20), Ok(0)));
        assert!(rate("0B").is_err() && rate("0").is_err() && rate("fast").is_err());
    }

    #[test]
    fn a_missing_rate_is_the_default_for_a_user_and_no_limit_for_the_default() {
        let rates = pb::UserQuota { write_bytes_per_second: Some(1 << 20), ..Default::default() };
        let ada = pb::UserQuota { user: "ada".into(), ..rates.clone() };
        let default = pb::UserQuota { is_default: true, ..rates };
        let text = "the quota of ada on each node: 1MiB/s for writing, the default for reading\n";
        assert_eq!(sentence(&ada), text);
        assert!(sentence(&default).ends_with("no limit for reading\n"));
        let text =
            table(&pb::ListQuotasResponse { quotas: vec![default, ada], ..Default::default() });
        assert_eq!(text, "USER       WRITE   READ\n(default)  1MiB/s  -\nada        1MiB/s  -\n");
    }
}
