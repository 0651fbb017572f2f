//! Tests of the precedence, the limits and the stored form of quotas.

use super::RateChange::{Keep, Remove, Set};
use super::*;
use crate::cluster::{
    Catalogue, CatalogueLogReplayer, CatalogueRecord, OnBehalf, RecordReplayOutcome,
};
use duramen_model::{Feature, Offset};

fn alter(user: Option<&str>, write: RateChange, read: RateChange) -> QuotaChange {
    let rates = Some(RateChanges { write, read, requests: Keep });
    QuotaChange { owner: QuotaOwner::user(user), rates }
}

fn rate(quotas: &Quotas, user: &str, flow: Flow) -> Option<u64> {
    quotas.rate(Some(&user.into()), Some(&"app".into()), flow).map(|(rate, _)| rate)
}

fn limit_requests(user: Option<&str>, client_id: Option<&str>, rate: u64) -> QuotaChange {
    let name = |name| QuotaName::of(Some(name).filter(|name| *name != "*"));
    let rates = Some(RateChanges { requests: Set(rate), ..RateChanges::default() });
    QuotaChange {
        owner: QuotaOwner { user: user.map(name), client_id: client_id.map(name) },
        rates,
    }
}

#[test]
fn quotas_take_precedence_in_kafkas_order() {
    let mut quotas = Quotas::default();
    let weakest_first = [
        (None, Some("*")),
        (None, Some("app")),
        (Some("*"), None),
        (Some("*"), Some("*")),
        (Some("*"), Some("app")),
        (Some("ada"), None),
        (Some("ada"), Some("*")),
        (Some("ada"), Some("app")),
    ];
    for (number, (user, client_id)) in (1..).zip(weakest_first) {
        quotas.apply(&limit_requests(user, client_id, number)).unwrap();
        assert_eq!(rate(&quotas, "ada", Flow::Requests), Some(number));
    }
    assert_eq!(rate(&quotas, "bob", Flow::Requests), Some(5));
    assert_eq!(rate(&quotas, "ada", Flow::Write), None);
    let stored = serde_json::to_string(&quotas).unwrap();
    assert_eq!(serde_json::from_str::<Quotas>(&stored).unwrap(), quotas);
}

#[test]
fn the_byte_rates_of_users_are_stored_as_the_last_release_reads_them() {
    let set = alter(Some("ada"), Set(5), Keep);
    let text = r#"{"Alter":{"user":"ada","write":{"Set":5},"read":"Keep"}}"#;
    assert_eq!(serde_json::to_string(&set).unwrap(), text);
    let mut quotas = Quotas::default();
    quotas.apply(&set).unwrap();
    let text =
        r#"{"default":{"write":null,"read":null},"by_name":{"ada":{"write":5,"read":null}}}"#;
    assert_eq!(serde_json::to_string(&quotas).unwrap(), text);
    for change in [limit_requests(Some("ada"), None, 1), limit_requests(None, Some("app"), 1)] {
        assert_eq!(change.needs().1, Feature::ClientQuotas);
        let stored = serde_json::to_string(&change).unwrap();
        assert_eq!(serde_json::from_str::<QuotaChange>(&stored).unwrap(), change);
    }
}

#[test]
fn wrong_client_ids_and_too_many_are_rejected() {
    let mut quotas = Quotas::default();
    for id in ["", "a\n", &"a".repeat(CLIENT_ID_BYTES_MAX + 1)] {
        assert!(quotas.apply(&limit_requests(None, Some(id), 1)).is_err(), "{id:?}");
    }
    assert!(quotas.apply(&limit_requests(None, None, 1)).is_err());
    for number in 0..CLIENT_ID_QUOTAS_MAX {
        quotas.apply(&limit_requests(None, Some(&number.to_string()), 1)).unwrap();
    }
    assert!(quotas.apply(&limit_requests(None, Some("more"), 1)).is_err());
    assert_eq!(quotas.apply(&limit_requests(Some("ada"), None, 1)), Ok(true));
    assert!(quotas.are_valid());
}

#[test]
fn each_rate_of_a_user_takes_precedence_over_the_default() {
    let mut quotas = Quotas::default();
    let rates = |quotas: &Quotas, user| [Flow::Write, Flow::Read].map(|it| rate(quotas, user, it));
    assert_eq!(quotas.apply(&alter(Some("ada"), Set(5), Keep)), Ok(true));
    assert_eq!(quotas.apply(&alter(Some("ada"), Set(5), Remove)), Ok(false));
    assert_eq!((rates(&quotas, "ada"), rates(&quotas, "bob")), ([Some(5), None], [None; 2]));
    quotas.apply(&alter(None, Set(1), Set(2))).unwrap();
    assert_eq!(rates(&quotas, "ada"), [Some(5), Some(2)]);
    assert_eq!(rates(&quotas, "bob"), [Some(1), Some(2)]);
    quotas.apply(&alter(Some("ada"), Keep, Set(7))).unwrap();
    assert_eq!(rates(&quotas, "ada"), [Some(5), Some(7)]);
    quotas.apply(&alter(Some("ada"), Remove, Remove)).unwrap();
    let delete = QuotaChange { owner: QuotaOwner::user(None), rates: None };
    assert_eq!((quotas.apply(&delete), quotas.is_empty()), (Ok(true), true));
    assert_eq!(quotas.apply(&delete).unwrap_err().kind, RejectionKind::NotFound);
}

#[test]
fn wrong_names_a_rate_of_nothing_and_too_many_quotas_are_rejected() {
    let mut quotas = Quotas::default();
    for name in ["", "*", "role:a", "a\n"] {
        assert!(quotas.apply(&alter(Some(name), Set(1), Keep)).is_err(), "{name:?}");
    }
    assert!(quotas.apply(&alter(None, Set(1), Set(0))).is_err() && quotas.is_empty());
    for number in 0..QUOTAS_MAX {
        quotas.apply(&alter(Some(&number.to_string()), Set(1), Keep)).unwrap();
    }
    assert!(quotas.apply(&alter(Some("more"), Set(1), Keep)).is_err());
    assert_eq!(quotas.apply(&alter(Some("0"), Set(2), Keep)), Ok(true));
    assert!(quotas.are_valid());
}

pub fn snapshot(protocol: u32, facts: &Catalogue) -> bytes::Bytes {
    let catalogue = Catalogue { cluster_id: "c".into(), protocol, ..facts.clone() };
    CatalogueRecord::Snapshot { catalogue, at: Offset(5) }.encode()
}

pub fn stored(replay: &CatalogueLogReplayer) -> &Catalogue {
    replay.catalogue().unwrap()
}

pub fn replay(protocol: u32, facts: &Catalogue) -> CatalogueLogReplayer {
    let mut replay = CatalogueLogReplayer::from(Offset(5));
    replay.apply_record(Offset(5), &snapshot(protocol, facts)).unwrap();
    replay
}

#[test]
fn quotas_need_the_protocol_and_the_permission_and_are_in_snapshots() {
    let rejection = |replay: &mut CatalogueLogReplayer, change, by| {
        let record = CatalogueRecord::Quota { change, by };
        match replay.apply_record(replay.next(), &record.encode()).unwrap() {
            RecordReplayOutcome::Applied(outcome) => outcome.err(),
            RecordReplayOutcome::Skipped => panic!("a change is applied or rejected"),
        }
    };
    let set = alter(Some("ada"), Set(5), Keep);
    let none = Catalogue::default();
    let early =
        rejection(&mut replay(Feature::Quotas.since() - 1, &none), set.clone(), None).unwrap();
    assert!(early.message.contains("finish-upgrade"), "{early}");
    let mut first = replay(Feature::Quotas.since(), &none);
    let eve = Some(OnBehalf { subject: Some("eve".into()), always: true });
    assert_eq!(rejection(&mut first, set.clone(), eve).unwrap().kind, RejectionKind::Denied);
    assert_eq!(rejection(&mut first, set, None), None);
    let second = replay(Feature::Quotas.since(), stored(&first));
    assert_eq!(rate(&stored(&second).quotas, "ada", Flow::Write), Some(5));
    // A snapshot without quotas must omit the `quotas` field, because older nodes cannot read it.
    let delete = QuotaChange { owner: QuotaOwner::user(Some("ada")), rates: None };
    assert_eq!(rejection(&mut first, delete, None), None);
    let written = snapshot(Feature::Quotas.since(), stored(&first));
    assert!(!String::from_utf8_lossy(&written).contains("quotas"));
}
