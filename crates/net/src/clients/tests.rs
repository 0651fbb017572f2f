//! Tests of the rates, the busiest topics and the bounds of the registry.

use super::by_user::USERS_MAX;
use super::*;
use duramen_model::ManualClock;

fn registry() -> (ClientRegistry, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    (ClientRegistry::new(clock.clone()), clock)
}

fn client(user: &str, id: &str) -> ClientIdentity {
    let labels = ClientLabels { client_id: id.as_bytes(), ..ClientLabels::default() };
    ClientIdentity::new(Some(user.into()), Ipv4Addr::LOCALHOST.into(), "kafka", labels)
}

fn metrics(registry: &ClientRegistry) -> String {
    let mut snapshot = Snapshot::default();
    registry.collect_metrics(&mut snapshot);
    snapshot.text()
}

#[test]
fn a_rate_follows_the_traffic_within_two_periods_and_a_client_that_is_gone_is_forgotten() {
    let (registry, clock) = registry();
    let connections = [(); 2].map(|()| registry.meter_of(&client("ada", "app")));
    for rate in [1000, 50, 0] {
        for _ in 0..2 * PERIOD.as_secs() {
            connections[0].lock().add_bytes("orders", rate, 0);
            clock.advance(Duration::from_secs(1));
            registry.list();
        }
        let [listed] = &registry.list()[..] else { panic!("one client") };
        assert_eq!((listed.connections, listed.rates.written), (2, rate as f64));
        assert_eq!(listed.topics.iter().map(|it| it.written).sum::<f64>(), rate as f64);
    }
    drop(connections);
    clock.advance(PERIOD);
    assert_eq!(registry.list(), []);
    let series = r#"duramen_user_record_bytes_total{user="ada",direction="write"} 8400"#;
    assert!(metrics(&registry).contains(series), "{}", metrics(&registry));
}

#[test]
fn many_light_topics_do_not_hide_a_heavy_one_that_comes_later() {
    let (registry, _) = registry();
    let meter = registry.meter_of(&client("ada", "app"));
    for number in 0..20_000 {
        meter.lock().add_bytes(&format!("light{}", number % 200), 10, 0);
        if number > 10_000 && number % 2 == 0 {
            meter.lock().add_bytes("heavy", 0, 10);
        }
    }
    assert_eq!(registry.list()[0].topics[0].name, "heavy");
}

#[test]
fn beyond_the_limits_clients_are_summed_and_no_traffic_is_lost() {
    let (registry, _) = registry();
    let flood = (0..CLIENTS_MAX + 10).map(|number| client("eve", &number.to_string()));
    let users = (0..UNLABELLED_CLIENTS_MAX + 10).map(|number| client(&format!("u{number}"), "app"));
    for identity in flood.chain(users) {
        registry.meter_of(&identity).lock().total.requests += 1;
    }
    let listed = registry.list();
    assert_eq!(listed.len(), CLIENTS_MAX + UNLABELLED_CLIENTS_MAX + 1);
    assert!(listed.iter().any(|it| it.identity == client("u0", OTHERS)));
    let heaviest = registry.heaviest(|rates| rates.requests).unwrap();
    assert_eq!(heaviest.total, (CLIENTS_MAX + UNLABELLED_CLIENTS_MAX + 20) as f64);
    let series = metrics(&registry).matches("duramen_user_requests_total{").count();
    assert!((USERS_MAX..=USERS_MAX + 1).contains(&series), "{series}");
}

#[test]
fn labels_are_cut_and_cannot_break_a_sentence() {
    let named = client("ada", &format!("a\n\x1b{}", "b".repeat(1000)));
    assert_eq!(named.client_id.len(), 255);
    assert!(!named.to_string().contains(char::is_control));
}
