//! The limits of a node with the default settings, for a front end without a node.

use duramen::frontends::grpc::RpcLimits;
use duramen::frontends::http::HttpLimits;
use duramen::frontends::kafka::KafkaLimits;
use duramen::ops::settings::Settings;
use duramen::ports::port_limits;

pub fn rpc_limits() -> RpcLimits {
    port_limits::rpc(&Settings::default())
}

pub fn http_limits() -> HttpLimits {
    port_limits::http(&Settings::default())
}

/// Creates no topics: the partitions in memory do not follow the catalogue.
pub fn kafka_limits() -> KafkaLimits {
    KafkaLimits { creates_topics: false, ..port_limits::kafka(&Settings::default()) }
}
