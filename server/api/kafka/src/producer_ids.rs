//! `InitProducerId`: gives an idempotent producer its ID.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use protocol::{LogAction, LogRetention, LogWrite};
use service::Topics;

use crate::client::Client;
use crate::failure::Failure;
use crate::own_logs;

/// An ID is the position of an empty message in this log. No position is ever assigned twice.
const LOG: &str = "@producer-ids";
const RETENTION: LogRetention = LogRetention { age_ms: 0, bytes: 4 << 10 };

/// A producer that had an ID gets a new one, as from Kafka.
pub(crate) async fn init_producer_id(
    client: &mut Client,
    request: &InitProducerIdRequest,
) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    let is_half_set = (*request.producer_id == -1) != (request.producer_epoch == -1);
    let error = match &request.transactional_id {
        id if is_half_set || id.as_ref().is_some_and(|it| it.is_empty()) => {
            ResponseError::InvalidRequest
        }
        Some(_) => ResponseError::TransactionalIdAuthorizationFailed,
        None => match next_id(client).await {
            Ok(id) => return response.with_producer_id(ProducerId(id.cast_signed())),
            // Producers give up after most other errors, even if the disk is only full for a while.
            Err(_) => ResponseError::CoordinatorLoadInProgress,
        },
    };
    response.with_error_code(error.code()).with_producer_epoch(-1)
}

async fn next_id(client: &mut Client) -> Result<u64, Failure> {
    let service = &client.broker.service;
    let is_new = Topics::of(service).version(LOG.as_bytes()).is_none();
    let limit = is_new.then_some(LogAction::Retain(RETENTION));
    let actions = limit.into_iter().chain([own_logs::append([b""], None)]);
    Ok(own_logs::write(service, LogWrite::new(LOG, actions)).await?)
}
