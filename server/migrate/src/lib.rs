//! `holdfast import` and `holdfast export`: move data between holdfast and etcd.
//!
//! Both commands are clients of the native protocol, so the cluster needs no etcd port for them.

mod etcd_client;
pub mod export;
pub mod import;
