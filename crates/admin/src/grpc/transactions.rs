//! `duramen.v1.Transactions` for operators: lists and aborts transactions.

use super::AdminService;
use super::admin::hidden_name;
use super::observe::check_local_caller;
use duramen_api::control::ControlApi;
use duramen_api::transactions::{
    COORDINATORS, CoordinatorQueryScope, LISTED_MAX, TransactionDescription, TransactionError,
    TransactionFilter, TransactionFuture, TransactionsApi,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::transactions::{description_to_pb, phase_named};
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::access::{ANYONE, Action, Named};
use duramen_model::TopicId;
use duramen_net::authenticator::{CallerAuthorizer, RequiredAccess};
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response};

/// Stands for a group whose name the client may not see.
const HIDDEN_GROUP: &str = "(hidden)";
/// The number of a coordinator's ids that are checked against the ACLs before the thread's other tasks get a turn.
const CHECKS_PER_TURN: usize = 256;

#[derive(Debug, Clone)]
pub struct TransactionsService {
    transactions: Arc<dyn TransactionsApi>,
    control: Arc<dyn ControlApi>,
    /// Whether unauthenticated clients on other machines may abort transactions (the setting `insecure_listen`).
    allows_anonymous_admin: bool,
    /// The maximum time that a call waits for its result.
    wait_max: Duration,
}

impl TransactionsService {
    pub fn of(admin: &AdminService) -> Option<Self> {
        let AdminService { allows_anonymous_admin: anyone_may_act, wait_max, .. } = *admin;
        let transactions = admin.transactions.clone()?;
        let control = Arc::clone(&admin.view.control);
        Some(Self { transactions, control, allows_anonymous_admin: anyone_may_act, wait_max })
    }
}

/// Checks that the caller is a client, or else a node, and returns which transaction coordinators the request applies
/// to. A node that forwards a request has already authorized its own client.
fn scope(auth: &CallerAuthorizer, is_from_node: bool) -> Result<CoordinatorQueryScope, Refusal> {
    if is_from_node {
        auth.check_required_access(RequiredAccess::Node)?;
        return Ok(CoordinatorQueryScope::Here);
    }
    auth.check_is_client()?;
    Ok(CoordinatorQueryScope::Cluster)
}

type ListFn<'a> =
    dyn Fn(TransactionFilter) -> TransactionFuture<Vec<TransactionDescription>> + Sync + 'a;
type VisibilityFn<'a> = dyn Fn(&TransactionDescription) -> Result<bool, Refusal> + Sync + 'a;

/// Returns the first ids that match `filter` and are visible, in order and without a gap, and whether more may follow.
/// The result can have more than `LISTED_MAX` ids.
async fn list_visible(
    filter: TransactionFilter,
    list: &ListFn<'_>,
    is_visible: &VisibilityFn<'_>,
) -> Result<(Vec<TransactionDescription>, bool), Refusal> {
    let coordinators: Vec<_> = if filter.id.is_some() || filter.coordinator.is_some() {
        vec![filter.coordinator]
    } else {
        (0..COORDINATORS).map(Some).collect()
    };
    let mut scans = Vec::new();
    for coordinator in coordinators {
        let limit = Some(LISTED_MAX + 1);
        let filter = TransactionFilter { coordinator, limit, ..filter.clone() };
        scans.push(scan_coordinator(filter, list, is_visible));
    }
    let scanned = try_join_all(scans).await?;
    let end = scanned.iter().filter_map(|(_, end)| end.clone()).min();
    let mut found: Vec<_> = scanned.into_iter().flat_map(|(visible, _)| visible).collect();
    found.retain(|it| end.as_ref().is_none_or(|end| it.id <= *end));
    found.sort_by(|a, b| a.id.cmp(&b.id));
    let more = end.is_some() || found.len() > LISTED_MAX;
    Ok((found, more))
}

/// Reads the pages of one coordinator until its visible ids fill a response. Returns those ids, and the last id that
/// was read if the coordinator may have more.
async fn scan_coordinator(
    mut filter: TransactionFilter,
    list: &ListFn<'_>,
    is_visible: &VisibilityFn<'_>,
) -> Result<(Vec<TransactionDescription>, Option<String>), Refusal> {
    let mut visible = Vec::new();
    loop {
        let page = list(filter.clone()).await?;
        let end = page.get(LISTED_MAX).map(|last| last.id.clone());
        for (checks, it) in (1_usize..).zip(page) {
            if filter.after.as_ref().is_none_or(|after| it.id > *after) && is_visible(&it)? {
                visible.push(it);
            }
            if checks.is_multiple_of(CHECKS_PER_TURN) {
                tokio::task::yield_now().await;
            }
        }
        // An older node ignores `after`, and repeats its first page.
        if end.is_none() || end <= filter.after || visible.len() > LISTED_MAX {
            return Ok((visible, end));
        }
        filter.after = end;
    }
}

#[tonic::async_trait]
impl pb::transactions_server::Transactions for TransactionsService {
    async fn list_transactions(
        &self,
        request: Request<pb::ListTransactionsRequest>,
    ) -> GrpcResult<pb::TransactionList> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = CallerAuthorizer::of(request.extensions());
        let pb::ListTransactionsRequest { id, states, producer_ids, coordinator, after } =
            request.into_inner();
        // A client looks up a transaction before aborting it, so permission to abort also allows a lookup by id.
        let may_abort = id.is_some() && auth.may(Action::Admin, ANYONE);
        let scope = scope(&auth, coordinator.is_some())?;
        let sees_all = scope == CoordinatorQueryScope::Here || may_abort;
        // An operator needs no ACL for each id, but a deny still hides one.
        let is_operator =
            !sees_all && auth.permits(&[Action::Describe], ANYONE).map_err(Refusal::from)?;
        let is_shown =
            |id: &str| is_operator && !auth.is_denied(Action::Describe, Named::Transaction, id);
        if let Some(id) = id.as_ref().filter(|id| !sees_all && !is_shown(id)) {
            auth.check_named(Action::Describe, Named::Transaction, id).map_err(Refusal::from)?;
        }
        let phases = states.iter().map(|name| phase_named(name)).collect::<Option<_>>();
        let phases = phases.ok_or_else(|| {
            Refusal::invalid("the states are empty, open, committing, aborting, committed, aborted")
        })?;
        let must_exist =
            scope == CoordinatorQueryScope::Cluster && id.is_some() && states.is_empty();
        let filter = TransactionFilter {
            id,
            phases,
            producers: producer_ids,
            after,
            limit: None,
            coordinator,
        };
        let list = |filter: TransactionFilter| self.transactions.list(filter, scope);
        let is_visible = |it: &TransactionDescription| -> Result<bool, Refusal> {
            Ok(sees_all || is_shown(&it.id) || auth.may_see_transactional_id(&it.id, &it.owner)?)
        };
        let listing = list_visible(filter, &list, &is_visible);
        let (mut found, more) = deadline::within(time, listing, Refusal::read_deadline).await?;
        if must_exist && found.is_empty() {
            return Err(Refusal::from(TransactionError::UnknownId).into());
        }
        // If the caller is another node, send one entry more than the limit, so that it can detect the truncation.
        found.truncate(LISTED_MAX + usize::from(scope == CoordinatorQueryScope::Here));
        let catalogue = self.control.catalogue();
        let mut transactions: Vec<_> =
            found.into_iter().map(|it| description_to_pb(it, &catalogue)).collect();
        if scope == CoordinatorQueryScope::Cluster {
            for at in transactions.iter_mut().flat_map(|it| &mut it.partitions) {
                if !at.topic.is_empty() && !auth.may_see_topic(&at.topic).map_err(Refusal::from)? {
                    at.topic = hidden_name(TopicId(at.topic_id));
                }
            }
            for group in transactions.iter_mut().flat_map(|it| &mut it.groups) {
                let sees = auth.permits_named(Action::Describe, Named::Group, group);
                if !sees.map_err(Refusal::from)? {
                    HIDDEN_GROUP.clone_into(group);
                }
            }
        }
        Ok(Response::new(pb::TransactionList { transactions, more }))
    }

    async fn abort_transaction(
        &self,
        request: Request<pb::AbortTransactionRequest>,
    ) -> GrpcResult<pb::AbortTransactionResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = CallerAuthorizer::of(request.extensions());
        let scope = scope(&auth, request.get_ref().forwarded)?;
        if scope == CoordinatorQueryScope::Cluster {
            auth.check_required_access(RequiredAccess::Cluster(Action::Admin))
                .map_err(Refusal::from)?;
            if !self.allows_anonymous_admin {
                check_local_caller(request.extensions())?;
            }
        }
        let pb::AbortTransactionRequest { id, number, .. } = request.into_inner();
        let aborting =
            async { Ok::<_, Refusal>(self.transactions.abort(&id, number, scope).await?) };
        let aborted = deadline::within(time, aborting, Refusal::action_deadline).await;
        if scope == CoordinatorQueryScope::Cluster {
            duramen_cluster::transactions::audit_abort(&auth, &id, aborted.as_ref().err());
        }
        aborted?;
        Ok(Response::new(pb::AbortTransactionResponse {}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_cluster::transactions::description_from_pb;

    /// The number of ids that coordinator 0 has. The others have none, except for one that sorts last.
    const CROWD: usize = 2 * LISTED_MAX + 5;
    const LAST: &str = "team-a";

    fn numbered(number: usize) -> String {
        format!("{number:06}")
    }

    fn described(id: String) -> TransactionDescription {
        let sent = pb::Transaction { id, state: "empty".into(), ..Default::default() };
        description_from_pb(sent).unwrap()
    }

    /// Lists the visible ids that follow `after`. With `is_older`, the coordinators ignore `after`.
    async fn page(
        after: Option<String>,
        is_older: bool,
        is_visible: &VisibilityFn<'_>,
    ) -> (Vec<String>, bool) {
        let list = |filter: TransactionFilter| -> TransactionFuture<Vec<TransactionDescription>> {
            let mut ids: Vec<String> = match filter.coordinator {
                Some(0) => (0..CROWD).map(numbered).collect(),
                Some(1) => vec![LAST.into()],
                _ => Vec::new(),
            };
            ids.retain(|id| is_older || filter.after.as_ref().is_none_or(|after| id > after));
            let listed: Vec<_> =
                ids.into_iter().take(filter.limit.unwrap()).map(described).collect();
            Box::pin(std::future::ready(Ok(listed)))
        };
        let filter = TransactionFilter { after, ..TransactionFilter::default() };
        let (found, more) = list_visible(filter, &list, is_visible).await.unwrap();
        (found.into_iter().map(|it| it.id).collect(), more)
    }

    #[tokio::test]
    async fn a_team_sees_its_ids_behind_any_number_of_others() {
        let own = vec![numbered(CROWD - 1), LAST.to_owned()];
        let listed = page(None, false, &|it| Ok(own.contains(&it.id))).await;
        assert_eq!(listed, (own, false));
    }

    #[tokio::test]
    async fn pages_leave_no_gap() {
        let mut all: Vec<String> = Vec::new();
        for expects_more in [true, true, false] {
            let (ids, more) = page(all.last().cloned(), false, &|_| Ok(true)).await;
            assert_eq!(more, expects_more);
            all.extend(ids.into_iter().take(LISTED_MAX));
        }
        assert!(all.into_iter().eq((0..CROWD).map(numbered).chain([LAST.to_owned()])));
    }

    #[tokio::test]
    async fn a_list_that_an_older_coordinator_cuts_ends_there_and_says_so() {
        let listed = page(Some(numbered(LISTED_MAX - 1)), true, &|_| Ok(true)).await;
        assert_eq!(listed, (vec![numbered(LISTED_MAX)], true));
    }
}
