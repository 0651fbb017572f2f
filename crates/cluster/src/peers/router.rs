//! Brings requests to the leaders that serve them. [`at_leader`] follows one leader through elections. The other
//! functions serve the items of a request, such as partitions or groups, so that their round trips overlap.

use super::leader_wait::LeaderChangeWaiter;
use crate::view::ClusterView;
use duramen_api::live::Leader;
use duramen_api::partition::LeaderHint;
use duramen_model::GroupId;
use futures_util::stream::{BufferUnordered, Iter};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;
use std::vec::IntoIter;
use tokio::time::Instant;

/// The maximum number of a request's items that are in progress at once. It is below the number of reads that may wait
/// for one Raft group, so that a single request cannot fill that queue.
pub const ITEMS_AT_ONCE: usize = 500;

/// The maximum number of catalogue changes that one request runs concurrently. The limit matters on a node that does
/// not lead the controller, where each change uses a separate connection to the leader.
const CHANGES_AT_ONCE: usize = 8;

/// Where the requests for a Raft group go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    Here,
    Remote(LeaderHint),
    /// The group has no leader that this node can use, or does not exist.
    NoLeader,
}

impl ClusterView {
    /// Returns where the requests for a Raft group go now.
    pub fn route(&self, group: GroupId) -> Route {
        let Leader { node: Some(node), term } = self.leader(group) else { return Route::NoLeader };
        if self.control.node() == Some(node) {
            return Route::Here;
        }
        Route::Remote(LeaderHint { node, rpc_addr: self.address_of(node), term })
    }
}

/// The result of one attempt of [`at_leader`].
#[derive(Debug)]
pub enum Attempt<T> {
    Done(T),
    /// Another attempt is safe, and may succeed. The value is the result if no time is left for one.
    Retry(T),
}

impl<T> Attempt<T> {
    pub fn retry_if(result: T, may_retry: impl FnOnce(&T) -> bool) -> Self {
        if may_retry(&result) { Self::Retry(result) } else { Self::Done(result) }
    }
}

/// Makes attempts at the current leader of a Raft group until one is final. No attempt begins later than `wait_max`
/// after the first has failed. `group` returns `None` while the group's topic does not exist.
pub async fn at_leader<T, F: Future<Output = Attempt<T>>>(
    view: &ClusterView,
    group: impl Fn() -> Option<GroupId>,
    wait_max: Duration,
    attempt: impl Fn(Route) -> F,
) -> T {
    // Most requests succeed at once, and should not subscribe to channels that all threads share.
    let mut waiting = None;
    loop {
        let route = group().map_or(Route::NoLeader, |group| view.route(group));
        let result = match attempt(route).await {
            Attempt::Done(result) => return result,
            Attempt::Retry(result) => result,
        };
        let (until, waiter) = waiting.get_or_insert_with(|| {
            (Instant::now() + wait_max, LeaderChangeWaiter::new(&view.live, view.control.watch()))
        });
        if Instant::now() >= *until {
            return result;
        }
        waiter.next_attempt(group()).await;
    }
}

/// Runs changes of the catalogue concurrently, so that they share the controller's disk syncs. Returns their outcomes in
/// order.
pub async fn change_concurrently<F: Future>(changes: Vec<F>) -> Vec<F::Output> {
    stream::iter(changes).buffered(CHANGES_AT_ONCE).collect().await
}

/// Runs one future for each item, and yields their results in the items' order.
pub fn concurrently<F: Future>(
    items: impl IntoIterator<Item = F>,
) -> impl Stream<Item = F::Output> {
    stream::iter(items).buffered(ITEMS_AT_ONCE)
}

/// Groups items by their leader, serves all groups at once, and returns the results in the items' order.
///
/// `serve` returns one result for each item that it gets. An item that it leaves out has `None`.
pub async fn at_leaders<L: Ord, I, R, F: Future<Output = Vec<R>>>(
    items: Vec<(L, I)>,
    serve: impl Fn(L, Vec<I>) -> F,
) -> Vec<Option<R>> {
    let mut results: Vec<_> = items.iter().map(|_| None).collect();
    let items =
        items.into_iter().enumerate().map(|(place, (leader, item))| (leader, (place, item)));
    let mut responses = as_leaders_respond(items, ITEMS_AT_ONCE, |leader, led| {
        let (places, led): (Vec<usize>, Vec<I>) = led.into_iter().unzip();
        serve(leader, led).map(|served| (places, served))
    });
    while let Some((places, served)) = responses.next().await {
        for (place, result) in places.into_iter().zip(served) {
            results[place] = Some(result);
        }
    }
    results
}

/// Groups items by their leader, serves up to `at_once` groups together, and yields each group's result as it ends.
pub fn as_leaders_respond<L: Ord, I, F: Future>(
    items: impl IntoIterator<Item = (L, I)>,
    at_once: usize,
    serve: impl Fn(L, Vec<I>) -> F,
) -> BufferUnordered<Iter<IntoIter<F>>> {
    let mut by_leader: BTreeMap<L, Vec<I>> = BTreeMap::new();
    for (leader, item) in items {
        by_leader.entry(leader).or_default().push(item);
    }
    let calls: Vec<F> = by_leader.into_iter().map(|(leader, led)| serve(leader, led)).collect();
    stream::iter(calls).buffer_unordered(at_once)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::Barrier;

    #[tokio::test]
    async fn leaders_are_called_together_and_results_keep_the_order_of_the_items() {
        let all_called = Barrier::new(3);
        let items = vec![(2, 'a'), (1, 'b'), (3, 'c'), (2, 'd')];
        let results = at_leaders(items, async |leader, led: Vec<char>| {
            all_called.wait().await;
            led.iter().filter(|_| leader != 3).map(|item| format!("{item}{leader}")).collect()
        });
        let results = results.await;
        let results: Vec<_> = results.iter().map(Option::as_deref).collect();
        assert_eq!(results, [Some("a2"), Some("b1"), None, Some("d2")]);
    }
}
