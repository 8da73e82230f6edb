//! The service layer between the replica and the client protocols.

mod admission;
mod audit;
pub mod authenticator;
mod authorizer;
mod budget;
pub mod clients;
mod connection_slots;
pub mod counters;
mod dispatcher;
mod handle;
pub mod inbox;
pub mod listener;
pub mod native;
pub mod queries;
pub mod requests;
pub mod sink;
pub mod socket;
