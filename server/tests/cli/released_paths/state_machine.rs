//! Checks at compile time that the public paths of `server::state_machine` in release 0.1.1 still
//! resolve.

use std::iter::empty;

use super::any;

fn state_machine() {
    use server::state_machine::{
        ADMIN_ROLE, ADMINISTRATOR, ADMINISTRATOR_NAME, Applied, ApplyError, Arrived,
        COMMAND_ALIGN_BYTES, COMMAND_HEADER_BYTES, ChangeRef, Checked, Claim, Command,
        CommandError, CommandRef, ConditionRef, Decoded, Demand, ENTRY_HEADER_BYTES, ENTRY_VERSION,
        EntryBuilder, EntryError, EntryReader, Expander, Expect, ExpectRef, FIRST_LEVEL, Flip,
        Granted, HISTORY_LEVEL, Holder, INLINE_BYTES_MAX, ItemRef, KEY_BYTES_MAX, Keep, Loaded,
        Lock, LockTerms, LockView, NAME_BYTES_MAX, NUMBER_MAX, NewItem, OPERATION_HEADER_BYTES,
        OWN_KEYS, Operation, Operations, Order, Origin, Outcome, Over, Piece, Placed, Portion,
        Progress, Queue, READER_BYTES_MAX, READERS_MAX, RESOLVED, Record, Refused, Remains,
        RestoreError, Restorer, Retained, RevisionError, Right, Rights, SESSION_TTL_MS_MAX,
        SESSION_TTL_MS_MIN, SESSION_WINDOW, SNAPSHOT_VERSION, Seen, SessionView, Source, Stamp,
        State, Target, Undone, VALUE_BYTES_MAX, ValueRef, Verb, Verbs, ViewProgress, Wait, Waiter,
        ahead_of, encode_command, encode_command_ref, encode_lock_names, encode_operations,
        encode_raise, is_name, open_command, prefix_end, sequential_key, sign_command, time_of,
    };
    fields! { ChangeRef: revision key before after }
    variants! { Checked: More Sound Rotten }
    variants! { Flip: Key Revision Value Session Lock Time }
    variants! {
        Command: Put(key value) Delete(key) DeleteRange(start end) CompareAndSet(key expect value)
        Transaction(operations) Compact(revision by_leader) JumpAhead(number)
        KeepPlace(reader revision) Expire SessionOpen(ttl_ms nonce label) SessionClose(session)
        SessionExpire(session generation) LockAcquire(name others terms wait)
        LockRelease(name token) LockRevoke(name token) LockCancel(name session sequence)
    }
    associated! { Command: acquire to_ref check }
    associated! { CommandRef: change level check }
    let _ = <CommandRef>::refused(any(), |_| any());
    variants! {
        CommandError: Empty(what) TooLong(what bytes max) TooHigh(number max) LockTerms
        SessionRequired
    }
    variants! { Expect: Absent Value(0) Revision(0) }
    fields! { LockTerms: mode delay_ms }
    associated! { LockTerms: PLAIN }
    fields! { Origin: session sequence lowest_unanswered }
    associated! { Origin: NONE }
    variants! { Wait: Try Queue }
    fields! { Decoded: origin user command value_checksum key_offset }
    associated! { Decoded: new_items operations }
    associated! { EntryBuilder: new begin push takes bytes count finish }
    variants! {
        EntryError: Version(found) Header(bytes) Empty Trailing(bytes) Length(position)
        Form(position kind variant) TooEarly(position) Operations(position) NotFirst(position)
        Checksum(position stated found) Limit(position source)
    }
    associated! { EntryReader: open time_ms raises_to count commands }
    fields! { NewItem: key value value_checksum key_offset }
    fields! { Keep: since_ms changes value_bytes }
    fields! { Retained: revision ms changes }
    fields! { Stamp: ms user }
    fields! { ItemRef: value value_bytes checksum create_revision mod_revision version end }
    associated! { ItemRef: number wanted }
    fields! { Claim: session sequence }
    fields! { Holder: claim token terms since_ms }
    fields! { Lock: holders }
    associated! { Lock: queue }
    fields! { LockView: session sequence token waiters }
    fields! { Queue: waiters closed_until_ms }
    fields! { Waiter: claim terms since_ms }
    variants! {
        Operation: If(conditions then otherwise) Condition(0) Require(condition number)
        Put(key value life number) Delete(start end) Add(key amount number)
        PutSequential(prefix value life number) Advance(key token number)
    }
    associated! { Operations: new as_bytes iter walk }
    fields! { Placed: operation value_checksum key_offset }
    fields! { Applied: session sequence position outcome }
    variants! {
        Outcome: Put(revision) Deleted(revision deleted)
        CompareAndSet(revision swapped mod_revision) Transaction(revision changed branches)
        TransactionUndone(revision operation why) Compacted(revision) RevisionAhead(revision)
        JumpedAhead(revision) NotEmpty(keys locks) PlaceKept TooManyReaders
        SessionOpened(session generation ttl_ms) SessionClosed(session existed) Granted(token)
        NotAcquired LimitDiffers Queued Released Revoked(session) NotHolder Cancelled(existed)
        SessionUnknown SessionEnded SequenceStale SequenceTooFar SequenceReused Forbidden(0)
    }
    variants! {
        Undone: ConditionFailed NotHolder NotANumber Overflow TooManyKeys SessionUnknown KeyExists
        TokenPassed TooManyValues
    }
    associated! { Portion: ALL of is_spent }
    variants! { Progress: Part Whole }
    associated! { Remains: work }
    fields! { Arrived: bytes slots upto }
    associated! { Arrived: take }
    variants! {
        RestoreError: Magic Version(found) HeaderChecksum Counter Queued(count) Orphans(session)
        Truncated(missing) Trailing Item(kind number problem) LocatedBytes(stated found) Items(0)
        Hash(stated found)
    }
    associated! {
        Restorer: new on_threads of_peer resumes arrived pass_over take_batch placed seal is_placed
        push finish
    }
    fields! { Demand: verb target }
    associated! { Demand: ADMIN key keys lock }
    associated! { Granted: permits }
    variants! { Over: Keys Locks }
    variants! {
        Record: Preparation User(0) Member(user role) Role(0) Grant(role grant) Token(hash user)
    }
    associated! { Record: to_key of users tokens }
    variants! { Refused: Keys(0) Lock(0) Session Everything }
    associated! { Refused: of }
    fields! { Right: verbs over start end }
    associated! { Rights: has_users number_of name_of knows may_use permits of_user }
    let _ = <Rights>::of(empty());
    variants! { Target: Nothing Key(0) Keys(0 1) Lock(0) Locks(0 1) }
    variants! { Verb: Read Write Watch Tail Backup Admin }
    associated! { Verb: has_names ALL name }
    associated! { Verbs: has iter }
    let _ = <Verbs>::of(empty());
    fields! { SessionView: session generation ttl_ms label user }
    associated! { Expander: located_bytes push }
    variants! { Piece: Bytes(0) Value(0) }
    variants! { ViewProgress: More Done }
    variants! { Order: Ascending Descending }
    variants! { RevisionError: Future(revision newest) Compacted(revision oldest) NoHistory }
    fields! { Seen: key item cost }
    variants! { ValueRef: Inline(0) At(0) }
    associated! {
        State: jump_ahead check quarantine is_quarantined flip readers view_begin view_slots
        view_next view_is_sound view_remains view_end view_bytes_estimate new compared
        compared_later takes_portions apply apply_portion is_within_entry take_remains applied_index
        set_applied_index level revision keys dismantle time_ms grants get scan readable get_at
        get_hinted scan_at changes_after stamp_of versions count oldest_revision retained
        compactable compactable_beside untrimmed trim live_bytes superseded_bytes lies_at
        lies_at_hinted relocate first_end_ms locks locks_count lock_waits sessions sessions_after
        sessions_count rights rights_changes session lock lock_waiters waiters hash recompute_hash
        hash_history
    }
    let _ = <State>::warm(any(), any(), empty());
    let _ = <State>::range(any(), any(), any(), any(), any(), |_, _| ());
    fields! { ApplyError: index source }
    fields! { Source: payload place loaded }
}
