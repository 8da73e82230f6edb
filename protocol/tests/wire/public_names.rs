//! The public names that applications may already use. This test fails to compile if one is removed
//! or renamed.
//!
//! Add new names to these lists; never remove one.
#![expect(unused_imports, reason = "the test is that the imports resolve")]

mod crate_root {
    use holdfast_protocol::{
        Certainty, ChangePosition, Condition, Consistency, ConsumerOffset, DecodeError, DiskStatus,
        End, Error, ErrorCode, Event, EventBatch, EventKind, EventRef, EventsReply, Expect, Expiry,
        FRAME_SLACK_BYTES, Figure, Filter, Frame, FrameError, HANDSHAKE_BODY_BYTES_MAX, Header,
        Hello, HistoryReply, IfNotLeader, Item, ItemRef, KEY_BYTES_MAX, KEY_TTL_MS_MAX,
        KEY_TTL_MS_MIN, KeyChange, KeyRange, LABEL_BYTES_MAX, LOCK_CLAIMS_SHOWN_MAX,
        LOCK_DELAY_MS_MAX, LOCK_HOLDERS_MAX, LOCK_SET_MAX, LeaderHint, Life, Lifetime, Limits,
        LockClaimant, LockHolder, LockMode, LockStatus, Login, MemberChange, MemberRole,
        MemberStatus, Members, Moment, NodeStatus, Operation, OperationResult, Order, Origin,
        PASSED_BODY_BYTES_MAX, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, PeerState, PeerStatus,
        Property, RANGE_PAGE_BYTES_MAX, RangeItem, RangeReply, ReaderPlace, Relation, Request,
        Response, Role, SEQUENTIAL_DIGITS, SEQUENTIAL_VALUE_BYTES_MAX, SESSION_TTL_MS_DEFAULT,
        SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, SESSION_WINDOW, Scan, Stat, StreamRequest,
        StreamResponse, TRANSACTION_BRANCHES_MAX, TRANSACTION_KEYS_MAX, TRANSACTION_OPERATIONS_MAX,
        TRANSACTION_ORDERED_MAX, TRANSACTION_RANGE_VALUES_BYTES_MAX, TRANSACTION_RANGE_VALUES_MAX,
        Tally, VALUE_BYTES_MAX, VALUE_BYTES_MAX_DEFAULT, Wait, Watch, Welcome, encode_get_reply,
        encode_get_request, encode_put_request,
    };
}

mod frame_module {
    use holdfast_protocol::frame::{
        FRAME_VERSION, Frame, FrameError, HEADER_BYTES, Header, IfNotLeader, MAGIC, Passing,
        SkippedFrame, decode, decode_request, encode, peek,
    };
}

mod fuzzing_module {
    use holdfast_protocol::fuzzing::frame_decode;
}

mod kind_module {
    use holdfast_protocol::kind::{
        CHANGE_MEMBERS, CHANGING_MEMBERS, COMPACT, COMPACTED, COMPARE_AND_SET, COMPARED, COUNT,
        COUNTED, DELETE, DELETE_RANGE, DELETED, ERROR, EVENTS, FIGURE_LIST, FIGURES, GET, GET_AT,
        GOT, HELLO, HISTORY, HISTORY_PAGE, JUMP_AHEAD, JUMPED_AHEAD, KEEP_PLACE, LOCK_ACQUIRE,
        LOCK_CLAIM, LOCK_GRANTED, LOCK_LIST, LOCK_NOT_ACQUIRED, LOCK_QUERY, LOCK_RELEASE,
        LOCK_RELEASED, LOCK_STATE, LOCKS, MEMBER_LIST, MEMBERS, NODE_STATUS, PING, PLACE_KEPT,
        PONG, PUT, PUT_DONE, RANGE, RANGE_PAGE, READER_LIST, READERS, SCAN, SESSION_ALIVE,
        SESSION_CLOSE, SESSION_CLOSED, SESSION_KEEP_ALIVE, SESSION_OPEN, SESSION_OPENED, STATUS,
        TRANSACTION, TRANSACTION_DONE, TRANSFER, TRANSFERRING, WATCH, WATCH_CANCEL, WATCH_CANCELED,
        WATCH_OPEN, WATCH_PROGRESS, WATCH_PROGRESSED, WELCOME, can_grow,
    };
}

mod former_names {
    use holdfast_protocol::frame::{Header, Passing, SkippedFrame};
    use holdfast_protocol::{
        ChangePosition, ConsumerOffset, End, Expiry, Figure, Life, Lifetime, Moment, ReaderPlace,
        Stat,
    };

    #[test]
    fn name_the_same_types() {
        assert_eq!(Life::Millis(7), Lifetime::Millis(7));
        assert_eq!(End::Never, Expiry::Never);
        assert_eq!(Moment { revision: 3, changes: 0 }, ChangePosition::from(3));
        let place = ReaderPlace { name: "indexer".into(), revision: 3 };
        assert_eq!(place, ConsumerOffset { name: "indexer".into(), revision: 3 });
        let figure = Figure { name: "keys".to_owned(), value: 3 };
        assert_eq!(figure, Stat { name: "keys".to_owned(), value: 3 });
        let _: fn(&Passing) -> Header = SkippedFrame::header;
    }
}
