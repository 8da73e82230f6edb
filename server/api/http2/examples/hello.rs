//! A server with blocking sockets that answers every request with `hello`, for conformance suites.
//!
//! Usage: `hello 127.0.0.1:8080`

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use bytes::{Buf, BytesMut};
use http2::{Connection, Event, Field, Limits, StreamId};

fn main() -> io::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    for socket in TcpListener::bind(address)?.incoming() {
        let socket = socket?;
        thread::spawn(move || serve(&socket).inspect_err(|error| eprintln!("{error}")));
    }
    Ok(())
}

fn serve(mut socket: &TcpStream) -> io::Result<()> {
    let mut connection = Connection::new(Limits { streams_max: 100, ..Limits::default() });
    let (mut input, mut buffer) = (BytesMut::new(), [0; 16 << 10]);
    // The rest of each response body, which waits for a send window.
    let mut bodies: BTreeMap<StreamId, &[u8]> = BTreeMap::new();
    loop {
        let received = receive(&mut connection, &mut input, &mut bodies);
        bodies.retain(|&stream, body| {
            let (part, rest) = body.split_at(body.len().min(connection.send_capacity(stream)));
            connection.send_data(stream, part, rest.is_empty());
            *body = rest;
            connection.is_open(stream)
        });
        io::copy(&mut connection.output().reader(), &mut socket)?;
        if let Err(error) = received {
            // Closing a socket with unread input would discard the GOAWAY frame.
            socket.shutdown(Shutdown::Write)?;
            io::copy(&mut socket, &mut io::sink())?;
            return Err(io::Error::other(error));
        }
        match socket.read(&mut buffer)? {
            0 => return Ok(()),
            bytes => input.extend_from_slice(&buffer[..bytes]),
        }
    }
}

fn receive(
    connection: &mut Connection,
    input: &mut BytesMut,
    bodies: &mut BTreeMap<StreamId, &[u8]>,
) -> Result<(), http2::Error> {
    while let Some(event) = connection.next_event(input)? {
        if let Event::Data { stream, data, .. } = &event {
            connection.release(*stream, data.len());
        }
        if let Event::Request { stream, is_end: true } | Event::Data { stream, is_end: true, .. } =
            event
        {
            connection.send_headers(stream, &[Field::indexed(b":status", b"200")], false);
            bodies.insert(stream, b"hello");
        }
    }
    Ok(())
}
