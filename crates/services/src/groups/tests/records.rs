//! Tests that stored records can be read back, and that unreadable records are kept unchanged.

use super::world::*;
use crate::groups::stored;
use crate::state_machine::{KeyValueUpdate, ServiceStateMachine};
use bytes::Bytes;
use duramen_api::groups::*;
use duramen_model::Chance;

#[test]
fn a_group_whose_records_a_newer_program_wrote_is_left_as_it_is() {
    for number in 0..2 {
        let mut world = GroupHarness::new(1);
        let place = world.stable(client("a"));
        world.ask(commit(Some(by(&place)), "t", 1)).unwrap();
        let KeyValueUpdate { key, value } = world.log[number].clone();
        let mut newer = value.unwrap().to_vec();
        newer[0] += 1;
        world.log.push(KeyValueUpdate { key: key.clone(), value: Some(newer.clone().into()) });
        world.load();
        for request in [GroupRequest::Fetch(None), GroupRequest::Delete, commit(None, "t", 2)] {
            assert_eq!(world.ask(request), Err(GroupError::Newer));
        }
        let written = world.log.len();
        world.pass(seconds(100 * 24 * 3600));
        assert_eq!(world.log.len(), written);
        assert_eq!(world.groups.encoded(&key, &Bytes::new()).as_deref(), Some(&newer[..]));
    }
}

#[test]
fn records_of_an_unknown_kind_are_kept() {
    let mut world = GroupHarness::new(1);
    world.log.push(KeyValueUpdate { key: "\u{7}x".into(), value: Some("y".into()) });
    world.load();
    assert_eq!(world.groups.encoded(b"\x07x", &Bytes::new()).as_deref(), Some(&b"y"[..]));
    world.log.push(KeyValueUpdate { key: "\u{7}x".into(), value: None });
    world.load();
    assert_eq!(world.groups.encoded(b"\x07x", &Bytes::new()), None);
}

#[test]
fn damaged_records_are_errors_and_take_no_memory() {
    let mut world = GroupHarness::new(1);
    let static_member = JoinGroupParams { instance: Some("i".into()), ..client("a") };
    let place = world.stable(static_member);
    let by = GroupMemberIdentity { instance: Some("i".into()), ..by(&place) };
    world.ask(commit(Some(by), "t", 1)).unwrap();
    let mut rng = Chance::new(5);
    for KeyValueUpdate { key, value } in &world.log {
        let value = value.clone().unwrap();
        for length in 0..value.len() {
            let cut = value.slice(..length);
            assert!(stored::read_group(cut.clone()).is_err() && stored::read_offset(&cut).is_err());
        }
        for _ in 0..20_000 {
            let mut bytes = value.to_vec();
            let at = usize::try_from(rng.below(bytes.len() as u64)).unwrap();
            bytes[at] = rng.next_u64() as u8;
            let _ = (stored::read_group(bytes.clone().into()), stored::read_offset(&bytes));
            let _ = (stored::read_key(&bytes), stored::read_key(&key[..at.min(key.len())]));
        }
    }
}
