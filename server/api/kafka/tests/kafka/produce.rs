//! Produce.

use crate::harness::{describe, encode, fetch, produce, records, run, values};

#[test]
fn messages_get_dense_offsets() {
    run(3, async |brokers| {
        let client = &mut brokers.client();
        describe(client, "t", true).await;
        assert_eq!(produce(client, "t", 0, encode(&records(&["a", "b"]))).await, Ok(0));
        assert_eq!(values(&fetch(client, "t", 0, 0).await), ["0:a", "1:b"]);
    });
}
