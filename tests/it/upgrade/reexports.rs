// Items that 0.3.0 (f550718c) released only indirectly: through a re-exported module or crate, or as the type of a
// setting. This file only has to compile.

#![allow(unused_imports, reason = "these paths only have to exist")]

use duramen::log::batch::Producers as _;
use duramen::node::peers::{KnownMembers as _, TellReplicas as _};
use duramen::ops::settings::{KafkaAddr, WhenUnavailable as _};
use duramen::wire::client::model::escape::is_odd as _;
use duramen::wire::client::model::{LogThrottle, unmarked as _};

#[allow(dead_code, reason = "these functions only have to exist")]
fn released_methods() {
    let _ = (KafkaAddr::wanted, LogThrottle::tell, LogThrottle::take);
}
