//! The public names that applications may already use. This test fails to compile if one is removed
//! or renamed.
//!
//! Add new names to these lists; never remove one.
#![expect(unused_imports, reason = "the test is that the imports resolve")]

mod crate_root {
    use holdfast_client::{
        Certainty, ChangePosition, Client, ClientOptions, CompareAndSetReply, Condition,
        Connection, Consistency, ConsumerOffset, CountReply, DeleteReply, Draft, End, Error,
        ErrorCode, Event, EventKind, Expect, Expiry, Filter, GetReply, HistoryPage, Item,
        KeyChange, KeyRange, Leader, Leadership, Life, Lifetime, LockClaimant, LockGuard, LockMode,
        LockOptions, LockReply, LockStatus, LocksPage, Login, MemberChange, MemberRole,
        MemberStatus, Members, Moment, Mutant, NodeStatus, Observer, Operation, OperationResult,
        OptimisticTxn, Order, Pages, Property, RangeItem, RangePage, ReaderPlace, Relation, Reply,
        Result, Scan, Session, SessionState, Tls, TransactionReply, Wait, Watch, Watcher, protocol,
        secret_in, secret_of,
    };
}

mod batches_and_conveniences {
    use holdfast_client::{Bytes, CommitOutcome, GetManyReply, Pipeline, PipelineReply, copy};
}

mod logs {
    use holdfast_client::core::log_response;
    use holdfast_client::{
        AppendOptions, Commit, Consumer, ConsumerStatus, Log, LogReader, LogRetention, LogStart,
        LogStatus, Message, Producer, ProducerOptions, Receipt,
    };
}

mod core_module {
    use holdfast_client::core::{
        Call, ConnId, Core, Micros, Output, SessionKey, Target, Ticket, WatchId, WatchOutput,
        WatchSpec,
    };
}

mod former_names {
    use holdfast_client::{
        ChangePosition, Client, ConsumerOffset, Draft, End, Expiry, Life, Lifetime, Moment,
        OptimisticTxn, ReaderPlace,
    };

    #[test]
    fn name_the_same_types() {
        assert_eq!(Life::Millis(7), Lifetime::Millis(7));
        assert_eq!(End::Never, Expiry::Never);
        assert_eq!(Moment { revision: 3, changes: 0 }, ChangePosition::from(3));
        let place = ReaderPlace { name: "indexer".into(), revision: 3 };
        assert_eq!(place, ConsumerOffset { name: "indexer".into(), revision: 3 });
        let _: fn(&Client) -> Draft = Client::draft;
        let _: fn(&Client) -> OptimisticTxn = Client::draft;
    }
}
