// A transaction's calls between nodes travel in the frames of their replicators.

use duramen::testing::{Cluster, block_on, until_ok};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::FrameCaller;
use duramen_model::NodeId;
use duramen_sim::simulate;

#[test]
fn a_call_gets_its_reply_unless_it_is_refused_or_its_connection_is_lost() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let own_id = cluster.node(1).cluster().control.catalogue().cluster_id.clone();
        let mark = |cluster: &Cluster, cluster_id: &str| {
            let cluster_id = cluster_id.to_owned();
            let request = pb::MarkRequest { cluster_id, number: 1, ..Default::default() };
            cluster.node(1).peers().call(NodeId(2), pb::frame_call::Request::Mark(request))
        };
        let marked = pb::frame_reply::Response::Mark(pb::MarkResponse::default());
        assert_eq!(until_ok("the peer takes calls", || block_on(mark(&cluster, &own_id))), marked);

        let refused = mark(&cluster, "another cluster");
        let together: Vec<_> = (0..100).map(|_| mark(&cluster, &own_id)).collect();
        assert!(block_on(refused).is_err());
        for response in together {
            assert_eq!(block_on(response).as_ref(), Ok(&marked));
        }

        cluster.crash(2);
        assert!(block_on(mark(&cluster, &own_id)).is_err());
    });
}
