//! A wrong clock neither changes the order of backups nor lets an incomplete backup succeed.

use super::{all_whole, append, create, source};
use duramen::testing::{Cluster, block_on};
use duramen_backup::{self as backup, ProgressReporter};
use duramen_store::Store;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

#[test]
fn a_backup_sorts_after_a_running_one_whose_clock_is_ahead() {
    let cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    let running = "29990101T000000.000Z-0123abcd";
    block_on(store.put("backups.index", running.into())).unwrap();
    let name = create(&store, &cluster).name;
    assert!(name.as_str() > running, "{name}");
}

#[test]
fn a_backup_fails_if_its_lease_has_expired_early() {
    let cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    append(&cluster, "log", &["a"]);
    let first = create(&store, &cluster);
    let source = source(&cluster);
    let progress = ProgressReporter::default();
    let mut creating = pin!(backup::create(&store, &source, &progress));
    block_on(poll_fn(|context| {
        assert!(creating.as_mut().poll(context).is_pending());
        if progress.bytes().1 > 0 { Poll::Ready(()) } else { Poll::Pending }
    }));
    block_on(backup::delete(&store, &[first.name])).unwrap();
    // A lease duration of zero has the same effect as a clock that has jumped ahead.
    assert!(block_on(backup::collect(&store, Duration::ZERO)).unwrap().files > 0);
    let error = block_on(creating).unwrap_err().to_string();
    assert!(error.contains("lease expired"), "{error}");

    let next = create(&store, &cluster);
    assert_eq!(all_whole(&store), [next.name]);
}
