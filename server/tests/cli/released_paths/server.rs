//! Checks at compile time that the public paths of `server` in release 0.1.1 still resolve.
//! Separate files cover its commands and its state machine.

use engine::disk::simulated::SimHandle;
use server::connection::Frames;
use server::edge::Edge;

use super::any;

fn admin() {
    use server::admin::{Admin, Door, Way, serve};
    variants! { Way: Local Open Tls }
    variants! { Door: Admin Metrics }
}

fn bytes_reader() {
    use server::bytes_reader::{Malformed, Reader, length_u32};
    fields! { Malformed: what }
    associated! { Reader: new bytes remaining finish u8 bool u16 u32 u64 u128 string }
}

fn certificates() {
    use server::certificates::{Age, Certificate, FirstEnd, USER_SCHEME, mind};
    fields! { Certificate: names issuer begins ends is_authority }
    associated! { Certificate: read read_all age of }
    variants! { Age: Early Good(left) Due(left) Ended }
    associated! { FirstEnd: seconds }
}

fn cli() {
    use server::cli::main;
}

fn clock() {
    use server::clock::Clock;
    associated! { Clock: start now wall_ms wall_s }
}

fn config() {
    use server::config::{
        ConfigError, Given, IoBackend, Loaded, LogFormat, Mistakes, NODES_MAX, NodeConfig, Origin,
        SETTINGS, Setting, TlsConfig, check_address, parse_bytes, parse_duration,
        unknown_variables,
    };
    variants! {
        ConfigError: Value(origin value allowed) UnknownKey(path line key meant)
        BelowPeers(path line key) Read(path source) Syntax(path message) Conflict(0)
    }
    fields! { Mistakes: 0 }
    fields! { Given: origin value }
    fields! { Loaded: config given }
    associated! { Loaded: to_file }
    let _ = <Loaded>::from_places(any(), |_| any(), any());
    variants! { Origin: File(path line) Variable Flag }
    associated! { Origin: named place }
    fields! { Setting: flag value_name help }
    associated! { Setting: by_flag key env_name default_text }
    variants! { IoBackend: Auto Uring Syscall }
    associated! { IoBackend: backend }
    variants! { LogFormat: Text Json }
    fields! {
        NodeConfig: id listen peer_listen admin_listen metrics_listen advertise data peers join tls
        insecure io value_bytes_max checkpoint_interval_bytes slot_bytes space_bytes_max history
        inflight_frames_max recent_bytes_max cache_bytes_max clean_below_percent
        clean_bytes_per_second scrub_bytes_per_second connections_max slow_request
        log_format tick_ms heartbeat_ms lease_reads election_timeout_ms client_threads spin_us
        recovery_threads
    }
    associated! { NodeConfig: conflicts listeners peer_address }
    let _ = <NodeConfig>::load(any(), |_| any(), any());
    fields! { TlsConfig: identity ca peer_identity peer_ca takes_both }
    associated! { TlsConfig: shown }
}

fn connection() {
    use server::connection::{
        Budget, Conversation, Frames, Guard, Seats, Shared, Work, admit, answer_hello, ask,
        check_admin, enter, refuse, serve,
    };
    variants! { Work: Read Write }
    associated! { Budget: BYTES_MAX_DEFAULT new held bytes_max requests }
    associated! {
        Conversation: begin with_caller is_unfinished requests take_answers receive take_output work
    }
    associated! { Frames: new }
    associated! { Guard: is_open check check_command check_admin check_reads }
    associated! { Seats: on }
    associated! { Shared: welcome identify }
}

fn connection_fuzzing() {
    use server::connection::fuzzing::{Asker, client_frames};
    associated! { Asker: start start_as_user ask }
}

fn dev() {
    use server::dev::{Options, run};
    fields! { Options: nodes dir base_port io }
}

fn edge() {
    use server::edge::{
        ClientQueue, Clients, Closing, Edge, PeerQueue, PeerQueues, Presence, Replaced,
    };
    associated! { ClientQueue: ready take }
    variants! { Closing: No Stopped Failed }
    associated! { Clients: counted enter closing close count leader is_led_by follow answer }
    associated! { PeerQueue: open close is_open ready pop }
    associated! { PeerQueues: to }
    associated! { Edge: new }
}

fn exposure() {
    use server::exposure::{Exposure, judge};
    variants! { Exposure: None Warned(0) Refused(0) }
}

fn founding() {
    use server::founding::{Founder, Heard, Known, Part, Refusal, Search};
    variants! { Heard: Linked Later Found(0) }
    variants! { Search: Nobody Members Everybody }
    variants! {
        Refusal: WrongAddress(wanted here) Namesake(id) NotListed(id here)
        WrongCluster(id theirs here ours) Wiped(id) Removed(id) FoundedWithoutUs(peer id)
    }
    associated! { Refusal: is_fatal_for }
    fields! { Known: founding admitted index roster }
    fields! { Part: me address listed joins }
    associated! {
        Founder: new me known missing joins joining address addresses reached nodes alone chartered
        members hello hear
    }
    let _ = <Founder>::dials(any(), any(), |_| any());
}

fn fuzzing() {
    use server::fuzzing::{backup_decode, client_frames, peer_frames};
}

fn identity() {
    use server::identity::{Charter, ClusterId, Founding, Member};
    fields! { Member: id incarnation }
    fields! { ClusterId: 0 }
    associated! {
        Founding: MEMBERS_COUNT_MAX new members incarnation_of membership cluster_id encode_into
        decode
    }
    fields! { Charter: founding admitted doubt is_guarded }
    associated! { Charter: of_founder encode decode }
}

fn inbox() {
    use server::inbox::Inbox;
    associated! { Inbox: push push_all take is_empty filled }
}

fn listener() {
    use server::listener::{Phase, Place, Standing, accept};
    associated! { Place: heard settle }
    variants! { Standing: Guest Unknown Nobody Known }
    variants! { Phase: Opening Founding(0) Serving(0) }
}

fn log_store() {
    use server::log_store::{
        MEMBERSHIP_KIND, StoredError, UnknownKind, append_of, batches_of, log_id_of, position_of,
        stored_of,
    };
    fields! { UnknownKind: index kind }
    variants! { StoredError: Membership(index) UnknownTerms(first last) }
}

fn login() {
    use server::login::{Caller, Doorkeeper, Proof, REFUSAL, not_known_yet, token_hash};
    variants! { Caller: Nobody Administrator User(name proof) }
    associated! { Caller: of_certificate number name }
    variants! { Proof: Certificate(names) Password(revision) Token(key) }
    associated! { Doorkeeper: admit }
}

fn login_password() {
    use server::login::password::PasswordHash;
    associated! { PasswordHash: new to_bytes of is_of }
}

fn metrics() {
    use server::metrics::{Requests, Tallies};
}

fn node() {
    use server::node::{Ids, NodeError, run};
    variants! {
        NodeError: Listen(address flag source) Resolve(address flag source)
        Loopback(address flag found) Certificate(0) Open(0) Disk(0) Charter(path source)
        OtherPeers(configured founded) NoAddress(id) CutOff(path) Refused(0) Replica(0)
        SlotTooSmall(slot_bytes value_bytes_max) System(0)
    }
    fields! { Ids: 0 }
}

fn peer() {
    use server::peer::{Links, PeerEvent};
    variants! { PeerEvent: Found(0) Fatal(0) Stop }
    fields! { Links: founder advertise inbox queues events }
    associated! { Links: new chartered members follows run }
}

fn peer_message() {
    use server::peer_message::{
        BODY_BYTES_MAX, COPIED_BYTES_MAX, HELLO_BYTES_MAX, Hello, KEEP_ALIVE_AFTER, PEER_VERSION,
        Parts, PeerFrameError, PeerMessage, Relay, Relayed, Versions, decode, encode,
        encode_refusal, keep_alive,
    };
    variants! { Relay: Command(room wait_ms command) KeepAlive(session) }
    associated! { Relay: command_bytes }
    variants! { Relayed: Placed(entry position) Alive(ttl_ms) Refused(code retry_after_ms message) }
    fields! { Versions: oldest newest }
    associated! { Versions: SPOKEN common }
    variants! {
        PeerMessage: Hello(0) Refused(reason) Raft(0) SnapshotPull(send offset)
        SnapshotChunk(send offset total bytes) SnapshotGone(send) ValuePull(id key revision)
        Value(id value) ValueLater(id) EntriesPull(id term first last) Entries(id batches)
        Levels(state supported) StateHash(index hash) Relay(id relay) Relayed(id relayed)
    }
    fields! { Hello: from to advertise address joins known }
    variants! {
        PeerFrameError: TooLarge(bytes bytes_max) Tls Checksum Version(theirs) Malformed(0)
    }
}

fn ports() {
    use server::ports::{Dialler, Ports, host_of};
    fields! { Ports: clients peers admin dialler }
    associated! { Ports: open }
    associated! { Dialler: speak }
}

fn queries() {
    use server::queries::{Count, Fetch, Looked, Query, Transcript, View, answer_exceeds};
    associated! { Fetch: take_wanted bytes finish refuse }
    fields! { Transcript: operations revision changed branches }
    variants! {
        Query: Get(key revision hint) Scan(0) Count(0) History(key before limit) Watch(0)
        Transaction(0) Readers Locks(range limit) Lock(name)
    }
    associated! { Query: get }
    fields! { Count: range revision counted }
    variants! { Looked: Answered Found(0) Lacks(0) Unfinished(0) Waits(0) }
    fields! { View: state reader now_ms }
    let _ = <View>::answer(any(), any(), any(), &mut any::<Frames>());
}

fn replica() {
    use server::replica::{
        AcquireWait, Answer, BodyError, BodyReader, Check, Cleanable, ClientId, Finding,
        HistoryLimits, Input, Loader, MembersAsk, Nodes, Outbox, Proposal, Renewals, Replica,
        ReplicaError, ReplicaOptions, ReplyTo, Report, ReportTo, Room, Tally, Took,
    };
    fields! { HistoryLimits: age_ms changes value_bytes }
    fields! { AcquireWait: session sequence name wait_ms }
    variants! {
        Answer: Outcome(0) ReadNow ReadOn(after) Waited(after) Alive(ttl_ms) Values(0) Took(0)
        Status(0) Reply(0) Error(0)
    }
    fields! { ClientId: 0 }
    variants! {
        Input: Propose(0) Read(0) Scan(revision) Watch(reply_to watch after)
        KeepAlive(reply_to if_not_leader session) Fetch(reply_to wanted pin) Status(0) Figures(0)
        Report(0) Watches(0) Members(reply_to ask nodes)
        PeerUp(peer incarnation known link advertise) PeerLost(peer link) Peer(from link message)
        PeerPart(from link) Stop
    }
    variants! { MembersAsk: List Change(0) Transfer(0) }
    fields! { Nodes: addresses joining }
    fields! { Proposal: reply_to if_not_leader command room wait level }
    fields! { ReplyTo: client request since }
    associated! { ReplyTo: new }
    variants! { Room: Needs Frees }
    fields! { Check: name problem }
    let _ = <Check>::new(any(), any(), || any());
    fields! {
        Report: status figures engine tally checkpoint_age checkpoint_bytes used_bytes refuses_data
        lock_waiters checks
    }
    fields! { Tally: commands leader_changes checkpoints checkpoints_failed checkpoint_took }
    variants! { BodyError: Head(0) State(0) Short(bytes) OtherPosition(found wanted) }
    associated! { BodyReader: new of_peer take_batch placed seal arrived resumes meta push finish }
    associated! { Loader: on_threads inline finish }
    variants! { Finding: Rotten Minority(0) Split(0) }
    fields! { Renewals: count is_disputed }
    fields! { Cleanable: 0 }
    fields! { Took: turn disk peers applying }
    fields! { ReplicaOptions: raft checkpoint_interval_bytes history advertise cluster_id seed }
    variants! {
        ReplicaError: Engine(0) Members(index source) Level(level supported) Recover(0) Stored(0)
        Apply(index source) Value(index source) Quarantined(finding renewals) Minority(index)
        Split(index) Read(0) Kind(0) Checkpoint(index reason)
    }
    associated! {
        Replica<SimHandle, Edge>: remove_in_portions_of support_levels_upto resume ended node_status
        new state time_ms known_from is_alone rights_changes raft engine into_engine reader outbox
        rest next_due takes_part is_stopped turn
    }
}

fn outbox_trait<T: server::replica::Outbox>() {
    associated! { T: send close answer is_there slow_us leader members flush }
}

fn requests() {
    use server::requests::{Plan, plan, reply_of, work_that_can_wait};
    variants! {
        Plan: Write(room wait level operations) Read(0 1) KeepAlive(session) Status Figures
        Members(0) Ping
    }
}

fn roster() {
    use server::roster::{ADDRESS_BYTES_MAX, Card, Roster};
    fields! { Card: member address becomes_voter }
    associated! { Roster: of_founders of cards card with without encode encode_into decode }
}

fn shutdown() {
    use server::shutdown::{Stop, StopHandle};
    associated! { StopHandle: stop }
    associated! { Stop: on_signals manual on_signals_or_handle asked }
}

fn survivor() {
    use server::survivor::{Survivor, SurvivorError, go_on_alone, is_cut_off};
    variants! {
        SurvivorError: Open(0) Disk(0) Engine(0) Charter(0) Empty Damaged(first last) Checkpoint(0)
        Read(index source) Kind(0) Apply(0) Write(0) Random(0)
    }
    fields! { Survivor: node cluster last keys revision }
}

fn wire() {
    use server::wire::Wire;
}

/// An implementation that was written for release 0.1.2.
struct OwnWire;

impl server::wire::Wire for OwnWire {
    fn reply(&mut self, _: u64, _: &protocol::Response) {}
    fn got(&mut self, _: u64, _: u64, _: Option<protocol::ItemRef<'_>>) {}
    fn keys(
        &mut self,
        _: u64,
        _: u64,
        _: impl FnOnce(&mut dyn FnMut(&[u8], protocol::ItemRef<'_>)) -> Option<bool>,
    ) {
    }
    fn unwritten_bytes(&self) -> usize {
        0
    }
    fn held_bytes(&mut self) -> usize {
        0
    }
}

fn wire_trait<T: server::wire::Wire>() {
    associated! { T: reply got unwritten_bytes held_bytes }
    let _ = T::keys(any(), any(), any(), |_| any());
}

#[cfg(feature = "mutants")]
fn mutant() {
    use server::Mutant;
    variants! {
        Mutant: AnswerForgotten SnapshotWithoutAnswers SnapshotWithoutLocks IndexApart
        RevisionReused RequirementIgnored RightsIgnored RegisterFalls LocalPlaceInState
        ExpiryIgnoresGeneration TokenRepeats TriedLockGranted SharedBesideExclusive SetGrantedInPart
        ClosedLockGranted WaiterOutlivesSession FormerPlaceKept ReadPostdated ReadBeforeApplied
        AloneForEver ReplacedToldDone LostToldNotDone LostNotTold StopToldNotDone GrantNotTold
        QueueNotTold PassedNotTold KeptAliveWhileExpiring DeadlinesForgotten KeepAliveNotCounted
        ReadNotRefused WipedAccepted AdmissionForgotten DoubtfulPromoted RemovedNotTold NamesakeKept
        AskedWhileOwed LevelOfAny PastTooNew SequenceNotCompared WrongStateKept WaiterArmedLate
        RestOfRevisionSkipped DeleteSeenInPart RelayedToldNotDone KeptAliveByFollower
    }
    associated! { Mutant: ALL choose assert_caught_by }
}
