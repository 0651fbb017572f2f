//! The network protocols: generated protobuf types, conversions to the model, connections between nodes.
//!
//! Generated code is in [`pb`]; the modules beside it convert it to types of the model.

#[doc(hidden)]
pub mod codec;
pub mod convert;
#[doc(hidden)]
pub mod dial;
#[doc(hidden)]
pub mod notes;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod plugin;
#[doc(hidden)]
pub mod read_ahead;
mod revocable;
pub(crate) mod tls_rejection;

/// Generated from `proto/`.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod pb {
    /// The book's interface.
    pub mod log {
        /// `log.v1`
        pub mod v1 {
            tonic::include_proto!("log.v1");
        }
    }
    /// duramen's own interface.
    pub mod duramen {
        /// What plugins serve.
        pub mod plugin {
            /// `duramen.plugin.v1`
            pub mod v1 {
                tonic::include_proto!("duramen.plugin.v1");
            }
        }
        /// `duramen.v1`
        pub mod v1 {
            tonic::include_proto!("duramen.v1");
            include!(concat!(env!("OUT_DIR"), "/peer/duramen.v1.rs"));
        }
    }
    /// What a node serves of `proto/`, as an encoded `FileDescriptorSet`, for reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
}
