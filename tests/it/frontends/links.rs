//! Calls between nodes over connections that go silent, or that the other side has forgotten.

use super::limits::rpc_limits;
use super::server::Server;
use crate::harness::{PATIENCE, one_record};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::PeerProof;
use duramen_cluster::peers::connection_pool::{ON_OWN_BEHALF, PeerCallError, PeerConnectionPool};
use duramen_frontends::grpc::RpcLimits;
use pb::log_client::LogClient;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Barrier, broadcast};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// What happens to the connections that are open. Later ones work.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    /// Nothing passes any more, as when a process hangs or a cable is pulled.
    Silent,
    /// The next bytes end them, as after a restart of the other machine.
    Forgotten,
}

/// The address of a proxy before `target`, and its switch.
async fn proxy(target: SocketAddr) -> (String, broadcast::Sender<Trouble>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (switch, _) = broadcast::channel(4);
    let troubles = switch.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut troubles = troubles.subscribe();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(target).await.unwrap();
                let trouble = tokio::select! {
                    biased;
                    trouble = troubles.recv() => trouble,
                    _ = copy_bidirectional(&mut near, &mut far) => return,
                };
                match trouble {
                    Ok(Trouble::Forgotten) => drop(near.read_u8().await),
                    _ => std::future::pending().await,
                }
            });
        }
    });
    (address.to_string(), switch)
}

async fn metadata(
    to: Channel,
    request: Request<pb::MetadataRequest>,
) -> Result<Response<pb::MetadataResponse>, Status> {
    LogClient::new(to).metadata(request).await
}

#[tokio::test]
async fn a_question_survives_a_stale_connection() {
    let server = Server::start().await;
    let (address, switch) = proxy(server.address).await;
    let links = PeerConnectionPool::new(None, PeerProof::default());
    for _ in 0..3 {
        links
            .call_idempotent(&address, PATIENCE, ON_OWN_BEHALF, Default::default(), metadata)
            .await
            .unwrap();
        switch.send(Trouble::Forgotten).unwrap();
    }
    assert_eq!(server.counters.accepted(), 3);
}

#[tokio::test]
async fn a_call_ends_at_its_time_limit_and_the_next_one_has_a_new_connection() {
    let server = Server::start().await;
    let (address, switch) = proxy(server.address).await;
    let links = PeerConnectionPool::new(None, PeerProof::default());
    let call = |time| links.call(&address, time, ON_OWN_BEHALF, Default::default(), metadata);
    call(PATIENCE).await.unwrap();
    switch.send(Trouble::Silent).unwrap();
    let error = call(Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, PeerCallError::NoResponse { .. }), "{error}");
    call(PATIENCE).await.unwrap();
    assert_eq!(server.counters.accepted(), 2);
}

#[tokio::test]
async fn an_append_to_a_silent_leader_ends_long_before_its_deadline_and_the_next_one_is_stored() {
    let follower = Server::start().await;
    let leader = Server::start().await;
    let (address, switch) = proxy(leader.address).await;
    follower.partition.follows();
    follower.topics.node(2, "two", &address);
    follower.topics.led_by("log", 0, 2, &address);
    let mut client = follower.duramen().await;
    client.produce_once(one_record("before")).await.unwrap();
    switch.send(Trouble::Silent).unwrap();
    let status = client.produce_once(one_record("lost")).await.unwrap_err();
    assert_eq!(status.code(), Code::Unknown, "not the deadline: {status:?}");
    client.produce_once(one_record("after")).await.unwrap();
    assert_eq!(leader.partition.values(), ["before", "after"]);
}

#[tokio::test]
async fn calls_are_spread_over_connections_by_the_limit_of_the_other_node() {
    let server = Server::start_with(RpcLimits { streams_max: 4, ..rpc_limits() }).await;
    let address = server.address.to_string();
    let links = PeerConnectionPool::new(None, PeerProof::default());
    let all_open = &Barrier::new(6);
    let send = move |to, request| async move {
        all_open.wait().await;
        metadata(to, request).await
    };
    let request = pb::MetadataRequest::default;
    let calls = (0..6).map(|_| links.call(&address, PATIENCE, ON_OWN_BEHALF, request(), send));
    futures_util::future::try_join_all(calls).await.unwrap();
    assert_eq!(server.counters.accepted(), 3);
}
