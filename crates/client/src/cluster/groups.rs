//! Finds the coordinator of a consumer group, and sends requests to it.

use super::super::groups::Groups;
use super::{Client, ClientError, ClusterClient, PER_NODE_TIMEOUT};
use crate::Target;
use crate::wire::pb::duramen::v1 as pb;
use duramen_guards::{Classify, ErrorClass};
use futures_util::future::join_all;
use std::time::Duration;
use tonic::Code;

/// The maximum time that listing groups waits for coordinators that are loading or being elected.
const LOADING_MAX: Duration = Duration::from_secs(5);

/// The topic whose leaders coordinate the groups.
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The consumer groups of a cluster.
#[derive(Debug, Default)]
pub struct GroupList {
    /// The groups, in order of their names.
    pub groups: Vec<pb::GroupSummary>,
    /// The nodes that did not respond, or had not loaded all their groups yet. Groups that they coordinate may be
    /// missing from the list.
    pub missing: Vec<String>,
}

impl ClusterClient {
    /// Lists the cluster's consumer groups by querying every node.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub async fn groups(&self) -> Result<GroupList, ClientError> {
        let since = self.now();
        loop {
            let (listed, retry_after) = self.groups_now().await;
            match retry_after {
                // Query all nodes again, because groups may have moved to a node that has already responded.
                Some(pause) if self.now().saturating_sub(since) < LOADING_MAX => {
                    tokio::time::sleep(pause).await
                }
                _ => return listed,
            }
        }
    }

    /// Lists the consumer groups by querying each node once. Also returns a retry delay, if any node requested one.
    async fn groups_now(&self) -> (Result<GroupList, ClientError>, Option<Duration>) {
        self.refresh(OFFSETS_TOPIC).await;
        let mut addresses = self.routes().addresses();
        if addresses.is_empty() {
            match self.any().await {
                Ok(client) => addresses.push(client.address().to_owned()),
                Err(error) => return (Err(error), None),
            }
        }
        let coordinators = self.coordinators();
        let mut list = GroupList::default();
        let mut failed = None;
        let mut retry_after = None;
        let silence_max = if addresses.len() == 1 { Duration::MAX } else { PER_NODE_TIMEOUT };
        let lists = addresses.iter().map(|address| async move {
            let mut groups = Vec::new();
            let listing = async {
                let node = self.with_node_timeout(address, self.node(address)).await?;
                node.groups().list_into(&mut groups, silence_max).await
            };
            let outcome = listing.await;
            (address, groups, outcome)
        });
        for (address, groups, outcome) in join_all(lists).await {
            list.groups.extend(groups);
            if let Err(error) = outcome {
                if error.failed_connection().is_some() {
                    self.drop_connection(address);
                    // A node that is down and coordinates nothing leaves the list complete.
                    if coordinators.as_ref().is_some_and(|all| !all.contains(address)) {
                        continue;
                    }
                }
                list.missing.push(address.clone());
                retry_after = retry_after.or(error.retry_after());
                failed = Some(error);
            }
        }
        match failed {
            Some(error) if list.missing.len() == addresses.len() && list.groups.is_empty() => {
                return (Err(error), retry_after);
            }
            _ => {}
        }
        list.groups.sort_by(|a, b| a.group.cmp(&b.group));
        // A group that changed its coordinator during the listing may have been reported by two nodes.
        list.groups.dedup_by(|a, b| a.group == b.group);
        (Ok(list), retry_after)
    }

    /// Returns the addresses of the nodes that coordinate groups, or `None` unless all are known.
    fn coordinators(&self) -> Option<Vec<String>> {
        let routes = self.routes();
        let count = routes.partitions(OFFSETS_TOPIC).filter(|count| *count > 0)?;
        let target = |partition| Target { topic: OFFSETS_TOPIC.into(), partition };
        (0..count).map(|partition| routes.leader(&target(partition))).collect()
    }

    /// Sends a request to the coordinator of a group.
    ///
    /// # Errors
    /// Fails if the request was refused permanently, or no coordinator responded within `retry_timeout`.
    pub async fn ask_group<T>(
        &self,
        retry_timeout: Duration,
        request: impl AsyncFn(&mut Groups) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.ask_any(retry_timeout, async |client| request(&mut client.groups()).await).await
    }

    /// Sends a request to any node, and follows redirects to other nodes.
    ///
    /// # Errors
    /// Fails if the request was refused permanently, or no node responded within `retry_timeout`.
    pub async fn ask_any<T>(
        &self,
        retry_timeout: Duration,
        request: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let request = &request;
        let attempt = |client| async move { request(&client).await };
        CoordinatorLocator::new(self.clone(), retry_timeout).request_with_retries(attempt).await
    }

    /// Like [`ClusterClient::ask_any`], but for a change that must not be applied twice. The request is retried only
    /// after an error which proves that it had no effect.
    pub async fn change_at_any<T>(
        &self,
        retry_timeout: Duration,
        change: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut finder = CoordinatorLocator::new(self.clone(), retry_timeout);
        loop {
            let error = match finder.responsive_client().await {
                Ok(client) => match change(&client).await {
                    Err(error) if error.is_definite() => error,
                    outcome => return outcome,
                },
                Err(error) => error,
            };
            finder.on_failure(error).await?;
        }
    }
}

/// Finds the node that is responsible for a request, such as the coordinator of a group.
#[derive(Debug, Clone)]
pub(super) struct CoordinatorLocator {
    cluster: ClusterClient,
    retry_timeout: Duration,
    /// The address of the responsible node, if another node has redirected to it.
    address: Option<String>,
    /// The number of failures since the last success.
    failures: u32,
    /// The time of the first failure since the last success.
    failing_since: Duration,
}

impl CoordinatorLocator {
    pub fn new(cluster: ClusterClient, retry_timeout: Duration) -> Self {
        Self { cluster, retry_timeout, address: None, failures: 0, failing_since: Duration::ZERO }
    }

    /// Retries a request until it succeeds.
    ///
    /// # Errors
    /// Fails like [`CoordinatorLocator::on_failure`].
    pub async fn request_with_retries<T, F: Future<Output = Result<T, ClientError>>>(
        &mut self,
        request: impl Fn(Client) -> F,
    ) -> Result<T, ClientError> {
        loop {
            match async { request(self.client().await?).await }.await {
                Ok(response) => {
                    self.record_success();
                    return Ok(response);
                }
                Err(error) => self.on_failure(error).await?,
            }
        }
    }

    /// Returns a connection to the responsible node, or to any node while that is unknown.
    pub async fn client(&self) -> Result<Client, ClientError> {
        match &self.address {
            Some(address) => self.cluster.node(address).await,
            None => self.cluster.any_from(self.failures as usize).await,
        }
    }

    /// Like [`CoordinatorLocator::client`], but first checks that the node responds. A change sent on a connection that died
    /// while idle would have an unknown outcome.
    async fn responsive_client(&self) -> Result<Client, ClientError> {
        let client = self.client().await?;
        match self.cluster.with_node_timeout(client.address(), client.is_ready()).await {
            Ok(_) | Err(ClientError::Refused(_)) => Ok(client),
            Err(error) => Err(error),
        }
    }

    /// Resets the failure count after the responsible node has responded.
    pub fn record_success(&mut self) {
        self.failures = 0;
    }

    /// Handles a failure: backs off, and chooses the node for the next attempt.
    ///
    /// # Errors
    /// Returns the failure if it is permanent or the retry timeout has expired.
    pub async fn on_failure(&mut self, error: ClientError) -> Result<(), ClientError> {
        let now = self.cluster.now();
        if self.failures == 0 {
            self.failing_since = now;
        }
        let failures = self.failures;
        let waited = now.saturating_sub(self.failing_since);
        self.failures = failures.saturating_add(1);
        if let Some(error) = self.cluster.fatal_error_after(&error, false) {
            return Err(error);
        }
        self.cluster.drop_connection_after(&error);
        let hint = match &error {
            ClientError::Refused(refusal) => refusal.leader.clone(),
            _ => None,
        };
        if error.class() != ErrorClass::Retryable || waited >= self.retry_timeout {
            return Err(error);
        }
        let is_first_hint = hint.is_some() && failures == 0;
        self.address = hint.map(|hint| hint.address);
        if !is_first_hint {
            let pause = self.cluster.0.options.pauses.pause(failures, 1.0);
            let pause = pause.max(error.retry_after().unwrap_or_default());
            tokio::time::sleep(pause.min(self.retry_timeout.saturating_sub(waited))).await;
        }
        // Switch nodes only if this node is unavailable, not after errors such as an exceeded quota.
        let is_unavailable = error.code().is_none_or(|code| code == Code::Unavailable);
        if self.address.is_none() && is_unavailable {
            self.address = Box::pin(self.cluster.choose_node(self.failures as usize)).await;
        }
        Ok(())
    }
}
