//! A replicator's two connections, behind a proxy that makes one of them slow or silent.

use super::peer_nodes::*;
use duramen::testing::until_async;
use duramen_actors::replicator::ReplicatorOptions;
use duramen_client::wire::http2_settings::announces_entries;
use duramen_sim::simulate;
use std::time::Duration;
use tokio::io::{AsyncReadExt, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const PREFACE_BYTES: usize = 24;

/// Starts two nodes. `carry` gets both ends of each connection, and whether it is the one for entries.
async fn behind_proxy<F: Future<Output = ()> + Send + 'static>(
    carry: impl Fn(TcpStream, TcpStream, bool) -> F + Send + 'static,
) -> (Sender, Receiver) {
    let controller = Controller::of_nodes(&[N1, N2]);
    let receiver = Receiver::start(identity(N2), &controller);
    let target = receiver.server.address;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    controller.moved(N2, listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let mut first = [0; 256];
            let _ = near.peek(&mut first).await;
            let far = TcpStream::connect(target).await.unwrap();
            tokio::spawn(carry(near, far, announces_entries(&first[PREFACE_BYTES..])));
        }
    });
    (Sender::start(&controller, ReplicatorOptions::default(), N2).await, receiver)
}

#[test]
fn heartbeats_overtake_stuck_entries_which_then_take_the_control_connection() {
    simulate(|| {
        on_system(async {
            let (silence, is_silent) = watch::channel(false);
            let (sender, receiver) = behind_proxy(move |mut near, mut far, carries_entries| {
                let mut is_silent = is_silent.clone();
                async move {
                    tokio::select! {
                        biased;
                        _ = is_silent.changed(), if carries_entries => std::future::pending().await,
                        _ = copy_bidirectional(&mut near, &mut far) => {}
                    }
                }
            })
            .await;
            sender.post(N2, &append(1)).await;
            until_async("it arrived", async || receiver.arrived.count() == 1).await;
            silence.send(true).unwrap();
            sender.post(N2, &append(2)).await;
            sender.bring(N2, &beat(0), &receiver.arrived).await;
            assert!(!receiver.arrived.all().contains(&append(2)));
            sender.bring(N2, &append(2), &receiver.arrived).await;
            assert_eq!(sender.lost.count(), 0, "no replica has a reason for an election");
        });
    });
}

#[test]
fn a_peer_that_always_misses_the_first_timeout_is_reached() {
    simulate(|| {
        on_system(async {
            let (sender, receiver) = behind_proxy(|mut near, mut far, _| async move {
                tokio::time::sleep(Duration::from_millis(1500)).await;
                let _ = copy_bidirectional(&mut near, &mut far).await;
            })
            .await;
            sender.bring(N2, &append(1), &receiver.arrived).await;
        });
    });
}

#[test]
fn entries_get_a_large_window_without_tls() {
    simulate(|| {
        on_system(async {
            let (report, server_settings) = watch::channel(Vec::new());
            let _nodes = behind_proxy(move |mut near, mut far, carries_entries| {
                let report = report.clone();
                async move {
                    if !carries_entries {
                        return drop(copy_bidirectional(&mut near, &mut far).await);
                    }
                    let (mut from_server, mut to_server) = far.split();
                    let mut first = Vec::with_capacity(256);
                    tokio::select! {
                        _ = copy(&mut near, &mut to_server) => {}
                        _ = from_server.read_buf(&mut first) => {}
                    }
                    report.send_replace(first);
                }
            })
            .await;
            until_async("the server responds", async || !server_settings.borrow().is_empty()).await;
            let window_of_4_mib = [0, 4, 0, 0x40, 0, 0];
            assert!(server_settings.borrow().windows(6).any(|setting| setting == window_of_4_mib));
        });
    });
}
