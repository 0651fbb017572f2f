//! The network protocols: generated protobuf types, conversions to the model, connections between nodes.
//!
//! Generated code is in [`pb`]; the modules beside it convert it to types of the model.

#[doc(hidden)]
pub mod codec;
pub mod convert;
#[doc(hidden)]
pub mod dial;
mod fallback;
#[doc(hidden)]
pub mod http2_settings;
mod monitored;
#[doc(hidden)]
pub mod notes;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod plugin;
#[doc(hidden)]
pub mod read_ahead;
mod revocable;
mod timeout_backoff;
pub(crate) mod tls_rejection;
mod unary;

/// The name under which the gRPC health service reports whether a node is ready and has caught up since it started.
#[doc(hidden)]
pub const CAUGHT_UP_SERVICE: &str = "caught_up";

/// Generated from `proto/`.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod pb {
    /// The proglog API.
    pub mod log {
        /// The generated code for the protobuf package `log.v1`.
        pub mod v1 {
            include!("generated/log.v1.rs");
        }
    }
    /// duramen's own interface.
    pub mod duramen {
        /// The API that plugins implement.
        pub mod plugin {
            /// The generated code for the protobuf package `duramen.plugin.v1`.
            pub mod v1 {
                include!("generated/duramen.plugin.v1.rs");
            }
        }
        /// The generated code for the protobuf package `duramen.v1`.
        pub mod v1 {
            include!("generated/duramen.v1.rs");
            include!("generated/duramen.v1.peer.rs");
        }
    }
    /// The services of `proto/` that a node serves, as an encoded `FileDescriptorSet` for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");
}
