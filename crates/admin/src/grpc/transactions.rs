//! `duramen.v1.Transactions` for operators: lists and aborts transactions.

use super::AdminService;
use super::admin::hidden_name;
use super::observe::check_local_caller;
use duramen_api::control::ControlApi;
use duramen_api::transactions::{
    CoordinatorQueryScope, LISTED_MAX, TransactionError, TransactionFilter, TransactionsApi,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::transactions::{description_to_pb, phase_named};
use duramen_frontends::grpc::{GrpcResult, deadline};
use duramen_metadata::access::{ANYONE, Action, Named};
use duramen_model::TopicId;
use duramen_net::authenticator::{CallerAuthorizer, RequiredAccess};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response};

/// Stands for a group whose name the client may not see.
const HIDDEN_GROUP: &str = "(hidden)";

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

#[tonic::async_trait]
impl pb::transactions_server::Transactions for TransactionsService {
    async fn list_transactions(
        &self,
        request: Request<pb::ListTransactionsRequest>,
    ) -> GrpcResult<pb::TransactionList> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = CallerAuthorizer::of(request.extensions());
        let pb::ListTransactionsRequest { id, states, producer_ids, coordinator } =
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
        let limit = Some(LISTED_MAX + 1);
        let filter = TransactionFilter { id, phases, producers: producer_ids, limit, coordinator };
        let listing = async { Ok::<_, Refusal>(self.transactions.list(filter, scope).await?) };
        let mut found = deadline::within(time, listing, Refusal::read_deadline).await?;
        let more = found.len() > LISTED_MAX;
        if !sees_all {
            let mut visible = Vec::new();
            for it in found {
                if is_shown(&it.id)
                    || auth.may_see_transactional_id(&it.id, &it.owner).map_err(Refusal::from)?
                {
                    visible.push(it);
                }
            }
            found = visible;
        }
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
