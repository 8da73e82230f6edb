//! The module tree that this library had before the server was split into crates, kept so that
//! dependent crates still compile. Code in this workspace must not use these paths.
//!
//! A former method name is in the `compat` module of the crate that defines the type.
//! `tests/cli/released_paths/` lists every path that must keep resolving.

#[cfg(feature = "mutants")]
pub use state::mutant::Mutant;

pub mod admin {
    pub use node::admin::{Admin, AdminPort as Door, Transport as Way, serve};
}

pub mod bytes_reader {
    pub use engine::bytes_reader::{Malformed, Reader, length_u32};
}

pub mod certificates {
    pub use support::certificates::{
        Certificate, EarliestExpiry as FirstEnd, USER_SCHEME, Validity as Age, monitor as mind,
    };
}

pub mod clock {
    pub use support::clock::Clock;
}

pub(crate) mod commands {
    pub use ctl::{
        cert, compact, completions, count, del, elect, history, lock, locks, put, range, session,
        shell, signals, status, table, tail, top, txn, watch,
    };

    pub mod access {
        pub use ctl::access::{can_i, role, user};

        pub mod secret {
            pub use ctl::secret::{
                from_file, prompt_password as ask, reloadable_path as renewed_in,
            };
        }
    }

    pub mod backup {
        #[cfg(feature = "simulated")]
        pub use backup::backup_decode;
        pub use backup::{Args, run};
    }

    pub mod connect {
        pub use ctl::connect::{
            Cluster, ConnectArgs, FreshnessArgs, RevisionArgs, block_on, bytes_of, duration_arg,
            duration_within, escaped as shown, move_leading_options as settle_leading_options,
            needs_upgrade, revision_arg, unexpected, word_parser,
        };
    }

    pub mod events {
        pub use ctl::events::{
            RetryingWatch as Follower, change, line, object, verb, wait_if_unavailable as outlast,
        };
    }

    pub mod exec {
        pub use ctl::exec::{
            Args, NAME, ParentArgs, Placement as Place, command, end_interrupted, exit_after,
            own_program, parent_flag, run, show_name,
        };
    }

    pub mod get {
        pub use ctl::get::{Args, run};
        pub use ctl::table::item_row;
        pub use support::json::{Values, item_json};
    }

    pub mod outcome {
        pub use ctl::outcome::{AUTH_HINT as WHO_ASKS, Exit, Failure};
    }

    pub mod output {
        pub use ctl::output::{
            Format, ListFormat, ListOutputArgs, Listing, Output, OutputArgs, reader_gone,
        };
        pub use support::json::insert_bytes;
    }

    pub mod terminal {
        pub use ctl::terminal::{Terminal, in_pipeline, with_signal_blocked as without};
    }
}

pub mod config {
    pub use node::config::{
        ConfigError, ConfigErrors as Mistakes, ExplicitValue as Given, IoBackend, Loaded,
        LogFormat, NODES_MAX, NodeConfig, Origin, SETTINGS, Setting, TlsConfig, check_address,
        parse_bytes, parse_duration, unknown_variables,
    };
}

pub mod connection {
    pub use service::Service as Shared;
    pub use service::admission::adjust_limits as admit;
    pub use service::budget::Budget;
    pub use service::compat::Authorizer as Guard;
    pub use service::compat::Work;
    pub use service::compat::{Frames, ask, check_admin, enter, serve};
    pub use service::inline_slots::InlineSlots as Seats;
    pub use service::native::{Connection as Conversation, answer_hello, reject as refuse};

    #[cfg(feature = "simulated")]
    pub mod fuzzing {
        pub use service::native::fuzzing::{Requester as Asker, client_frames};
    }
}

pub mod edge {
    pub use node::outbox::NetworkOutbox as Edge;
    pub use node::peer::{PeerQueue, PeerQueues, Replaced};
    pub use service::ClientQueue;
    pub use service::clients::{ClientRegistration as Presence, Clients, Closing};
}

pub mod exposure {
    pub use node::insecure_check::{Verdict as Exposure, check as judge};
}

pub mod founding {
    pub use replica::bootstrap::{
        DialScope as Search, HelloOutcome as Heard, LocalNode as Part, MembershipGate as Founder,
        Refusal,
    };
    pub use replica::membership::ClusterView as Known;
}

#[cfg(feature = "simulated")]
pub mod fuzzing {
    pub use backup::backup_decode;
    pub use replica::fuzzing::peer_frames;
    pub use service::native::fuzzing::client_frames;
}

pub mod identity {
    pub use replica::membership::{
        ClusterId, InitialMembership as Founding, LocalMembership as Charter, Member,
    };
}

pub mod inbox {
    pub use service::inbox::Inbox;
}

pub mod listener {
    pub use service::compat::accept;
    pub use service::listener::{ConnectionSlot as Place, EvictionClass as Standing, Phase};
}

pub mod log_store {
    pub use replica::log_store::{
        MEMBERSHIP_KIND, StoredError, UnknownKind, append_of, batches_of, log_id_of, position_of,
        stored_of,
    };
}

pub mod login {
    pub use service::authenticator::{
        Authenticator as Doorkeeper, Caller, Proof, REJECTION_DELAY as REFUSAL,
        users_not_loaded as not_known_yet,
    };
    pub use support::password;
    pub use support::password::token_hash;
}

pub mod metrics {
    pub use service::counters::{ClientCounters as Tallies, Requests};
}

pub mod node {
    pub use node::{Ids, NodeError, run};
}

pub mod peer {
    pub use node::peer::{Links, PeerEvent};
}

pub mod peer_message {
    pub use replica::peer_message::{
        BODY_BYTES_MAX, COPIED_BYTES_MAX, Forward as Relay, ForwardReply as Relayed,
        HELLO_BYTES_MAX, Hello, KEEP_ALIVE_AFTER, PEER_VERSION, Parts, PeerFrameError, PeerMessage,
        Versions, decode, encode, encode_refusal, keep_alive,
    };
}

pub mod ports {
    pub use node::ports::{Dialler, Ports, host_of};
}

pub mod queries {
    pub use service::compat::{
        Count, Fetch, Query, QueryStep as Looked, TxnRecord as Transcript, View, answer_exceeds,
    };
}

pub mod replica {
    pub use replica::{
        AcquireWait, Answer, BodyError, BodyReader, Check, Cleanable, ClientId, Counters as Tally,
        Finding, HistoryLimits, Input, KnownNodes as Nodes, LatencyBreakdown as Took, Loader,
        MembersRequest as MembersAsk, Outbox, Proposal, Replica, ReplicaError, ReplicaOptions,
        ReplyTo, Report, ReportTo, SpaceNeed as Room, StateReloads as Renewals,
    };
}

pub mod requests {
    pub use service::compat::{
        Plan, plan, reply_for as reply_of, sheddable_work as work_that_can_wait,
    };
}

pub mod roster {
    pub use replica::membership::{ADDRESS_BYTES_MAX, MemberInfo as Card, MemberTable as Roster};
}

pub mod shutdown {
    pub use node::shutdown::{Stop, StopHandle};
}

pub mod state_machine {
    #[cfg(feature = "simulated")]
    pub use state::BitFlip as Flip;
    pub use state::compat::sign_command;
    pub use state::{
        ADMIN_ROLE, ADMINISTRATOR, ADMINISTRATOR_NAME, AbortReason as Undone,
        AccessControl as Rights, Applied, ApplyBudget as Portion, ApplyError, COMMAND_ALIGN_BYTES,
        COMMAND_HEADER_BYTES, CONSUMER_NAME_BYTES_MAX as READER_BYTES_MAX,
        CONSUMERS_MAX as READERS_MAX, ChangeRef, CheckStatus as Checked, Claim, Command,
        CommandError, CommandRef, ConditionRef, DecodedCommand as Decoded, DeferredDrop as Remains,
        Denial as Refused, ENTRY_HEADER_BYTES, ENTRY_VERSION, EntryBuilder, EntryError,
        EntryReader, EntrySource as Source, Expander, Expect, ExpectRef, FIRST_LEVEL,
        Grant as Right, HISTORY_LEVEL, HistoryExtent as Retained, Holder, INLINE_BYTES_MAX,
        ItemRef, KEY_BYTES_MAX, LoadedValues as Loaded, LocatedOperation as Placed, Lock,
        LockTerms, LockView, NAME_BYTES_MAX, NUMBER_MAX, NewItem, OPERATION_HEADER_BYTES,
        Operation, Operations, Order, Origin, Outcome, Permission as Demand, Piece, Progress,
        Queue, RESERVED_KEYS as OWN_KEYS, RESOLVED, ReceivedPrefix as Arrived, Record,
        ResourceKind as Over, RestoreError, Restorer, Retention as Keep, RevisionError,
        RevisionMeta as Stamp, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, SESSION_WINDOW,
        SNAPSHOT_VERSION, ScannedKey as Seen, SessionView, State, Target,
        UserPermissions as Granted, VALUE_BYTES_MAX, ValueRef, Verb, Verbs, ViewProgress, Wait,
        Waiter, bump_counter as ahead_of, encode_command, encode_command_ref, encode_lock_names,
        encode_operations, encode_raise, is_valid_name as is_name, open_command, prefix_end,
        sequential_key, time_of,
    };
}

pub mod survivor {
    pub use node::force_new_cluster::{
        ConversionError as SurvivorError, NewCluster as Survivor, convert as go_on_alone,
        is_interrupted as is_cut_off,
    };
}

pub mod wire {
    pub use service::compat::Wire;
}
