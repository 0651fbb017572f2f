//! The maximum message size that a client declares it accepts.
//!
//! By default, gRPC clients reject messages above 4 MiB, and gRPC does not tell the server about that limit. A client
//! can therefore send its limit as metadata. If a record is too large, the node then returns an error with the record's
//! offset and the offset to continue from, which is more useful than the gRPC library's generic error.

use duramen_client::wire::convert::MESSAGE_BYTES_MAX_KEY;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use prost::Message;
use tonic::metadata::MetadataMap;

/// The maximum size of a response excluding its stored batches, in bytes.
const ENVELOPE_BYTES_MAX: usize = 48;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientMessageSizeLimit {
    bytes_max: usize,
}

impl ClientMessageSizeLimit {
    /// Reads the limit from a call's metadata. Without one, messages of any size are sent.
    ///
    /// # Errors
    /// Fails if the metadata value is not a number of bytes.
    pub fn of(metadata: &MetadataMap) -> Result<Self, Refusal> {
        let Some(value) = metadata.get(MESSAGE_BYTES_MAX_KEY) else {
            return Ok(Self { bytes_max: usize::MAX });
        };
        let bytes_max = value.to_str().ok().and_then(|text| text.parse().ok());
        let wrong =
            || Refusal::invalid(format!("{MESSAGE_BYTES_MAX_KEY} is not a number of bytes"));
        bytes_max.map(|bytes_max| Self { bytes_max }).ok_or_else(wrong)
    }

    /// Returns how many bytes of stored batches fit into a response.
    pub fn batches_bytes_max(self) -> usize {
        self.bytes_max.saturating_sub(ENVELOPE_BYTES_MAX)
    }

    /// Checks that `message` fits the client's size limit. `offset` is the offset of its record, for use in the error.
    ///
    /// # Errors
    /// Fails if the message exceeds the limit.
    pub fn check(self, offset: u64, message: &impl Message) -> Result<(), Refusal> {
        let Self { bytes_max } = self;
        if bytes_max == usize::MAX {
            return Ok(());
        }
        let bytes = message.encoded_len();
        if bytes <= bytes_max {
            return Ok(());
        }
        Err(Refusal::message_too_large(format!(
            "the record at offset {offset} takes a message of {bytes} bytes, and this client \
             accepts {bytes_max} at most: raise its limit for received messages, or continue at \
             offset {}",
            offset + 1
        )))
    }

    /// Removes decoded records from the end of a response until it fits the client's size limit. A response of stored
    /// batches is not shortened, because the limit was already applied when they were read.
    ///
    /// # Errors
    /// Fails if a single record or stored batch exceeds the limit.
    pub fn fit(self, response: &mut pb::FetchResponse) -> Result<(), Refusal> {
        let Self { bytes_max } = self;
        if bytes_max == usize::MAX {
            return Ok(());
        }
        while response.records.len() > 1 && response.encoded_len() > bytes_max {
            response.records.truncate(response.records.len() / 2);
            if let Some(last) = response.records.last() {
                response.next_offset = last.offset + 1;
            }
        }
        let bytes = response.encoded_len();
        if response.batches.is_empty() || bytes <= bytes_max {
            let first = response.records.first().map(|record| record.offset);
            return self.check(first.unwrap_or(response.base_offset), response);
        }
        Err(Refusal::message_too_large(format!(
            "the stored batch at offset {} takes a message of {bytes} bytes, and this client \
             accepts {bytes_max} at most: raise its limit for received messages, or ask for \
             decoded records (FETCH_FORMAT_RECORDS), which come in smaller messages",
            response.base_offset
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use tonic::Code;

    fn limit(value: &str) -> Result<ClientMessageSizeLimit, Refusal> {
        let mut metadata = MetadataMap::new();
        metadata.insert(MESSAGE_BYTES_MAX_KEY, value.parse().unwrap());
        ClientMessageSizeLimit::of(&metadata)
    }

    fn response(sizes: &[usize]) -> pb::FetchResponse {
        let records = sizes.iter().zip(5..).map(|(size, offset)| pb::Record {
            value: Some(Bytes::from(vec![0; *size])),
            offset,
            ..Default::default()
        });
        let next_offset = 5 + sizes.len() as u64;
        let records = records.collect();
        pb::FetchResponse { base_offset: 5, next_offset, records, ..Default::default() }
    }

    #[test]
    fn a_client_that_names_no_limit_gets_every_message() {
        let mut large = response(&[5 << 20]);
        assert_eq!(
            ClientMessageSizeLimit::of(&MetadataMap::new()).unwrap().fit(&mut large),
            Ok(())
        );
        assert!(limit("much").is_err() && limit("-1").is_err());
    }

    #[test]
    fn a_response_is_shortened_to_what_the_client_takes_and_goes_on_behind_it() {
        let mut shortened = response(&[100; 100]);
        limit("1000").unwrap().fit(&mut shortened).unwrap();
        let left = shortened.records.len() as u64;
        assert!(left > 1 && shortened.encoded_len() <= 1000);
        assert_eq!(shortened.next_offset, 5 + left);
    }

    #[test]
    fn a_record_that_the_client_cannot_take_is_named_with_the_way_past_it() {
        let refused = limit("4194304").unwrap().fit(&mut response(&[5 << 20, 1])).unwrap_err();
        let text = refused.message();
        assert!(text.contains("offset 5") && text.contains("continue at offset 6"), "{text}");
        assert_eq!(tonic::Status::from(refused).code(), Code::ResourceExhausted);
        let batches = Bytes::from(vec![0; 2000]);
        let mut stored = pb::FetchResponse { batches, ..response(&[]) };
        let refused = limit("1000").unwrap().fit(&mut stored).unwrap_err();
        assert!(refused.message().contains("FETCH_FORMAT_RECORDS"), "{}", refused.message());
    }
}
