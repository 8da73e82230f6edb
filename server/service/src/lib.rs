//! The service layer between the replica and the client protocols.

mod audit;
pub mod connection;
pub mod counters;
pub mod edge;
pub mod inbox;
pub mod listener;
pub mod login;
pub mod queries;
pub mod requests;
pub mod socket;
pub mod wire;
