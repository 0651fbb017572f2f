//! `duramen user`: manages the users that authenticate with a name and a password, through `duramen.v1.Admin`.

use crate::Failure;
use crate::support::admin::ClusterCommonArgs;
use crate::support::password;
use crate::support::table::align;
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::DetailedReason;
use duramen_model::escape::one_line;

/// Arguments of `duramen user`.
#[derive(Debug, Args)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Create a user, or change a user's password. Prompts for the password, or reads it from standard input.
    Add(UserNameArgs),
    /// List the users.
    List(ClusterCommonArgs),
    /// Delete a user and close its connections. ACL rules that refer to the user are kept.
    Delete(UserNameArgs),
}

#[derive(Debug, Args)]
struct UserNameArgs {
    /// The user name, as used in ACL rules.
    name: String,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Runs the subcommand.
pub fn run(args: UserArgs) -> Result<(), Failure> {
    match args.command {
        UserCommand::Add(UserNameArgs { name, common }) => {
            let request = pb::SetUserRequest {
                password: password::read_new_password(&name)?,
                name: name.clone(),
            };
            common
                .request_blocking(async |admin| admin.set_user(request).await)
                .map_err(with_advice)?;
            let text = format!(
                "the password of user {} is set; `duramen acl add` grants permissions\n",
                one_line(&name)
            );
            common.output_format.print(&serde_json::json!({ "name": name }), |_| text)
        }
        UserCommand::Delete(UserNameArgs { name, common }) => {
            let request = pb::DeleteUserRequest { name: name.clone() };
            common
                .request_blocking(async |admin| admin.delete_user(request).await)
                .map_err(with_advice)?;
            let text = format!("user {} is deleted\n", one_line(&name));
            common.output_format.print(&serde_json::json!({ "deleted": name }), |_| text)
        }
        UserCommand::List(common) => {
            let listed = common
                .request_blocking(async |admin| admin.list_users(pb::ListUsersRequest {}).await)?;
            common.output_format.print(&listed, table)
        }
    }
}

fn with_advice(failure: Failure) -> Failure {
    if failure.has_reason(DetailedReason::UnknownUser) {
        return failure.advice("`duramen user list` shows all users");
    }
    failure
}

fn table(listed: &pb::ListUsersResponse) -> String {
    if listed.users.is_empty() {
        return "no users; `duramen user add NAME` creates one\n".into();
    }
    let mut rows = vec![vec!["USER".to_owned(), "MECHANISMS".to_owned()]];
    rows.extend(
        listed
            .users
            .iter()
            .map(|user| vec![one_line(&user.name).to_string(), user.mechanisms.join(", ")]),
    );
    align(&rows)
}
