//! `--decode`: converts keys and values from Confluent's wire format to JSON.

use duramen_commands::schema::RegistryClient;
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::{Failure, FailureClass};
use duramen_model::{Clock, Offset, Payload, Record, SystemClock};
use duramen_schemas::{DecodedPayload, Definition, Error, SchemaRecordDecoder};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time after which schemas that could not be fetched are requested again.
const SCHEMA_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of distinct notes about records that could not be decoded.
const NOTES_MAX: usize = 20;

/// The decoding results for a record's key and value. Each is `None` if the field is null or not in the wire format.
pub type DecodedKeyAndValue = [Option<DecodedPayload>; 2];

pub struct RegistryRecordDecoder {
    registry: RegistryClient,
    decoder: SchemaRecordDecoder,
    clock: SystemClock,
    /// The time of the last failure to fetch a schema.
    failed_at: Option<Duration>,
    /// The cached error from an unavailable registry. Lookups of other schema ids fail with it immediately, instead of
    /// each waiting for the registry.
    outage: Option<Error>,
    /// Whether a record has stayed encoded because of an outage.
    has_missed_schema: bool,
    reported_failures: BTreeSet<(&'static str, Option<u32>)>,
}

impl RegistryRecordDecoder {
    pub fn new(registry: RegistryClient) -> Self {
        let decoder = SchemaRecordDecoder::default();
        let clock = SystemClock::new();
        let reported_failures = BTreeSet::new();
        Self {
            registry,
            decoder,
            clock,
            failed_at: None,
            outage: None,
            has_missed_schema: false,
            reported_failures,
        }
    }

    /// Decodes a record's key and value in place. If the result is a JSON string, its surrounding quotes are removed. A
    /// field that cannot be decoded is left unchanged, and a note is printed for the first failure with each schema id.
    pub fn apply(
        &mut self,
        record: &mut Record,
        partition: u32,
        offset: Offset,
        progress: &ProgressLine,
    ) -> DecodedKeyAndValue {
        if self
            .failed_at
            .take_if(|at| self.clock.monotonic() > *at + SCHEMA_RETRY_INTERVAL)
            .is_some()
        {
            self.decoder.forget_failures();
            self.outage = None;
        }
        [("key", &mut record.key), ("value", &mut record.value)].map(|(part, payload)| {
            let decoded = self.decode(payload.as_ref()?);
            let (id, reason) = match &decoded {
                Some(DecodedPayload { json: Ok(json), .. }) => {
                    let text = serde_json::from_str::<String>(json).unwrap_or_else(|_| json.clone());
                    *payload = Some(text.into_bytes().into());
                    return decoded;
                }
                Some(DecodedPayload { id, json: Err(error) }) => (Some(*id), format!("schema {id}: {error}")),
                // Keys are often plain text, so a key without a schema id needs no note.
                None if part == "key" => return None,
                None => (None, "it does not begin with a schema's id".into()),
            };
            if self.reported_failures.len() < NOTES_MAX && self.reported_failures.insert((part, id)) {
                progress.note(&format!(
                    "the {part} at offset {offset} of partition {partition}, and others like it, are not decoded: {reason}"
                ));
            }
            decoded
        })
    }

    /// Fails if the registry could not be asked for a schema, so that records stayed encoded by chance.
    pub fn check_all_decoded(&self) -> Result<(), Failure> {
        if !self.has_missed_schema {
            return Ok(());
        }
        Err(Failure::new(
            FailureClass::Temporary,
            "some records were printed without being decoded",
        )
        .cause("the schema registry did not respond")
        .advice("repeat the command once `duramen cluster health` succeeds"))
    }

    /// Puts the JSON quotes back around a decoded string value if `produce --encode` would otherwise misread the
    /// printed line.
    pub fn quote_value(&self, record: &mut Record, decodings: &DecodedKeyAndValue) {
        let [_, Some(DecodedPayload { id, json: Ok(json) })] = decodings else { return };
        if json.starts_with('"')
            && let Some(schema) = self.decoder.schema(*id)
            && let Some(text) = record.value.as_deref().and_then(|it| str::from_utf8(it).ok())
            && schema.needs_quotes(text)
        {
            record.value = Some(json.clone().into_bytes().into());
        }
    }

    fn decode(&mut self, bytes: &Payload) -> Option<DecodedPayload> {
        let Self { registry, decoder, clock, failed_at, outage, has_missed_schema, .. } = self;
        decoder.decode(bytes, |id| {
            outage.clone().map_or(Ok(()), Err)?;
            let fetched = registry.get::<Definition>(&format!("/schemas/ids/{id}"));
            fetched.and_then(|definition| registry.parse_for_records(id, &definition)).map_err(
                |Failure { class, error, cause, .. }| {
                    let error = Error::new(
                        [Some(error), cause].into_iter().flatten().collect::<Vec<_>>().join(": "),
                    );
                    *failed_at = Some(clock.monotonic());
                    *outage = matches!(class, FailureClass::Temporary | FailureClass::Unavailable)
                        .then(|| error.clone());
                    *has_missed_schema |= outage.is_some();
                    error
                },
            )
        })
    }
}
