//! The supervised components that make a node of its actors. Each follows the catalogue, and keeps one part of the node
//! in line with it. Internal to duramen.
//!
//! Start reading at [`replicas`], which starts and stops partitions, and then at [`hosting`], which runs services on them.

pub mod clustering;
pub mod hosting;
pub mod integrity;
pub mod memory;
pub mod mirror;
pub mod replicas;
pub mod security;
pub mod transactions;
pub mod tree;
