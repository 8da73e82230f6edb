//! Tests of optimistic transactions after errors. The conformance scenarios cover their conflicts.

use client::OptimisticTxn;
use futures_util::FutureExt;

use super::*;

const LOST: Fault = Fault::Reject(ErrorCode::LeadershipLost, Certainty::Unknown);
const FULL: Fault = Fault::Reject(ErrorCode::ResourceExhausted, Certainty::NotDone);
const CONFLICT: Fault = Fault::Reject(ErrorCode::ConditionFailed, Certainty::NotDone);

/// Returns a node, and a transaction that has buffered a write.
async fn start() -> (Fake, OptimisticTxn) {
    let node = Fake::leader().await;
    let mut draft = client(&[&node]).with_timeout(crate::TIMEOUT).draft();
    draft.put("k", "v");
    (node, draft)
}

async fn commit(node: &Fake, draft: &mut OptimisticTxn, fault: Fault) -> Result<bool, Certainty> {
    node.inject(fault);
    draft.commit().await.map_err(|error| error.certainty())
}

#[tokio::test]
async fn repeated_commit_reports_a_conflict_only_if_no_attempt_may_be_stored() {
    let unknown = Err(Certainty::Unknown);
    for (faults, expected) in
        [(&[FULL][..], Ok(false)), (&[LOST], unknown), (&[LOST, FULL], unknown)]
    {
        let (node, mut draft) = start().await;
        for fault in faults {
            commit(&node, &mut draft, *fault).await.unwrap_err();
        }
        assert_eq!(commit(&node, &mut draft, CONFLICT).await, expected, "{faults:?}");
    }
}

#[tokio::test]
async fn cancelled_commit_may_be_stored() {
    let (node, mut draft) = start().await;
    assert!(draft.commit().now_or_never().is_none());
    assert_eq!(commit(&node, &mut draft, CONFLICT).await, Err(Certainty::Unknown));
}

/// Regression: a repeated commit put its numbered key twice.
#[tokio::test]
async fn numbered_put_that_may_be_stored_is_not_resent() {
    let (_node, mut draft) = start().await;
    draft.put_numbered("jobs/", "job");
    assert!(draft.commit().now_or_never().is_none());
    for _ in 0..2 {
        let error = draft.commit().now_or_never().expect("nothing is sent").unwrap_err();
        assert_eq!(error.certainty(), Certainty::Unknown);
    }
}

#[tokio::test]
async fn read_or_write_discards_a_failed_commit() {
    let (node, mut draft) = start().await;
    commit(&node, &mut draft, LOST).await.unwrap_err();
    draft.get("k").await.unwrap();
    assert_eq!((draft.commit().await, node.executed()), (Ok(true), 0));

    let (node, mut draft) = start().await;
    commit(&node, &mut draft, LOST).await.unwrap_err();
    draft.put("k", "other");
    assert_eq!(commit(&node, &mut draft, CONFLICT).await, Ok(false));
}

#[tokio::test]
async fn stored_commit_succeeds_without_its_results_and_is_not_sent_again() {
    let (node, mut draft) = start().await;
    let stored = Fault::Reject(ErrorCode::Compacted, Certainty::Done);
    assert_eq!(commit(&node, &mut draft, stored).await, Ok(true));
    assert_eq!(commit(&node, &mut draft, FULL).await, Ok(true));
}

#[tokio::test]
async fn cancelled_or_compacted_read_makes_the_commit_a_conflict() {
    let (node, mut draft) = start().await;
    assert!(draft.get("other").now_or_never().is_none());
    draft.put("other", "v");
    assert_eq!(draft.commit().await, Ok(false));

    draft.get("k").await.unwrap();
    node.inject(Fault::Reject(ErrorCode::Compacted, Certainty::NotDone));
    draft.range(KeyRange::all()).await.unwrap_err();
    draft.put("k", "v");
    assert_eq!((draft.commit().await, node.executed()), (Ok(false), 0));
}
