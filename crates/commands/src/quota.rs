//! `duramen quota`: manages the limits on bytes and requests per second, for clients and for copies of replicas.

use crate::Failure;
use crate::support::admin::ClusterCommonArgs;
use crate::support::table::{align, dash};
use clap::builder::NonEmptyStringValueParser;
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
    /// Set the quota of a user or a client id, per second on each node. An omitted rate is left unchanged.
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
        /// Maximum requests per second, of any kind; `none` removes the limit.
        #[arg(long, value_name = "NUMBER", value_parser = request_rate, group = "rates")]
        requests: Option<u64>,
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
    /// Delete a quota, so that the next one applies, such as the default.
    Delete {
        #[command(flatten)]
        user_args: QuotaUserArgs,
        #[command(flatten)]
        common: ClusterCommonArgs,
    },
}

#[derive(Debug, Args)]
#[group(required = true)]
struct QuotaUserArgs {
    /// The user name that the client authenticates as, with a password, token or certificate.
    #[arg(value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Select the default quota instead of USER. It applies to each client without a quota of its own.
    #[arg(long, conflicts_with = "name")]
    default: bool,
    /// Select only the clients with this id, or with `*` each id separately. Without USER or --default, all users share
    /// the quota, and both their own and the default take precedence.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    client_id: Option<String>,
}

impl QuotaUserArgs {
    /// Returns the selected quota, without rates.
    fn quota(self) -> pb::UserQuota {
        pb::UserQuota {
            user: self.name.unwrap_or_default(),
            is_default: self.default,
            client_id: self.client_id.unwrap_or_default(),
            ..Default::default()
        }
    }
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

fn request_rate(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(rate @ 1..) => Ok(rate),
        _ if text == "none" => Ok(0),
        _ => Err("expected a whole number above zero, or none".into()),
    }
}

fn copy_rate(text: &str) -> Result<u64, String> {
    rate(text).map_err(|_| "expected a size above zero, such as 20MiB, or none".into())
}

/// Runs the subcommand.
pub fn run(args: QuotaArgs) -> Result<(), Failure> {
    match args.command {
        QuotaCommand::Set { user_args, write_bytes, read_bytes, requests, common } => {
            let pb::UserQuota { user, is_default, client_id, .. } = user_args.quota();
            let request = pb::SetQuotaRequest {
                user,
                is_default,
                client_id,
                requests_per_second: requests,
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
            let quota = user_args.quota();
            let text = format!("{} is deleted\n", title(&quota));
            let pb::UserQuota { user, is_default, client_id, .. } = quota;
            let json = serde_json::json!({ "deleted": user, "is_default": is_default, "client_id": client_id });
            let request = pb::DeleteQuotaRequest { user, is_default, client_id };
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

fn title(quota: &pb::UserQuota) -> String {
    let whose = match quota.user.as_str() {
        _ if quota.is_default => "the default quota".into(),
        "" => "the shared quota".into(),
        user => format!("the quota of {}", one_line(user)),
    };
    match quota.client_id.as_str() {
        "" => whose,
        "*" => format!("{whose} for each client id"),
        id => format!("{whose} for the client id {}", one_line(id)),
    }
}

fn per_second(rate: u64) -> String {
    format!("{}/s", ByteSize(rate))
}

fn sentence(quota: &pb::UserQuota) -> String {
    let unset = match quota.client_id.as_str() {
        "" if quota.is_default => "no limit",
        "" => "the default",
        _ => "no rate of its own",
    };
    let [write, read] = [quota.write_bytes_per_second, quota.read_bytes_per_second]
        .map(|rate| rate.map_or_else(|| unset.to_owned(), per_second));
    let requests = quota.requests_per_second.map(|rate| format!(", {rate} requests/s"));
    let mut text = format!(
        "{} on each node: {write} for writing, {read} for reading{}\n",
        title(quota),
        requests.unwrap_or_default()
    );
    if quota.user.is_empty() && !quota.is_default {
        text += "a user's own rate and the default rate take precedence; name a USER to override them\n";
    }
    text
}

fn table(listed: &pb::ListQuotasResponse) -> String {
    let copies = listed.copy_bytes_per_second.map(|rate| copy_sentence(Some(rate)));
    if listed.quotas.is_empty() {
        let hint = "no quotas; `duramen quota set USER --write-bytes 1MiB` sets one\n";
        return copies.unwrap_or_else(|| hint.into());
    }
    let mut rows =
        vec![["USER", "WRITE", "READ", "REQUESTS", "CLIENT ID"].map(str::to_owned).to_vec()];
    for quota in &listed.quotas {
        let user = match quota.user.as_str() {
            _ if quota.is_default => "(default)",
            "" => "(shared)",
            user => user,
        };
        let [write, read] = [quota.write_bytes_per_second, quota.read_bytes_per_second]
            .map(|rate| rate.map_or_else(dash, per_second));
        let requests = quota.requests_per_second.map_or_else(dash, |rate| format!("{rate}/s"));
        let client_id = if quota.client_id.is_empty() { dash() } else { quota.client_id.clone() };
        rows.push(vec![user.into(), write, read, requests, client_id]);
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
        let expected = "\
USER       WRITE   READ  REQUESTS  CLIENT ID
(default)  1MiB/s  -     -         -
ada        1MiB/s  -     -         -
";
        assert_eq!(text, expected);
    }
}
