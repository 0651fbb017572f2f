use super::committed::extract_committed;
use super::properties::{jaas_options, parse};
use super::security::KafkaSecurityConfig;
use bytes::Bytes;
use duramen_log::batch::{self, BatchBuilder, BatchError, BatchLimits, Marker};
use duramen_model::{Chance, Header, Offset, Record, Timestamp};

const TRANSACTIONAL: u8 = 0x10;
const DELETE_HORIZON: u8 = 0x40;

/// Builds a batch that covers `span` offsets and has `count` records, whose values and timestamps equal their offsets.
fn batch_at(base: u64, count: u64, span: u64, producer: i64, flags: u8) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for offset in base..base + count.max(1) {
        builder
            .push(&Record::of_value(offset.to_string().into_bytes(), Timestamp(offset as i64)))
            .unwrap();
    }
    let mut bytes = builder.finish().unwrap().stamped(Offset(base), 3).into_bytes().to_vec();
    if count == 0 {
        bytes.truncate(batch::HEADER_BYTES);
        bytes[8..12].copy_from_slice(&49_u32.to_be_bytes());
        bytes[57..].fill(0);
    }
    bytes[22] |= flags;
    bytes[23..27].copy_from_slice(&(span as u32 - 1).to_be_bytes());
    bytes[43..51].copy_from_slice(&producer.to_be_bytes());
    bytes[51..57].fill(0);
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes
}

/// A model of a Kafka log. Each batch is stored with its end offset.
#[derive(Default)]
struct KafkaLogModel {
    batches: Vec<(u64, Vec<u8>)>,
    /// The first offset, producer id and marker offset of each aborted transaction.
    aborted: Vec<(i64, i64, u64)>,
    committed: Vec<u64>,
    end: u64,
}

impl KafkaLogModel {
    fn random(chance: &mut Chance) -> Self {
        let mut log = Self::default();
        let mut open = [const { Vec::<u64>::new() }; 3];
        for step in 0..43 {
            let producer = if step < 40 { chance.below(4) as usize } else { step - 40 };
            let base = log.end + chance.below(2);
            let bytes = match open.get_mut(producer) {
                Some(offsets) if step >= 40 || chance.below(3) == 0 => {
                    let producer_id = producer as i64;
                    let is_commit = chance.coin();
                    match std::mem::take(offsets) {
                        offsets if is_commit || offsets.is_empty() => log.committed.extend(offsets),
                        offsets => log.aborted.push((offsets[0] as i64, producer_id, base)),
                    }
                    log.end = base + 1;
                    let marker = Marker { producer_id, epoch: 0, number: 1, is_commit };
                    marker
                        .to_batch(Timestamp(0))
                        .unwrap()
                        .stamped(Offset(base), 3)
                        .into_bytes()
                        .to_vec()
                }
                offsets => {
                    let count = chance.below(4);
                    let horizon = DELETE_HORIZON * u8::from(chance.coin());
                    let flags = horizon | if offsets.is_some() { TRANSACTIONAL } else { 0 };
                    offsets.unwrap_or(&mut log.committed).extend(base..base + count);
                    log.end = base + count.max(1) + chance.below(2);
                    batch_at(base, count, log.end - base, producer as i64, flags)
                }
            };
            log.batches.push((log.end, bytes));
        }
        log.committed.sort_unstable();
        log
    }

    /// Simulates a Kafka fetch at offset `from`. Returns the first batch and up to `more` further bytes, along with the
    /// aborted transactions that end at or after `from`.
    fn fetch(&self, from: u64, more: usize) -> (Bytes, Vec<(i64, i64)>) {
        let rest: Vec<_> =
            self.batches.iter().filter(|(end, _)| *end > from).map(|it| &it.1[..]).collect();
        let bytes = rest.concat().into_iter().take(rest[0].len() + more).collect();
        (bytes, self.aborted.iter().filter(|it| it.2 >= from).map(|it| (it.0, it.1)).collect())
    }
}

#[test]
fn exactly_the_committed_records_are_kept_wherever_fetches_begin_and_end() {
    for seed in 0..300 {
        let chance = &mut Chance::new(seed);
        let log = KafkaLogModel::random(chance);
        let start = chance.below(log.end / 2);
        let mut next = Offset(start);
        let mut found = Vec::new();
        while next.0 < log.end {
            let (bytes, aborted) = log.fetch(next.0, chance.below(600) as usize);
            let kept = extract_committed(
                bytes,
                aborted,
                next..Offset(log.end),
                &BatchLimits::default(),
                false,
            )
            .unwrap();
            assert!(kept.next > next, "seed {seed}");
            next = kept.next;
            for one in kept.batches {
                let header = batch::verify_crc(&one).unwrap();
                assert!(
                    header.attributes & u16::from(DELETE_HORIZON) == 0 && !header.is_control(),
                    "seed {seed}"
                );
                for (offset, record) in
                    batch::records(one, BatchLimits::default()).map(Result::unwrap)
                {
                    assert_eq!(record.timestamp.0 as u64, offset.0, "seed {seed}");
                    assert_eq!(record.value.unwrap().0, offset.to_string(), "seed {seed}");
                    found.push(offset.0);
                }
                assert_eq!(
                    found.last(),
                    Some(&(header.next_offset().0 - 1)),
                    "seed {seed}: it ends at a record"
                );
            }
        }
        assert_eq!(
            found,
            Vec::from_iter(log.committed.into_iter().filter(|it| *it >= start)),
            "seed {seed}"
        );
    }
}

#[test]
fn old_formats_damage_and_large_batches_are_rejected_with_their_offset() {
    let error = |change: fn(&mut Vec<u8>), batch_bytes_max| {
        let mut second = batch_at(7, 9, 9, -1, 0);
        change(&mut second);
        let bytes = [batch_at(5, 2, 2, -1, 0), second].concat();
        let limits = BatchLimits { batch_bytes_max, ..BatchLimits::default() };
        let (offset, error) =
            extract_committed(bytes.into(), Vec::new(), Offset(5)..Offset(99), &limits, false)
                .unwrap_err();
        assert_eq!(offset, Offset(7));
        error
    };
    let old = |bytes: &mut Vec<u8>| {
        bytes.truncate(30);
        bytes[16] = 1;
    };
    assert_eq!(error(old, 1000), BatchError::UnsupportedMagic { magic: 1 });
    assert!(matches!(error(|bytes| bytes[70] ^= 1, 1000), BatchError::ChecksumMismatch { .. }));
    assert!(matches!(error(|_| {}, 100), BatchError::BatchTooLarge { .. }));
}

#[test]
fn properties_are_read_as_java_reads_them_from_utf8_and_utf16() {
    let text = "# a comment \\\n! another\n  security.protocol = sasl_plaintext \nsasl.mechanism:SCRAM-SHA-512\n\
        sasl.jaas.config x.ScramLoginModule required \\\n   username=j\\u00fcrgen \\\n   password = \"p;ä =\\\\\"#\";\n\
        client.id=tool\n";
    let utf16 =
        [0xff, 0xfe].into_iter().chain(text.encode_utf16().flat_map(u16::to_le_bytes)).collect();
    let latin: Vec<u8> = text.chars().map(|c| c as u8).collect();
    assert!(parse(&latin).unwrap_err().ends_with("save it as UTF-8"));
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
    for bytes in [text.into(), utf16, marked, text.replace('\n', "\r").into_bytes()] {
        let (security, unused) = KafkaSecurityConfig::of(parse(&bytes).unwrap()).unwrap();
        let login = security.login.unwrap();
        assert_eq!(
            (&*login.name, &*login.password, unused),
            ("jürgen", "p;ä =\"#", vec!["client.id".into()])
        );
        assert!(login.scram.is_some() && security.tls.is_none());
    }
}

#[test]
fn any_password_survives_both_layers_of_escapes() {
    let letters: Vec<char> = "ab \\\"';=:#\t\nü🦀".chars().collect();
    for seed in 0..300 {
        let chance = &mut Chance::new(seed);
        let password: String = (0..chance.below(12))
            .map(|_| letters[chance.below(letters.len() as u64) as usize])
            .collect();
        let entry = format!(
            "M required password=\"{}\";",
            password.replace('\\', "\\\\").replace('"', "\\\"")
        );
        let escaped: String = entry.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect();
        for value in [escaped, entry.replace('\\', "\\\\").replace('\n', "\\n")] {
            let read = parse(format!("k={value}\n").as_bytes()).unwrap();
            assert_eq!(jaas_options(&read["k"]).unwrap()["password"], password, "seed {seed}");
        }
    }
}

#[test]
fn comments_may_stand_between_any_two_tokens_of_a_jaas_entry() {
    let comments = ["/**/", "/* a=\"b; */", "// password='c'\n", "/*//*/", " "];
    let tokens = ["M", "required", "username", "=", "ada", "password", "=", "\"/*a//b*/\"", ";"];
    for seed in 0..300 {
        let mut chance = Chance::new(seed);
        let mut entry = String::new();
        for token in tokens {
            for _ in 0..=chance.below(2) {
                entry += comments[chance.below(comments.len() as u64) as usize];
            }
            entry += token;
        }
        let expected = [("username".into(), "ada".into()), ("password".into(), "/*a//b*/".into())];
        assert_eq!(jaas_options(&entry), Some(expected.into()), "seed {seed}: {entry}");
    }
}

#[test]
fn the_properties_of_librdkafka_give_a_login() {
    let text = "security.protocol=SASL_PLAINTEXT\nsasl.mechanisms=SCRAM-SHA-256\n\
        sasl.username=ada\nsasl.password=secret\n";
    let (security, unused) = KafkaSecurityConfig::of(parse(text.as_bytes()).unwrap()).unwrap();
    assert!(security.login.unwrap().scram.is_some() && unused.is_empty(), "{unused:?}");
}

#[test]
fn what_cannot_be_used_is_named_without_its_value() {
    for (text, named) in [
        ("security.protocol=SASL_SSL2", "PLAINTEXT, SSL"),
        ("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI", "Kerberos"),
        (
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=M required password=\"secret",
            "must have the form",
        ),
        ("security.protocol=SSL\nssl.truststore.location=Cargo.toml", "keytool -list -rfc"),
        ("password=secret\\u12", "line 1"),
    ] {
        let reason = parse(text.as_bytes()).and_then(KafkaSecurityConfig::of).unwrap_err();
        assert!(reason.contains(named) && !reason.contains("secret"), "{reason}");
    }
}

#[test]
fn invalid_bytes_of_header_keys_are_masked_on_request() {
    let record = |key: &str| Record {
        headers: ["größe", key].map(|key| Header { key: key.into(), value: None }).into(),
        ..Record::of_value(vec![0xff_u8], Timestamp(1))
    };
    let mut builder = BatchBuilder::new();
    builder.push(&record("first")).unwrap();
    builder.push(&record("a#b")).unwrap();
    let mut bytes = builder.finish().unwrap().stamped(Offset(5), 3).into_bytes().to_vec();
    let at = bytes.iter().rposition(|byte| *byte == b'#').unwrap();
    bytes[at] = 0xff;
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());

    let limits = BatchLimits::default();
    let extract = |masks| {
        extract_committed(bytes.clone().into(), Vec::new(), Offset(5)..Offset(7), &limits, masks)
    };
    extract(false).unwrap_err();
    let masked = extract(true).unwrap().batches.remove(0);
    let records: Vec<_> = batch::records(masked, limits).map(Result::unwrap).collect();
    assert_eq!(records, [(Offset(5), record("first")), (Offset(6), record("a?b"))]);
}
