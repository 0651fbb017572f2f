//! An operator deletes empty groups, or single committed offsets of them. Deleted groups and offsets must not return
//! after a failover, and all other offsets must stay.

use super::{PARTITIONS, offsets};
use crate::cluster::Cluster;
use crate::kafka::Client;
use crate::story;
use crate::workloads::{ensure, report};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use kafka_protocol::error::ResponseError as Code;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

pub const DELETIONS: &str = "groups or committed offsets deleted";
const GROUPS: usize = 6;

#[derive(Clone)]
struct RetiredGroup {
    name: String,
    offsets: [i64; PARTITIONS],
    deleted_at: Duration,
}

#[derive(Default)]
pub struct Deletions(RefCell<Vec<RetiredGroup>>);

impl Deletions {
    pub async fn run(&self, cluster: &Rc<Cluster>, mut chance: Chance) {
        let mut client = Client::new(cluster);
        let initial: Vec<_> = (0..PARTITIONS).map(|partition| (partition, 0)).collect();
        for number in 0..GROUPS {
            let name = format!("retired-{number}");
            client.has_lost = false;
            offsets::commit(&mut client, &name, &offsets::outsider(), &initial).await.unwrap();
            // A late commit would bring the offsets back.
            if client.has_lost {
                continue;
            }
            cluster.pause(&mut chance).await;
            let mut expected = [0; PARTITIONS];
            if chance.coin() {
                offsets::delete(&mut client, &name, 0).await.unwrap();
                expected[0] = -1;
            } else {
                let outcome = offsets::delete_group(&mut client, &name).await;
                // A retry does not find the group that an earlier attempt has deleted.
                assert!(matches!(outcome, Ok(()) | Err(Code::GroupIdNotFound)), "{outcome:?}");
                expected.fill(-1);
            }
            story::count(DELETIONS, 1);
            self.0.borrow_mut().push(RetiredGroup {
                name,
                offsets: expected,
                deleted_at: elapsed(),
            });
        }
    }

    /// Checks the deletions that were acknowledged before `since`.
    pub async fn check(&self, client: &mut Client, since: Duration) {
        let groups = self.0.borrow().clone();
        for group in groups.iter().filter(|group| group.deleted_at < since) {
            let found = offsets::fetch(client, &group.name).await;
            report(ensure(found == group.offsets, "exactly the deleted offsets are gone", || {
                format!("{} has {found:?}, not {:?}", group.name, group.offsets)
            }));
        }
    }
}
