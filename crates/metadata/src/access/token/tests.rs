use super::*;

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn token_of(secret: &SigningKeys, terms: &RequiredTokenClaims) -> String {
    new_token(secret, "alice", terms, NOW, Duration::from_secs(60)).unwrap()
}

fn later(seconds: i64) -> Timestamp {
    Timestamp(NOW.0 + seconds * 1000)
}

#[test]
fn a_token_proves_its_subject_until_it_expires() {
    let terms = RequiredTokenClaims::default();
    for kind in [TokenSigningAlgorithm::EdDsa, TokenSigningAlgorithm::Hs256] {
        let secret = SigningKeys::generate(kind, "k1").unwrap();
        let keys = TokenKeys::read(&secret.for_nodes(), terms.clone()).unwrap();
        let token = token_of(&secret, &terms);
        let proven = keys.verify(&token, NOW).unwrap();
        assert_eq!((&*proven.subject, proven.until), ("alice", later(90)));
        assert_eq!(keys.verify(&token, later(89)), Ok(proven));
        assert_eq!(keys.verify(&token, later(90)), Err(TokenError::Expired));
        assert_eq!(keys.verify(&token, later(-31)), Err(TokenError::TooEarly));
        assert!(!format!("{keys:?}").contains(&token));
        let again = SigningKeys::read(&secret.text()).unwrap();
        assert!(keys.verify(&token_of(&again, &terms), NOW).is_ok());
    }
}

#[test]
fn keys_of_several_files_are_one_set_and_each_has_a_name_of_its_own() {
    let terms = RequiredTokenClaims::default();
    let secret = |kid: &str| SigningKeys::generate(TokenSigningAlgorithm::EdDsa, kid).unwrap();
    let old = secret("old");
    let new = secret("new");
    let tokens = [&old, &new].map(|secret| token_of(secret, &terms));
    let text = old.text();
    let both = SigningKeys::merge_sets(vec![old, new]).unwrap();
    let keys = TokenKeys::read(&both.for_nodes(), terms.clone()).unwrap();
    for token in &tokens {
        keys.verify(token, NOW).unwrap();
    }
    assert!(keys.verify(&token_of(&both, &terms), NOW).is_ok(), "the last one signs");
    let twice = vec![SigningKeys::read(&text).unwrap(), secret("old")];
    assert!(
        SigningKeys::merge_sets(twice).is_err_and(|error| error.to_string().contains("\"old\""))
    );
    let many = (0..=KEYS_MAX).map(|number| secret(&number.to_string())).collect();
    assert!(SigningKeys::merge_sets(many).is_err());
    for kid in ["", "a\nb", &"x".repeat(65)] {
        assert!(SigningKeys::generate(TokenSigningAlgorithm::EdDsa, kid).is_err(), "{kid:?}");
    }
}

#[test]
fn a_key_set_says_whether_it_can_sign_tokens() {
    let read = |text: &str| TokenKeys::read(text, RequiredTokenClaims::default()).unwrap();
    let pair = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    let shared = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "k2").unwrap();
    let can = |keys: TokenKeys| (keys.come_with_private_halves(), keys.hold_a_secret());
    assert_eq!(can(read(&pair.for_nodes())), (false, false));
    assert_eq!(can(read(&pair.text())), (true, false));
    assert_eq!(can(read(&shared.for_nodes())), (false, true));
}

#[test]
fn the_public_half_cannot_make_tokens() {
    let secret = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    let public = SigningKeys::read(&secret.for_nodes()).unwrap();
    assert!(
        new_token(&public, "alice", &RequiredTokenClaims::default(), NOW, Duration::from_secs(60))
            .is_err()
    );
}

#[test]
fn tokens_of_others_for_others_or_changed_prove_nothing() {
    let terms = RequiredTokenClaims::default();
    let secret = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    let keys = TokenKeys::read(&secret.for_nodes(), terms.clone()).unwrap();
    let other = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    assert_eq!(keys.verify(&token_of(&other, &terms), NOW), Err(TokenError::Signature));
    let renamed = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k2").unwrap();
    assert_eq!(keys.verify(&token_of(&renamed, &terms), NOW), Err(TokenError::UnknownKey));
    let theirs = RequiredTokenClaims { issuer: "mallory".into(), ..terms.clone() };
    assert_eq!(keys.verify(&token_of(&secret, &theirs), NOW), Err(TokenError::Issuer));
    let theirs = RequiredTokenClaims { audiences: vec!["another".into()], ..terms.clone() };
    assert_eq!(keys.verify(&token_of(&secret, &theirs), NOW), Err(TokenError::Audience));
    let token = token_of(&secret, &terms);
    for at in 0..token.len() {
        let mut changed = token.clone().into_bytes();
        changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
        let changed = String::from_utf8(changed).unwrap();
        // A changed token may still verify, because the last base64 character of a segment can contain unused bits.
        if let Ok(proven) = keys.verify(&changed, NOW) {
            assert_eq!(&*proven.subject, "alice");
        }
    }
    for odd in ["", ".", "..", "a.b.c", &"x".repeat(10_000)] {
        assert!(keys.verify(odd, NOW).is_err());
    }
}

#[test]
fn the_algorithm_is_the_keys_and_never_the_tokens() {
    use base64::Engine;
    let b64 = |text: &str| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(text);
    let terms = RequiredTokenClaims::default();
    let secret = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    let keys = TokenKeys::read(&secret.for_nodes(), terms.clone()).unwrap();
    let claims = token_of(&secret, &terms).split('.').nth(1).unwrap().to_owned();
    let none = format!("{}.{claims}.", b64(r#"{"alg":"none","kid":"k1"}"#));
    assert!(keys.verify(&none, NOW).is_err());
    // Reject an algorithm confusion attack, in which a token is signed with the public key as an HS256 secret.
    let public: serde_json::Value = serde_json::from_str(&secret.for_nodes()).unwrap();
    let x = public["keys"][0]["x"].as_str().unwrap();
    let confused = format!(r#"{{"keys":[{{"kid":"k1","kty":"oct","alg":"HS256","k":"{x}"}}]}}"#);
    let confused = token_of(&SigningKeys::read(&confused).unwrap(), &terms);
    assert_eq!(keys.verify(&confused, NOW), Err(TokenError::Algorithm));
    let no_kid = format!("{}.{claims}.AAAA", b64(r#"{"alg":"EdDSA"}"#));
    assert_eq!(keys.verify(&no_kid, NOW), Err(TokenError::UnknownKey));
}

#[test]
fn keys_are_changed_by_adding_the_new_one_first() {
    let terms = RequiredTokenClaims::default();
    let old = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "old").unwrap();
    let new = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "new").unwrap();
    let key = |secret: &SigningKeys| {
        let set: serde_json::Value = serde_json::from_str(&secret.for_nodes()).unwrap();
        set["keys"][0].to_string()
    };
    let both = format!(r#"{{"keys":[{},{}]}}"#, key(&old), key(&new));
    let both = TokenKeys::read(&both, terms.clone()).unwrap();
    assert!(both.verify(&token_of(&old, &terms), NOW).is_ok());
    assert!(both.verify(&token_of(&new, &terms), NOW).is_ok());
    let only_new = TokenKeys::read(&new.for_nodes(), terms.clone()).unwrap();
    assert_eq!(only_new.verify(&token_of(&old, &terms), NOW), Err(TokenError::UnknownKey));
    // A verified token remains valid as long as the key set contains the key that verified it.
    let proven = [&old, &new].map(|by| both.verify(&token_of(by, &terms), NOW).unwrap().key);
    assert_eq!(proven.map(|key| both.hold(&key)), [true, true]);
    assert_eq!(proven.map(|key| only_new.hold(&key)), [false, true]);
    let renewed = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "new").unwrap();
    let renewed = TokenKeys::read(&renewed.for_nodes(), terms.clone()).unwrap();
    assert!(!renewed.hold(&proven[1]), "another key of the same name");
    for odd in [
        "",
        "{}",
        r#"{"keys":[]}"#,
        r#"{"keys":[{"kid":"a","kty":"oct","alg":"HS256","k":"AAAA"}]}"#,
    ] {
        assert!(TokenKeys::read(odd, terms.clone()).is_err(), "{odd}");
    }
}

const SECRET: &[u8] = b"a secret of thirty-two bytes....";

/// Returns a key set with one HS256 secret, and a token signed with that secret. `members` has additional JSON fields
/// for the key.
fn foreign(members: &str, head: &str, claims: &str) -> (String, String) {
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let content = format!("{}.{}", encode(head.as_bytes()), encode(claims.as_bytes()));
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, SECRET);
    let signature = encode(ring::hmac::sign(&key, content.as_bytes()).as_ref());
    let keys = format!(r#"{{"keys":[{{"kty":"oct","k":"{}"{members}}}]}}"#, encode(SECRET));
    (keys, format!("{content}.{signature}"))
}

fn proven(keys: &str, token: &str) -> Result<VerifiedToken, TokenError> {
    TokenKeys::read(keys, RequiredTokenClaims::default()).unwrap().verify(token, NOW)
}

const HEAD: &str = r#"{"alg":"HS256","kid":"k1"}"#;

#[test]
fn claims_are_taken_in_every_form_that_the_standard_permits() {
    let until = |aud: &str, exp: &str, nbf: &str| {
        let claims =
            format!(r#"{{"sub":"alice","iss":"duramen","aud":{aud},"exp":{exp},"nbf":{nbf}}}"#);
        let (keys, token) = foreign(r#","kid":"k1""#, HEAD, &claims);
        proven(&keys, &token).map(|proven| proven.until.0 - NOW.0)
    };
    let exp = "1700000060";
    let nbf = "1700000000";
    assert_eq!(until(r#""duramen""#, exp, nbf), Ok(90_000));
    assert_eq!(until(r#"["other","duramen"]"#, exp, nbf), Ok(90_000), "several audiences");
    assert_eq!(until(r#"["duramen"]"#, "1700000060.25", "1.7e9"), Ok(90_250), "a fraction");
    assert_eq!(until(r#"["other"]"#, exp, nbf), Err(TokenError::Audience));
    assert_eq!(until("[]", exp, nbf), Err(TokenError::Audience));
    assert_eq!(until(r#""duramen""#, "1699999970.0", nbf), Err(TokenError::Expired));
    assert_eq!(until(r#""duramen""#, exp, "1700000030.5"), Err(TokenError::TooEarly));
    assert_eq!(until(r#""duramen""#, r#""1700000060""#, nbf), Err(TokenError::Unreadable));
}

const CLAIMS: &str = r#"{"sub":"alice","iss":"duramen","aud":"duramen","exp":1700000060}"#;

#[test]
fn a_token_that_demands_an_extension_is_refused() {
    let head = r#"{"alg":"HS256","kid":"k1","crit":["b64"],"b64":false}"#;
    let (keys, token) = foreign(r#","kid":"k1""#, head, CLAIMS);
    assert_eq!(proven(&keys, &token), Err(TokenError::Critical));
}

#[test]
fn a_key_without_a_name_or_an_algorithm_checks_tokens_and_foreign_keys_beside_it_are_left_out() {
    let unnamed = r#"{"alg":"HS256"}"#;
    for (members, head) in [
        (r#","kid":"k1""#, HEAD),
        (r#","alg":"HS256""#, HEAD),
        ("", HEAD),
        ("", unnamed),
        (r#","kid":"k1","use":"sig""#, HEAD),
    ] {
        let (keys, token) = foreign(members, head, CLAIMS);
        let others = r#"{"keys":[{"kty":"RSA","kid":"k1","alg":"RS256","n":"AQAB","e":"AQAB"},
            {"kty":"EC","crv":"P-256","x":"AA","y":"AA"},{"kty":"oct","kid":"short","k":"AAAA"},{"kty":7},"#;
        let keys = keys.replace(r#"{"keys":["#, others);
        let read = TokenKeys::read(&keys, RequiredTokenClaims::default()).unwrap();
        assert_eq!(&*read.verify(&token, NOW).unwrap().subject, "alice", "{members} {head}");
        assert_eq!(read.left_out().len(), 3, "{:?}", read.left_out());
    }
    let (keys, token) = foreign(r#","kid":"k1""#, unnamed, CLAIMS);
    assert_eq!(
        proven(&keys, &token),
        Err(TokenError::UnknownKey),
        "a named key is asked for by name"
    );
    for useless in [r#","alg":"HS512""#, r#","use":"enc""#] {
        let (keys, _) = foreign(useless, HEAD, CLAIMS);
        let error = TokenKeys::read(&keys, RequiredTokenClaims::default()).unwrap_err().to_string();
        assert!(error.contains("is not for Ed25519"), "{error}");
    }
}

#[test]
fn an_ed25519_key_goes_by_both_names_of_its_algorithm() {
    let terms = RequiredTokenClaims::default();
    let secret = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    let keys = secret.for_nodes().replace("EdDSA", "Ed25519");
    let keys = TokenKeys::read(&keys, terms.clone()).unwrap();
    assert!(keys.verify(&token_of(&secret, &terms), NOW).is_ok());
    // Sign another token with the same key, but name the algorithm `Ed25519`, the newer name for `EdDSA`.
    let set: serde_json::Value = serde_json::from_str(&secret.text()).unwrap();
    let seed = URL_SAFE_NO_PAD.decode(set["keys"][0]["d"].as_str().unwrap()).unwrap();
    let pair = Ed25519KeyPair::from_seed_unchecked(&seed).unwrap();
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let head = encode(br#"{"alg":"Ed25519","kid":"k1"}"#);
    let content = format!("{head}.{}", encode(CLAIMS.as_bytes()));
    let token = format!("{content}.{}", encode(pair.sign(content.as_bytes()).as_ref()));
    assert_eq!(&*keys.verify(&token, NOW).unwrap().subject, "alice");
}

/// The keys and signatures in this test were generated with OpenSSL.
#[test]
fn an_id_or_logout_token_is_no_access_token() {
    let outcome = |typ: &str, more_claims: &str| {
        let head = format!(r#"{{"alg":"HS256","typ":"{typ}"}}"#);
        let (keys, token) = foreign("", &head, &CLAIMS.replace('}', &format!("{more_claims}}}")));
        proven(&keys, &token).err()
    };
    for (typ, claims) in [("JWT", r#","typ":"Bearer""#), ("at+jwt", r#","token_use":"access""#)] {
        assert_eq!(outcome(typ, claims), None);
    }
    for (typ, claims) in [
        ("logout+jwt", ""),
        ("application/Logout+JWT", ""),
        ("JWT", r#","typ":"ID""#),
        ("JWT", r#","token_use":"id""#),
        ("JWT", r#","at_hash":"x""#),
        ("JWT", r#","events":{}"#),
    ] {
        assert_eq!(outcome(typ, claims), Some(TokenError::NoAccessToken), "{typ} {claims}");
    }
}

#[test]
fn a_providers_account_has_a_prefix_also_if_its_keys_come_from_a_file() {
    let secret = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    let terms = RequiredTokenClaims { issuer: "https://login".into(), ..Default::default() };
    let keys = TokenKeys::read(&secret.for_nodes(), terms.clone()).unwrap();
    let verified = keys.verify(&token_of(&secret, &terms), NOW).unwrap();
    assert_eq!(
        (&*verified.subject, verified.released_subject),
        ("oidc:alice", Some("alice".into()))
    );
}

#[test]
fn tokens_of_identity_providers_are_verified() {
    const MODULUS: &str = "udG5zdbqGcEdqmF8-z13V4KenS-VeotVft23m_i2qd_D7OyObb-JLYudNgBxBGFxkr6zswPnxuB15aWP3ioTkkbrbj\
        lUkvBDh9lE7pn9nKd7DZT6BPitG99a5cKl1cbzjnKjSQ5pccRuwzJ4O1pincX1EWBiFlUy-o_9pjQ7NeNgrXi_g2Qt\
        iW7GpE8_JcXQFvlVtuenafXyzgtO-KTqO6z8MF6Zr2aLKTXq0ocR7XKPLO2ULcuiNGjYSyaXqXvfNhvpOfUz9kzRaX\
        cD9zDpvsgHdImjvOiclmWuUMT9-PRiefqzra47QnlYKHYNFR9zUTiIVY67dV6U6ss8DJQOqw";
    const RS256: &str = "eyJhbGciOiJSUzI1NiIsImtpZCI6InIifQ.eyJzdWIiOiJhbGljZSIsImlzcyI6ImR1cmFtZW4iLCJhdWQiOiJkdXJ\
        hbWVuIiwiZXhwIjoxNzAwMDAwMDYwfQ.YrO2KbncK5ic49KB0JQDy8edxM59zb77QJf6CK83l9hB4K2x_79QyA1r6L\
        rt9n3JBuRblOOr982tenh48LIVdjp4AiPVXmKcQX7cG5BojkKSDn-wGGtj4Uf0RofjLvVJT7GU6fAZch_9NgATPAM_\
        aXu5rKodwrwzb7tfmm2s9JNhJb2_GBVALw7xH3Bu7jVuQR_wFzlBLxvEjPHEXrca_e8El39GTtx8nZITVhp2qqTCni\
        lVopawc8Pl0H8vKrOAjR6voo5BtHUHbFmm2cWbYgMfr40-ErIlKURReA75joPFyW3AsMUURHcJNtEcsapq_sa-wV5P\
        KNkOPCp-Xlu_8g";
    const ES256: &str = "eyJhbGciOiJFUzI1NiIsImtpZCI6ImUifQ.eyJzdWIiOiJhbGljZSIsImlzcyI6ImR1cmFtZW4iLCJhdWQiOiJkdXJ\
        hbWVuIiwiZXhwIjoxNzAwMDAwMDYwfQ._gZghRQNyxpDWMbvyU-AXMcNSO66HCwKGil7E2J5pDcgnqAZbMY_qDzKH-\
        17w2ZPo94u3X9GyxE4AOqIfCY_vw";
    let x = "Ce1EEiQ5bmWFejIrRs9wH0C8-ysBxqAdxErL3GuZdIo";
    let y = "3J54ozKd4CY7HblmxOGciEY7rs5xGOHzWWHE66SCf4c";
    let text = format!(
        r#"{{"keys":[{{"kty":"RSA","kid":"r","use":"sig","n":"{MODULUS}","e":"AQAB"}},
            {{"kty":"EC","kid":"e","alg":"ES256","crv":"P-256","x":"{x}","y":"{y}"}}]}}"#
    );
    let terms = RequiredTokenClaims::default();
    let set = SigningKeys::read(&text).unwrap();
    assert!(new_token(&set, "alice", &terms, NOW, Duration::ZERO).is_err());
    let keys = TokenKeys::read(&set.for_nodes(), terms).unwrap();
    for (token, kid) in [(RS256, "r"), (ES256, "e")] {
        assert!(is_token(token));
        assert_eq!(&*keys.verify(token, NOW).unwrap().subject, "alice");
        let [head, claims, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!() };
        let other = URL_SAFE_NO_PAD.encode(CLAIMS.replace("alice", "root"));
        let forged = format!("{head}.{other}.{signature}");
        assert_eq!(keys.verify(&forged, NOW), Err(TokenError::Signature));
        // A public key must not be accepted as a shared secret.
        let head = URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"HS256","kid":"{kid}"}}"#));
        let confused = format!("{head}.{claims}.{signature}");
        assert_eq!(keys.verify(&confused, NOW), Err(TokenError::Algorithm));
    }
    assert!(!is_token("correct.horse.battery"));

    // Some providers keep the sign byte of the modulus, or pad their base64.
    let signed = [vec![0], URL_SAFE_NO_PAD.decode(MODULUS).unwrap()].concat();
    let padded = base64::engine::general_purpose::URL_SAFE.encode(signed);
    let verified = proven(&text.replace(MODULUS, &padded), RS256).unwrap();
    assert!(keys.hold(&verified.key));
}

#[test]
fn a_token_beyond_the_limit_is_called_too_long() {
    let secret = SigningKeys::generate(TokenSigningAlgorithm::EdDsa, "k1").unwrap();
    let keys = TokenKeys::read(&secret.for_nodes(), RequiredTokenClaims::default()).unwrap();
    let error = keys.verify(&"a".repeat(TOKEN_BYTES_MAX + 1), NOW).unwrap_err();
    assert!(error.to_string().contains("too long: at most 16384 bytes"), "{error}");
}

#[test]
fn a_token_with_200_groups_is_accepted() {
    let mut claims: serde_json::Value = serde_json::from_str(CLAIMS).unwrap();
    claims["groups"] = vec!["3f2504e0-4f89-41d3-9a0c-0305e82c3301"; 200].into();
    claims["other"] = "x".repeat(2000).into();
    let (keys, token) = foreign(r#","kid":"k1""#, HEAD, &claims.to_string());
    assert_eq!(&*proven(&keys, &token).unwrap().subject, "alice");
}

#[test]
fn the_error_names_a_missing_claim() {
    for name in ["sub", "iss", "aud", "exp"] {
        let (keys, token) = foreign(r#","kid":"k1""#, HEAD, &CLAIMS.replace(name, "other"));
        let error = proven(&keys, &token).unwrap_err().to_string();
        assert!(error.contains(&format!("has no claim {name:?}")), "{error}");
    }
}

#[test]
fn the_error_names_an_unsupported_algorithm_although_its_key_was_ignored() {
    for name in ["PS256", "RS512", "ES384", "none"] {
        let head = format!(r#"{{"alg":"{name}","kid":"ignored"}}"#);
        let (keys, token) = foreign(r#","kid":"k1""#, &head, CLAIMS);
        assert_eq!(proven(&keys, &token), Err(TokenError::UnsupportedAlgorithm), "{name}");
    }
}
