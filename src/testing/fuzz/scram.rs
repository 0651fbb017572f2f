//! Fuzzes SCRAM authentication. The input is the client's two messages, separated by a line break. Only the messages
//! from the example in RFC 7677 have a valid proof.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_metadata::access::scram::{ClientFirstMessage, SaltedKeys, Scram};
use std::sync::LazyLock;

const BARE: &str = "n=user,r=rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

static KEYS: LazyLock<SaltedKeys> = LazyLock::new(|| {
    let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("it is base64");
    SaltedKeys::of_password(Scram::Sha256, "pencil", &salt)
});

pub(super) fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (first, last) = text.split_once('\n').unwrap_or((&text, ""));
    let finished = ClientFirstMessage::read(first).and_then(|read| {
        let (exchange, response) = read.challenge(KEYS.clone(), SERVER_NONCE);
        assert_eq!(response.matches(',').count(), 2, "a client adds no field to the challenge");
        exchange.finish(last)
    });
    assert_eq!(finished.is_ok(), first.strip_prefix("n,,") == Some(BARE) && last == LAST);
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let firsts = [format!("n,,{BARE}"), format!("y,a=user,{BARE},x=1"), "n,,n=a=2Cb=3D,r=x".into()];
    firsts.map(|first| format!("{first}\n{LAST}").into_bytes()).into()
}
