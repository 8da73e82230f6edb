//! Watch streams.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader};
use crate::watch::Watch;
use crate::{frame, kind};

/// A request that opens or controls watch streams.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StreamRequest {
    /// Opens a stream, whose ID is the ID of this request.
    ///
    /// The first response is the one that [`Request::Watch`](crate::Request::Watch) would get. The
    /// node then sends further [`Response::Events`](crate::Response::Events) under the same ID,
    /// until the client cancels the stream or the node ends it with an error.
    Open(Watch),
    /// Ends a stream. Answered with [`StreamResponse::Canceled`], also if the stream is not open.
    Cancel {
        /// The ID of the request that opened the stream.
        stream: u64,
    },
    /// Requests a progress report for the watch streams that are already open on this connection.
    /// The response, [`StreamResponse::Progress`], gives a revision up to which they have all sent
    /// their events.
    Progress,
}

/// The response to a [`StreamRequest`] other than `Open`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StreamResponse {
    /// The watch stream is canceled. No frame of that stream follows this response.
    Canceled,
    /// A progress report. Before this response, the connection's watch streams have sent all their
    /// events up to `revision`.
    Progress {
        /// The revision that the streams have reached. It is as current as a linearizable read.
        revision: u64,
    },
}

impl StreamRequest {
    /// Returns whether frames of type `kind` are decoded by [`StreamRequest::decode`].
    pub const fn has_kind(kind: u8) -> bool {
        matches!(kind, kind::WATCH_OPEN | kind::WATCH_CANCEL | kind::WATCH_PROGRESS)
    }

    /// Returns the request's frame type.
    pub fn kind(&self) -> u8 {
        match self {
            StreamRequest::Open(_) => kind::WATCH_OPEN,
            StreamRequest::Cancel { .. } => kind::WATCH_CANCEL,
            StreamRequest::Progress => kind::WATCH_PROGRESS,
        }
    }

    /// Appends this request to `out` as a complete frame.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        frame::encode(self.kind(), request_id, out, |out| match self {
            StreamRequest::Open(watch) => watch.encode_body(out),
            StreamRequest::Cancel { stream } => out.put_u64_le(*stream),
            StreamRequest::Progress => {}
        });
    }

    /// Decodes a request from the body of a frame of type `kind`.
    pub fn decode(kind: u8, body: Bytes) -> Result<StreamRequest, DecodeError> {
        let mut reader = Reader::new(body);
        let request = match kind {
            kind::WATCH_OPEN => StreamRequest::Open(Watch::read(&mut reader)?),
            kind::WATCH_CANCEL => StreamRequest::Cancel { stream: reader.u64("stream")? },
            kind::WATCH_PROGRESS => StreamRequest::Progress,
            _ => return Err(DecodeError::UnknownKind { kind }),
        };
        reader.finish()?;
        Ok(request)
    }
}

impl StreamResponse {
    /// Returns whether frames of type `kind` are decoded by [`StreamResponse::decode`].
    pub const fn has_kind(kind: u8) -> bool {
        matches!(kind, kind::WATCH_CANCELED | kind::WATCH_PROGRESSED)
    }

    /// Returns the response's frame type.
    pub fn kind(&self) -> u8 {
        match self {
            StreamResponse::Canceled => kind::WATCH_CANCELED,
            StreamResponse::Progress { .. } => kind::WATCH_PROGRESSED,
        }
    }

    /// Appends this response to `out` as a complete frame.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        frame::encode(self.kind(), request_id, out, |out| match self {
            StreamResponse::Canceled => {}
            StreamResponse::Progress { revision } => out.put_u64_le(*revision),
        });
    }

    /// Decodes a response from the body of a frame of type `kind`.
    pub fn decode(kind: u8, body: Bytes) -> Result<StreamResponse, DecodeError> {
        let mut reader = Reader::new(body);
        let response = match kind {
            kind::WATCH_CANCELED => StreamResponse::Canceled,
            kind::WATCH_PROGRESSED => {
                StreamResponse::Progress { revision: reader.u64("revision")? }
            }
            _ => return Err(DecodeError::UnknownKind { kind }),
        };
        reader.finish()?;
        Ok(response)
    }
}
