//! Checks at compile time that the public paths of `tls` in release 0.1.1 still resolve.

fn root() {
    use tls::{
        Arrival, Callers, CertificateDer, Connector, FileError, IdentityFiles, Port, Stream,
        certificates, is_for, refusal,
    };
    associated! { Connector: new connect }
    fields! { FileError: path problem }
    fields! { IdentityFiles: cert key }
    variants! { Arrival: Taken(0) Bare(0) }
    variants! { Callers: Anyone Clients(0) Certified(0) Peers(0) }
    associated! { Port: new accept }
    variants! { Stream: Plain(0) Tls(0) }
    associated! { Stream: socket move_here certificate }
}
