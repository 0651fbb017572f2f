//! The limits of a node with the default settings, for a front end without a node.

use duramen::ports::port_limits;
use duramen_frontends::grpc::RpcLimits;
use duramen_frontends::http::HttpLimits;
use duramen_frontends::kafka::KafkaLimits;
use duramen_ops::settings::Settings;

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
