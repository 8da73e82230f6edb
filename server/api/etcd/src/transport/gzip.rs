//! Compresses and decompresses gRPC messages, in steps between which other tasks run.

use std::io::{Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use tokio::task::yield_now;

use super::outgoing::Message;
use crate::memory::Memory;
use crate::message::Frame;
use crate::status::{Code, Status};

/// A smaller message is sent uncompressed, which gRPC allows, because it would hardly shrink.
const COMPRESSED_BYTES_MIN: usize = 1 << 10;
/// The uncompressed bytes of one step.
const STEP_BYTES: usize = 32 << 10;
/// The memory of the library's tables and buffers.
const ENCODER_BYTES: usize = 384 << 10;
const DECODER_BYTES: usize = 64 << 10;

/// Decompresses a request. Fails as soon as the result exceeds `bytes_max` or the memory budget.
pub(super) async fn decompress(
    message: &[u8],
    bytes_max: usize,
    memory: &Arc<Memory>,
) -> Result<Bytes, Status> {
    let mut charges = vec![memory.reserve(DECODER_BYTES)?, memory.reserve(message.len())?];
    let (mut decoder, mut plain) = (MultiGzDecoder::new(message), Vec::new());
    loop {
        if plain.capacity() - plain.len() < STEP_BYTES {
            let growth = plain.capacity().max(STEP_BYTES);
            charges.push(memory.reserve(growth)?);
            plain.reserve_exact(plain.capacity() - plain.len() + growth);
        }
        let step = decoder.by_ref().take(STEP_BYTES as u64).read_to_end(&mut plain);
        let step = step.map_err(|error| {
            Status::new(Code::Internal, format!("grpc: failed to decompress the message: {error}"))
        })?;
        if plain.len() > bytes_max {
            let text =
                format!("grpc: received message after decompression larger than max {bytes_max}");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        if step < STEP_BYTES {
            return Ok(plain.into_boxed_slice().into());
        }
        yield_now().await;
    }
}

/// Compresses a response, unless it is small or the memory budget has no room for that.
pub(super) async fn compress(frame: Frame, memory: &Arc<Memory>) -> Message {
    const INFALLIBLE: &str = "writing to a vector cannot fail";
    let plain_bytes = frame.len();
    let reserve = || memory.reserve(ENCODER_BYTES + 2 * plain_bytes).ok();
    let Some(_charge) = (plain_bytes >= COMPRESSED_BYTES_MIN).then(reserve).flatten() else {
        return frame.into();
    };
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    for (index, step) in frame.into_bytes().chunks(STEP_BYTES).enumerate() {
        if index > 0 {
            yield_now().await;
        }
        encoder.write_all(step).expect(INFALLIBLE);
    }
    let frame = Frame::Whole(encoder.finish().expect(INFALLIBLE).into_boxed_slice().into());
    Message { frame, plain_bytes, is_compressed: true }
}
