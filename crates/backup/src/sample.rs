//! A sample manifest for unit tests and fuzzing.

use super::{Manifest, Partition, StoredFile};
use duramen_metadata::cluster::{
    Catalogue, CatalogueRecord, Command, NodeReport, PROTOCOL, PROTOCOL_MIN,
};
use duramen_model::{Offset, TopicId};

/// Returns the manifest of a sample backup, which has one file and comes from a new cluster.
pub fn sample() -> Manifest {
    let node = NodeReport {
        uuid: "u".into(),
        name: "n1".into(),
        rpc_addr: "127.0.0.1:1".into(),
        gossip_addr: "127.0.0.1:2".into(),
        version: "1".into(),
        protocol_min: PROTOCOL_MIN,
        protocol_max: PROTOCOL,
        labels: Default::default(),
    };
    let mut catalogue = Catalogue::default();
    let name = "20260101T000000.000Z-0123abcd";
    catalogue.apply(&Command::Found { cluster_id: "c".into(), node }).expect("it is the first");
    let file = StoredFile {
        backup: name.into(),
        name: format!("{:020}-{:020}-7-0123abcd.cold", 2, 9),
        base: Offset(2),
        end: Offset(9),
        records: 5,
        bytes: 300,
        crc: 1,
        last_crc: 2,
    };
    let [start, end, stable] = [3, 12, 10].map(Offset);
    let log = Partition {
        topic: TopicId(1),
        partition: 0,
        start,
        end,
        stable,
        cut_id: 5,
        files: vec![file],
    };
    let snapshot = CatalogueRecord::Snapshot { catalogue, at: Offset(0) };
    Manifest {
        name: name.into(),
        cluster_id: "c".into(),
        taken_ms: 7,
        version: "1".into(),
        added_bytes: 300,
        settings_access: None,
        retention_age_ms: None,
        series: None,
        selection: None,
        partitions: vec![log],
        catalogue: snapshot.encode(),
    }
}
