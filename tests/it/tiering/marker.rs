//! A store that is not the cluster's, such as the mount point of a disk that is not mounted.

use super::*;
use crate::harness::binary::{Binary, serve};
use duramen::testing::Cluster;
use std::fs;
use std::path::Path;

#[test]
fn nothing_goes_below_the_mount_point_of_a_missing_disk() {
    let scratch = tempfile::tempdir().unwrap();
    let point = scratch.path().join("point");
    let disk = scratch.path().join("disk");
    fs::create_dir(&point).unwrap();
    let url = point.to_str().unwrap().parse().unwrap();
    let node = TestNode::builder().settings(|settings| settings.store.url = Some(url)).start();
    let marker = |node: &TestNode| {
        node.cluster().control.catalogue().store_marker.as_deref().map(String::from)
    };
    let id = node.until_some("the store is marked", marker);
    let stopped = node.stop();
    fs::rename(&point, &disk).unwrap();
    fs::create_dir(&point).unwrap();

    let node = stopped.start();
    set(&node, TIERED).unwrap();
    append(&node, 0..15);
    let missing = format!("marker-{id} is missing");
    node.until("the marker is missed", |node| status(node).reason.contains(&missing));
    assert_eq!((status(&node).state, status(&node).local_start.0), (TieringState::Failing, 0));
    fs::remove_dir(&point).expect("nothing was written there");
    fs::rename(&disk, &point).unwrap();
    until_local_from(&node, 9);
    assert_eq!((numbers(&node), marker(&node)), (Vec::from_iter(0..15), Some(id)));
    assert!(set(&node, "store_marker=other").unwrap_err().contains("only the nodes"));
}

#[test]
fn the_start_says_why_a_directory_cannot_be_written() {
    let scratch = tempfile::tempdir().unwrap();
    let [home, store, log] = ["node", "store", "log"].map(|name| scratch.path().join(name));
    // Permissions would not stop root.
    fs::create_dir(&store).unwrap();
    fs::write(store.join(".uploads"), "").unwrap();
    let mut command = serve(&home, &["--log-format", "json"]);
    command.env("DURAMEN_STORE_URL", &store).stderr(fs::File::create(&log).unwrap());
    let mut node = Binary::start_as(&home, &mut command);
    let line =
        node.until_logged(&log, "the object store cannot be used; no record moves there meanwhile");
    assert!(line.to_string().contains(&format!("ReadWritePaths={}", store.display())), "{line}");
}

#[test]
fn a_node_without_the_mount_does_not_mark_its_own_disk() {
    let [own, shared] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let has = |store: &Path, prefix: &str| {
        let clusters = fs::read_dir(store).unwrap().flatten();
        let mut files = clusters.flat_map(|it| fs::read_dir(it.path())).flatten().flatten();
        files.any(|file| file.file_name().to_string_lossy().starts_with(prefix))
    };
    let mut cluster = Cluster::start(1);
    for store in [&own, &shared, &shared, &shared] {
        let url = store.path().to_str().unwrap().parse().unwrap();
        cluster.admit(cluster.builder().settings(|it| it.store.url = Some(url)).start());
    }
    cluster.node(2).until("a store is marked", |node| {
        node.cluster().control.catalogue().store_marker.as_deref().is_some()
    });
    assert_eq!([&own, &shared].map(|store| has(store.path(), "marker-")), [false, true]);
}
