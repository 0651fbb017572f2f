use super::*;
use duramen_model::Chance;

// The example of RFC 7677, section 3.
const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

fn keys(mechanism: Scram) -> SaltedKeys {
    SaltedKeys::of_password(mechanism, "pencil", &STANDARD.decode(SALT).unwrap())
}

fn exchange(keys: &SaltedKeys, first: &str, last: &str) -> Result<String, ScramError> {
    ClientFirstMessage::read(first)?.challenge(keys.clone(), SERVER_NONCE).0.finish(last)
}

#[test]
fn the_example_of_the_rfc_is_reproduced() {
    let keys = keys(Scram::Sha256);
    let (begun, response) =
        ClientFirstMessage::read(FIRST).unwrap().challenge(keys.clone(), SERVER_NONCE);
    assert_eq!(response, format!("r=rOprNGfwEbeRWgbNEkqO{SERVER_NONCE},s={SALT},i=4096"));
    assert_eq!(begun.finish(LAST).unwrap(), "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    assert!(keys.accept("pencil") && !keys.accept("pencil "));
    let (later, _) = ClientFirstMessage::read(FIRST).unwrap().challenge(keys, "another");
    assert_eq!(later.finish(LAST), Err(ScramError::OtherExchange), "a proof is not replayed");
}

/// The RFCs have no example for SHA-512. These values are from Python's `hashlib` and `hmac`.
#[test]
fn the_same_example_with_sha_512() {
    let (signed, _) = LAST.split_once(",p=").unwrap();
    let last = format!(
        "{signed},p=gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ=="
    );
    let expected = "v=ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==";
    assert_eq!(exchange(&keys(Scram::Sha512), FIRST, &last).unwrap(), expected);
}

#[test]
fn first_messages_are_read_by_the_grammar() {
    let name = |message| ClientFirstMessage::read(message).map(|first| first.name);
    assert_eq!(name("y,a=a=2Cb=3D,n=a=2Cb=3D,r=x,more=1").unwrap(), "a,b=");
    assert_eq!(name("n,a=root,n=ada,r=x"), Err(ScramError::OtherIdentity));
    for unsupported in ["p=tls-unique,,n=ada,r=x", "n,,m=1,n=ada,r=x"] {
        assert_eq!(name(unsupported), Err(ScramError::Unsupported));
    }
    let long = format!("n,,n=ada,r={}", "x".repeat(5000));
    for odd in
        ["", "n,,", "x,,n=a,r=x", "n,,n=,r=x", "n,,n=a,r=", "n,,n=a=é,r=x", "n,,r=x,n=a", &long]
    {
        assert_eq!(name(odd), Err(ScramError::Unreadable), "{odd}");
    }
}

#[test]
fn no_changed_message_is_accepted() {
    let keys = keys(Scram::Sha256);
    let seed = 5802;
    let mut rng = Chance::new(seed);
    for round in 0..3000 {
        let mut messages = [FIRST, LAST].map(|text| text.chars().collect::<Vec<_>>());
        let changed = &mut messages[round % 2];
        let at = rng.below(changed.len() as u64) as usize;
        let sign = [',', '=', 'n', 'y', 'p', 'A', '\0', 'é'][rng.below(8) as usize];
        match rng.below(4) {
            0 => changed.truncate(at),
            1 => changed.insert(at, sign),
            2 => drop(changed.remove(at)),
            _ => changed[at] = sign,
        }
        let [first, last] = messages.map(String::from_iter);
        let is_same = first == FIRST && last == LAST;
        assert_eq!(exchange(&keys, &first, &last).is_ok(), is_same, "seed {seed}: {first} {last}");
    }
}

#[test]
fn keys_have_limits_and_debug_does_not_show_them() {
    let of = |iterations, salt: &[u8], salted: &[u8]| {
        SaltedKeys::of_salted_password(Scram::Sha256, iterations, salt, salted)
    };
    let keys = of(16384, b"salt", &[7; 32]).unwrap();
    assert!(!format!("{keys:?}").contains('['), "{keys:?}");
    assert!(of(4095, b"salt", &[7; 32]).is_err() && of(16385, b"salt", &[7; 32]).is_err());
    assert!(of(4096, b"", &[7; 32]).is_err() && of(4096, b"salt", &[7; 64]).is_err());
}
