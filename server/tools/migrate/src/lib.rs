//! `holdfast import` and `holdfast export`: move data from etcd or ZooKeeper, and to etcd.
//!
//! Both commands are clients of the native protocol, so the cluster needs no other port for them.

mod connect;
mod etcd_client;
pub mod export;
pub mod import;
mod password;
mod timing;
mod zookeeper_client;
