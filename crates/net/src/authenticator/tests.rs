//! Tests how a node judges tokens while it cannot be sure of the time.

use super::*;
use duramen_metadata::access::{
    PolicyDoubt, PolicyState, RequiredTokenClaims, SigningKeys, TokenKeys, TokenSigningAlgorithm,
    new_token,
};
use duramen_model::{ManualClock, TimeTrust, Timestamp};

const HOUR: Duration = Duration::from_secs(3600);
const ISSUED_AT: Timestamp = Timestamp(1_700_000_000_000);
const ADMIN: &str = "root";

#[derive(Debug)]
struct TestClock {
    time: ManualClock,
    trust: Mutex<TimeTrust>,
}

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        self.time.monotonic()
    }

    fn wall(&self) -> Timestamp {
        self.time.wall()
    }

    fn trust(&self) -> TimeTrust {
        *self.trust.lock()
    }
}

struct TestNode {
    key: SigningKeys,
    clock: Arc<TestClock>,
    authenticator: Arc<Authenticator>,
}

impl TestNode {
    fn new() -> Self {
        let key = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "test").unwrap();
        let keys = TokenKeys::read(&key.for_nodes(), RequiredTokenClaims::default()).unwrap();
        let time = ManualClock::at(ISSUED_AT);
        let clock = Arc::new(TestClock { time, trust: Mutex::new(TimeTrust::Unchecked) });
        let authenticator = Authenticator::new(
            Gate::default(),
            Arc::new(TrustedTokenKeys { file: ArcSwapOption::from_pointee(keys), provider: None }),
            PeerProof::default(),
            false,
            Arc::clone(&clock) as Arc<dyn Clock>,
            None,
            Logger::root(Discard, o!()),
        );
        Self { key, clock, authenticator }
    }

    fn set(&self, trust: TimeTrust, cluster: PolicyState) {
        *self.clock.trust.lock() = trust;
        let admins = [ADMIN.into()].into();
        self.authenticator.gate.set(Policies { cluster, admins, ..Policies::default() });
    }

    fn sign_in(&self, subject: &str, is_for_metrics: bool) -> Result<CallerAuthorizer, Denied> {
        let claims = RequiredTokenClaims::default();
        let token = new_token(&self.key, subject, &claims, ISSUED_AT, HOUR).unwrap();
        let header = format!("Bearer {token}");
        let authorization = Some(header.as_bytes());
        let credentials = Credentials { authorization, is_for_metrics, ..Credentials::default() };
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        self.authenticator.authenticate(credentials, &Caller::nobody(), peer, (&INTERNAL, ""))
    }
}

/// Returns a policy that the node does not wait for. Its rules do not matter to authentication.
fn known_policy() -> PolicyState {
    PolicyState::Broken("only administrators are permitted".into())
}

#[test]
fn an_expiry_is_final_only_at_a_node_that_knows_the_clusters_time() {
    let node = TestNode::new();
    let stream = node.sign_in(ADMIN, false).unwrap();
    node.clock.time.advance(2 * HOUR);
    for (trust, policy, is_final) in [
        (TimeTrust::Unchecked, known_policy(), false),
        (TimeTrust::Unconfirmed, known_policy(), false),
        (TimeTrust::Confirmed, PolicyState::Unknown(PolicyDoubt::Loading), false),
        (TimeTrust::Confirmed, PolicyState::Unknown(PolicyDoubt::Stale), true),
        (TimeTrust::Confirmed, known_policy(), true),
    ] {
        let case = format!("{trust:?}, {policy:?}");
        node.set(trust, policy);
        for result in [node.sign_in(ADMIN, false).map(drop), stream.check(Action::Consume, "log")] {
            match result {
                Err(Denied::Unauthenticated { .. }) if is_final => {}
                Err(Denied::NotKnownYet { .. }) if !is_final => {}
                other => panic!("{case}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_node_that_has_heard_no_peer_accepts_tokens_only_of_administrators_and_for_metrics() {
    let node = TestNode::new();
    node.set(TimeTrust::Unchecked, known_policy());
    assert!(matches!(node.sign_in("alice", false), Err(Denied::NotKnownYet { .. })));
    assert_eq!(node.sign_in("alice", true).unwrap().name(), "alice");
    assert_eq!(node.sign_in(ADMIN, false).unwrap().check(Action::Consume, "log"), Ok(()));
    for (trust, policy) in
        [(TimeTrust::Unconfirmed, known_policy()), (TimeTrust::Unchecked, PolicyState::Off)]
    {
        node.set(trust, policy);
        assert_eq!(node.sign_in("alice", false).unwrap().name(), "alice");
    }
}

#[test]
fn a_session_that_began_before_the_policy_was_known_waits_until_the_node_has_heard_a_peer() {
    let node = TestNode::new();
    node.set(TimeTrust::Unchecked, PolicyState::Unknown(PolicyDoubt::Loading));
    let sign_in = |subject, is_for_metrics| node.sign_in(subject, is_for_metrics).unwrap();
    let check = |session: &CallerAuthorizer| session.check_authenticated();
    let session = sign_in("alice", false);
    let needed_in_outage = [sign_in("alice", true), sign_in(ADMIN, false)];
    assert!(matches!(check(&session), Err(Denied::NotKnownYet { .. })));
    node.set(TimeTrust::Unchecked, known_policy());
    assert!(matches!(check(&session), Err(Denied::NotKnownYet { .. })));
    assert_eq!(needed_in_outage.each_ref().map(check), [Ok(()), Ok(())]);
    node.set(TimeTrust::Unconfirmed, known_policy());
    assert_eq!(check(&session), Ok(()));
}

#[test]
fn a_session_is_short_until_the_node_has_its_policy_and_has_heard_a_peer() {
    let node = TestNode::new();
    node.set(TimeTrust::Confirmed, PolicyState::Unknown(PolicyDoubt::Loading));
    let session = node.sign_in("alice", false).unwrap();
    assert_eq!(session.token_lifetime(), Some(Duration::from_secs(2)));
    node.set(TimeTrust::Unchecked, known_policy());
    assert_eq!(session.token_lifetime(), Some(Duration::from_secs(2)));
    node.set(TimeTrust::Unconfirmed, known_policy());
    assert!(session.token_lifetime().unwrap() >= HOUR);
}
