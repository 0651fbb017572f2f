//! Serves the items of a request, such as partitions or groups, so that their round trips between nodes overlap.

use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, stream};
use std::collections::BTreeMap;

/// The maximum number of a request's items that are in progress at once. It is below the number of reads that may wait
/// for one Raft group, so that a single request cannot fill that queue.
pub const ITEMS_AT_ONCE: usize = 500;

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
    let mut by_leader: BTreeMap<L, (Vec<usize>, Vec<I>)> = BTreeMap::new();
    for (place, (leader, item)) in items.into_iter().enumerate() {
        let (places, led) = by_leader.entry(leader).or_default();
        places.push(place);
        led.push(item);
    }
    let (places, calls): (Vec<_>, Vec<_>) =
        by_leader.into_iter().map(|(leader, (places, led))| (places, serve(leader, led))).unzip();
    for (places, served) in places.into_iter().zip(join_all(calls).await) {
        for (place, result) in places.into_iter().zip(served) {
            results[place] = Some(result);
        }
    }
    results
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
