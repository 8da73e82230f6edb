---------------------------- MODULE Replication ----------------------------
(***************************************************************************)
(* The Raft core of holdfast with a fixed membership: what must be durable *)
(* before a message is sent, and what a node with corrupt entries or       *)
(* possible data loss (in doubt) may do. spec/README.md has the results.   *)
(*                                                                         *)
(* Every change to a node's disk is one write in a queue. The disk applies *)
(* writes one at a time, in order (Persist), and a crash loses the queue.  *)
(* A crash therefore keeps any prefix, whether or not the node was         *)
(* notified of it. A node's in-memory state (own) is its disk with the     *)
(* queue applied.                                                          *)
(*                                                                         *)
(* A sent message may be duplicated, delayed, reordered or lost. Messages  *)
(* are therefore kept forever, in summarized form:                         *)
(*   sent[t]     the log of the leader of term t, as far as other nodes    *)
(*               may know it; an append is any part of it                  *)
(*   asked       vote requests                                             *)
(*   granted     granted votes                                             *)
(*   acked[t][n] the highest index n has acknowledged to the leader of t   *)
(* A node sends a message as soon as it may, because a delayed send is     *)
(* indistinguishable from a delayed delivery.                              *)
(*                                                                         *)
(* Not modelled: pre-vote, leader stickiness, check-quorum and other rules *)
(* that only forbid safe actions; reads; snapshots; and a follower's       *)
(* commit index, which derives from the leader's and the match index.      *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets

CONSTANTS
    Node,
    None,
    MaxTerm,
    MaxLog,        \* entries in a log, barriers not counted
    MaxCrash,      \* crashes that keep all that was durable
    MaxDamage,     \* durable entries that become unreadable
    Damages,       \* whether their term is known: a subset of {"known", "unknown"}
    MaxLoss,       \* crashes that lose an unknown amount of durable data
    MaxDiscard,    \* logs that a node deletes on purpose
    SoundRule,     \* when doubt ends: "never", "barrier", or a weaker rule to refute
    Off            \* the disabled rules

VARIABLES
    disk,          \* per node: term, vote, log
    queue,         \* per node: the writes in flight
    own,           \* per node: the disk with the queue applied
    role,
    doubt,         \* the nodes that may have lost votes or acknowledgements
    gone,          \* per node: a discarded log, of which it remembers the last entry
    won,           \* per term: the elected nodes, in order
    sent, asked, granted, acked,
    commit,        \* per term: the leader's commit index
    crashes, damages, losses, discards,
    slip           \* whether an unreadable entry was acknowledged

vars == <<disk, queue, own, role, doubt, won, sent, asked, granted, acked, commit,
          crashes, damages, losses, slip, gone, discards>>
budget == <<crashes, damages, losses>>

Term == 1..MaxTerm
Quorums == {Q \in SUBSET Node : 2 * Cardinality(Q) > Cardinality(Node)}
Min(a, b) == IF a < b THEN a ELSE b
Max(S) == CHOOSE m \in S : \A s \in S : s <= m
Holds(rule) == rule \notin Off

(***************************************************************************)
(* Which node may campaign in which term. A configuration may restrict it. *)
(***************************************************************************)
MayStand(n, t) == TRUE
MayLose(n) == TRUE

-----------------------------------------------------------------------------
(* Entries, logs, writes.                                                  *)

(* t: the term. by: the proposer, so that two entries with the same term   *)
(* and index can differ. ends: for a barrier, the node whose doubt it      *)
(* ends. state: "ok", or unreadable with its term "known" or "unknown". An *)
(* unknown term is never read.                                             *)
Entry(t, by, ends) == [t |-> t, by |-> by, ends |-> ends, state |-> "ok"]
SameEntry(e, f) == e.t = f.t /\ e.by = f.by /\ e.ends = f.ends
IsKnown(e) == e.state # "unknown"
IsRead(e) == e.state = "ok"
IsBarrier(e) == e.ends # None
SameTerm(log, other, i) ==
    /\ i <= Len(log) /\ i <= Len(other)
    /\ IsKnown(log[i]) /\ IsKnown(other[i])
    /\ log[i].t = other[i].t

HardState(t, v) == [kind |-> "hard state", t |-> t, v |-> v]
Append1(e)      == [kind |-> "entry", e |-> e]
Cut(i)          == [kind |-> "cut", i |-> i]                     \* keeps 1..i
Replace(i, e)   == [kind |-> "replace", i |-> i, e |-> e]        \* truncates to i - 1 and appends, atomically
Repair(i, e)    == [kind |-> "repair", i |-> i, e |-> e]         \* changes only entry i

Written(d, w) ==
    CASE w.kind = "hard state" -> [d EXCEPT !.term = w.t, !.vote = w.v]
      [] w.kind = "entry"      -> [d EXCEPT !.log = Append(@, w.e)]
      [] w.kind = "cut"        -> [d EXCEPT !.log = SubSeq(@, 1, w.i)]
      [] w.kind = "replace"    -> [d EXCEPT !.log = Append(SubSeq(@, 1, w.i - 1), w.e)]
      [] w.kind = "repair"     -> [d EXCEPT !.log[w.i] = w.e]

RECURSIVE After(_, _)
After(d, q) == IF q = <<>> THEN d ELSE After(Written(d, Head(q)), Tail(q))

(* The last index up to which the log is on disk, is readable, and will    *)
(* not be truncated by a queued write.                                     *)
DurableIndex(d, q, log) ==
    LET kept == {q[k].i : k \in {k \in DOMAIN q : q[k].kind = "cut"}}
                \union {q[k].i - 1 : k \in {k \in DOMAIN q : q[k].kind = "replace"}}
        IsThere(i) == /\ d.log[i] = log[i]
                      /\ IsRead(d.log[i]) \/ ~Holds("no promise for what cannot be read")
        shorter == Min(Len(d.log), Len(log))
    IN  IF Holds("a cut clamps what writes vouch for")
        THEN Max({0} \union {i \in 1..shorter :
                    /\ \A j \in 1..i : IsThere(j)
                    /\ \A k \in kept : i <= k})
        ELSE shorter

Matched(log, t) == Max({0} \union {i \in 1..Min(Len(log), Len(sent[t])) : SameTerm(log, sent[t], i)})

(* Whether a log whose last entry has this term and index is at least as   *)
(* up to date as the given log.                                            *)
Reaches(term, index, log) ==
    log # <<>> => \/ term > log[Len(log)].t
                  \/ term = log[Len(log)].t /\ index >= Len(log)

Covers(log, other) == Reaches(IF log = <<>> THEN 0 ELSE log[Len(log)].t, Len(log), other)

-----------------------------------------------------------------------------
(* A node's messages derive from its disk and its queue. Every step of a   *)
(* node ends with Become.                                                  *)

Become(n, d, q, o, r, in_doubt) ==
    LET t == o.term
        term_is_durable == d.term = t
        vote_is_durable == term_is_durable /\ d.vote = o.vote
        last == Len(o.log)
        asks == /\ r = "candidate"
                /\ vote_is_durable \/ ~Holds("a vote is asked for when durable")
        votes == /\ o.vote # None /\ o.vote # n
                 /\ ~in_doubt \/ ~Holds("no vote in doubt")
                 /\ vote_is_durable \/ ~Holds("a vote is given when durable")
        acks == /\ r = "follower" /\ t > 0 /\ won[t] # <<>> /\ won[t][1] # n
                /\ ~in_doubt \/ ~Holds("no acknowledgement in doubt")
                /\ term_is_durable \/ ~Holds("the term is durable before an acknowledgement")
        vouched == IF ~acks THEN 0
                   ELSE IF Holds("entries are durable before an acknowledgement")
                   THEN Min(Matched(o.log, t), DurableIndex(d, q, o.log))
                   ELSE Matched(o.log, t)
    IN  /\ disk' = [disk EXCEPT ![n] = d]
        /\ queue' = [queue EXCEPT ![n] = q]
        /\ own' = [own EXCEPT ![n] = o]
        /\ role' = [role EXCEPT ![n] = r]
        /\ asked' = IF ~asks THEN asked
                    ELSE asked \union {[t |-> t, c |-> n, index |-> last,
                                        last |-> IF last = 0 THEN 0 ELSE o.log[last].t]}
        /\ granted' = granted \union (IF asks THEN {<<t, n, n>>} ELSE {})
                              \union (IF votes THEN {<<t, n, o.vote>>} ELSE {})
        /\ acked' = IF vouched > 0 /\ vouched > acked[t][n]
                    THEN [acked EXCEPT ![t][n] = vouched] ELSE acked
        /\ slip' = \/ slip
                   \/ /\ vouched > 0 /\ vouched > acked[t][n]
                      /\ \E i \in 1..vouched : i <= Len(d.log) /\ ~IsRead(d.log[i])

Write(n, writes, r) ==
    Become(n, disk[n], queue[n] \o writes, After(own[n], writes), r, n \in doubt)

Persist(n) ==
    /\ queue[n] # <<>>
    /\ Become(n, Written(disk[n], Head(queue[n])), Tail(queue[n]), own[n], role[n], n \in doubt)
    /\ UNCHANGED <<doubt, won, sent, commit, budget>>

-----------------------------------------------------------------------------
(* Elections.                                                              *)

(* A node campaigns in the term after its own, or after a term that it has *)
(* heard of.                                                               *)
Stand(n) ==
    \E t \in Term :
        /\ t > own[n].term /\ MayStand(n, t)
        /\ t > own[n].term + 1 => \E request \in asked : request.t = t - 1
        /\ n \in doubt => ~Holds("no vote in doubt")
        /\ Covers(own[n].log, gone[n]) \/ ~Holds("no campaign behind a discarded log")
        /\ Write(n, <<HardState(t, n)>>, "candidate")
        /\ UNCHANGED <<doubt, won, sent, commit, budget>>

(* A faulty entry counts as present.                                       *)
IsUpToDate(request, log) ==
    LET holes == {i \in DOMAIN log : ~IsRead(log[i])}
        index == IF holes = {} \/ Holds("what cannot be read counts in elections")
                 THEN Len(log)
                 ELSE CHOOSE i \in 0..Len(log) : i + 1 \in holes /\ \A j \in 1..i : j \notin holes
        last == IF index = 0 THEN 0 ELSE log[index].t
    IN  /\ request.last >= last
        /\ request.last = last => request.index >= index

Vote(n) ==
    \E request \in asked :
        /\ request.c # n
        /\ request.t >= own[n].term
        /\ request.t = own[n].term => own[n].vote = None /\ role[n] = "follower"
        /\ n \in doubt => ~Holds("no vote in doubt")
        /\ IsUpToDate(request, own[n].log)
        /\ \/ Reaches(request.last, request.index, gone[n])
           \/ ~Holds("a discarded log counts in elections")
        /\ Write(n, <<HardState(request.t, request.c)>>, "follower")
        /\ UNCHANGED <<doubt, won, sent, commit, budget>>

(* A node adopts a leader's newer term. Learning a newer term in any other *)
(* way would only disable actions.                                         *)
Adopt(n) ==
    \E t \in Term :
        /\ t > own[n].term /\ won[t] # <<>>
        /\ Write(n, <<HardState(t, None)>>, "follower")
        /\ UNCHANGED <<doubt, won, sent, commit, budget>>

HasWon(n) ==
    /\ role[n] = "candidate"
    /\ {m \in Node : <<own[n].term, m, n>> \in granted} \in Quorums

Win(n) ==
    LET t == own[n].term IN
    /\ HasWon(n)
    /\ won' = [won EXCEPT ![t] = Append(@, n)]
    /\ sent' = [sent EXCEPT ![t] = own[n].log]
    /\ role' = [role EXCEPT ![n] = "leader"]
    /\ UNCHANGED <<disk, queue, own, doubt, asked, granted, acked, commit, budget, slip>>

-----------------------------------------------------------------------------
(* Replication.                                                            *)

(* The leader sends an entry before it is durable locally.                 *)
ProposeEntry(n, e) ==
    /\ sent' = [sent EXCEPT ![e.t] = Append(@, e)]
    /\ Write(n, <<Append1(e)>>, "leader")
    /\ UNCHANGED <<doubt, won, commit, budget>>

Propose(n) ==
    /\ role[n] = "leader"
    /\ Cardinality({i \in DOMAIN own[n].log : ~IsBarrier(own[n].log[i])}) < MaxLog
    /\ ProposeEntry(n, Entry(own[n].term, n, None))

(* A follower receives one entry. Batches need no modelling, because their *)
(* entries are written one by one. RepairEntry handles an entry that is    *)
(* present but unreadable.                                                 *)
Receive(n) ==
    LET t == own[n].term
        log == own[n].log
    IN  /\ t > 0 /\ won[t] # <<>> /\ won[t][1] # n
        /\ \E i \in DOMAIN sent[t] :
            LET e == sent[t][i]
                is_unknown == i <= Len(log) /\ ~IsKnown(log[i])
                differs_later == \E j \in DOMAIN log \ 1..i :
                    /\ j <= Len(sent[t]) /\ IsKnown(log[j]) /\ IsKnown(sent[t][j])
                    /\ log[j].t # sent[t][j].t
                writes ==
                    IF i > Len(log) THEN <<Append1(e)>>
                    ELSE IF SameTerm(log, sent[t], i) THEN <<>>
                    ELSE IF ~is_unknown THEN <<Cut(i - 1), Append1(e)>>
                    ELSE IF ~Holds("unknown does not mean different") THEN <<Cut(i - 1), Append1(e)>>
                    ELSE IF ~Holds("unknown does not mean equal") THEN <<Repair(i, e)>>
                    ELSE IF ~differs_later THEN <<>>
                    ELSE IF Holds("an unknown entry is replaced in one write") THEN <<Replace(i, e)>>
                    ELSE <<Cut(i - 1), Append1(e)>>
            IN  /\ IsRead(e)
                /\ i > 1 => SameTerm(log, sent[t], i - 1)
                /\ writes = <<>> => role[n] = "candidate"
                /\ Write(n, writes, "follower")
        /\ UNCHANGED <<doubt, won, sent, commit, budget>>

Committed(n) ==
    LET t == own[n].term
        durable == IF Holds("a leader counts what is durable")
                   THEN DurableIndex(disk[n], queue[n], own[n].log) ELSE Len(own[n].log)
        Reached(i) == {m \in Node : IF m = n THEN durable >= i ELSE acked[t][m] >= i} \in Quorums
    IN  IF role[n] # "leader" THEN 0
        ELSE Max({0} \union {i \in DOMAIN sent[t] : /\ Reached(i)
                                                    /\ \/ sent[t][i].t = t
                                                       \/ ~Holds("only the own term is counted")})

HasCommitted(n) == role[n] = "leader" /\ Committed(n) > commit[own[n].term]

Commit(n) ==
    /\ HasCommitted(n)
    /\ commit' = [commit EXCEPT ![own[n].term] = Committed(n)]
    /\ UNCHANGED <<disk, queue, own, role, doubt, won, sent, asked, granted, acked, budget, slip>>

-----------------------------------------------------------------------------
(* Crashes, corruption and repair. A crash that loses no write only resets *)
(* the role, which is equivalent to the node taking no step.               *)

Crash(n) ==
    /\ crashes < MaxCrash
    /\ queue[n] # <<>>
    /\ crashes' = crashes + 1
    /\ doubt' = IF Holds("doubt outlives a crash") THEN doubt ELSE doubt \ {n}
    /\ Become(n, disk[n], <<>>, disk[n], "follower", n \in doubt')
    /\ UNCHANGED <<won, sent, commit, damages, losses>>

(* The term of the last entry is always known: it is in the header that    *)
(* proves that a later frame existed.                                      *)
Damage(n) ==
    /\ damages < MaxDamage
    /\ \E i \in DOMAIN disk[n].log, s \in Damages :
        /\ IsRead(disk[n].log[i])
        /\ s # "known" => i < Len(disk[n].log)
        /\ disk' = [disk EXCEPT ![n].log[i].state = s]
        /\ own' = [own EXCEPT ![n] = After(disk'[n], queue[n])]
    /\ damages' = damages + 1
    /\ UNCHANGED <<queue, role, doubt, won, sent, asked, granted, acked, commit, crashes, losses, slip>>

(* Any peer that has the entry can repair it. The entry is identified by   *)
(* its term, or by a matching later entry.                                 *)
RepairEntry(n) ==
    LET log == own[n].log IN
    \E i \in DOMAIN log, t \in Term :
        /\ ~IsRead(log[i])
        /\ i <= Len(sent[t]) /\ IsRead(sent[t][i])
        /\ \/ SameTerm(log, sent[t], i)
           \/ ~IsKnown(log[i]) /\ {j \in DOMAIN log \ 1..i : SameTerm(log, sent[t], j)} # {}
        /\ Write(n, <<Repair(i, sent[t][i])>>, role[n])
        /\ sent' = IF role[n] = "leader" THEN [sent EXCEPT ![own[n].term][i] = sent[t][i]] ELSE sent
        /\ UNCHANGED <<doubt, won, commit, budget>>

-----------------------------------------------------------------------------
(* Recovery from possible data loss (doubt).                               *)

(* The newest frames were durable, but are corrupt and look like a torn    *)
(* write. The node loses any tail of its log, and any newer term and vote. *)
Lose(n) ==
    /\ losses < MaxLoss /\ MayLose(n)
    /\ \E keep \in 0..Len(disk[n].log), t \in 0..disk[n].term, v \in {None, disk[n].vote} :
        LET log == SubSeq(disk[n].log, 1, keep)
            d == [term |-> t, vote |-> v, log |-> log]
        IN  /\ v # None => t = disk[n].term
            /\ keep > 0 => log[keep].t <= t
            /\ Become(n, d, <<>>, d, "follower", Holds("what may have been lost is doubted"))
    /\ doubt' = IF Holds("what may have been lost is doubted") THEN doubt \union {n} ELSE doubt
    /\ losses' = losses + 1
    /\ UNCHANGED <<won, sent, commit, crashes, damages>>

(* A leader appends a barrier entry that names a node in doubt.            *)
Bar(n) ==
    \E d \in doubt \ {n} :
        /\ role[n] = "leader" /\ SoundRule \in {"barrier", "barred"}
        /\ \A i \in DOMAIN own[n].log : own[n].log[i].ends # d
        /\ ProposeEntry(n, Entry(own[n].term, n, d))

IsSound(n) ==
    LET t == disk[n].term
        durable == DurableIndex(disk[n], queue[n], own[n].log)
        IsLed == t > 0 /\ t = own[n].term /\ won[t] # <<>>
        Follows(i) == i > 0 => i <= durable /\ SameTerm(disk[n].log, sent[t], i)
    IN  CASE SoundRule = "never" -> FALSE
        \* n durably holds a barrier that was proposed after the loss and committed without n.
          [] SoundRule = "barrier" ->
                \E s \in Term : \E i \in 1..commit[s] :
                    sent[s][i].ends = n /\ i <= durable /\ SameTerm(disk[n].log, sent[s], i)
        \* n durably holds its barrier, committed or not.
          [] SoundRule = "barred" ->
                \E s \in Term : \E i \in DOMAIN sent[s] :
                    sent[s][i].ends = n /\ i <= durable /\ SameTerm(disk[n].log, sent[s], i)
        \* n has heard from a leader.
          [] SoundRule = "heard" -> IsLed
        \* n has the leader's whole log.
          [] SoundRule = "level" -> IsLed /\ Follows(Len(sent[t]))
        \* n has all entries that the leader has committed, including one of the leader's term.
          [] SoundRule = "committed" -> IsLed /\ commit[t] > 0 /\ Follows(commit[t])
        \* As "committed", and both the election and the commit had a quorum without n.
          [] SoundRule = "without" ->
                /\ IsLed /\ commit[t] > 0 /\ Follows(commit[t])
                /\ {m \in Node \ {n} : <<t, m, won[t][1]>> \in granted} \in Quorums
                /\ {m \in Node \ {n} : m = won[t][1] \/ acked[t][m] >= commit[t]} \in Quorums
        \* A quorum without n still follows the leader, and n has the leader's whole log.
          [] SoundRule = "round" ->
                /\ IsLed /\ Follows(Len(sent[t]))
                /\ role[won[t][1]] = "leader" /\ own[won[t][1]].term = t
                /\ {m \in Node \ {n} : own[m].term = t /\ role[m] # "candidate"} \in Quorums

BecomeSound(n) ==
    /\ n \in doubt /\ IsSound(n)
    /\ doubt' = doubt \ {n}
    /\ Become(n, disk[n], queue[n], own[n], role[n], FALSE)
    /\ UNCHANGED <<won, sent, commit, budget>>

-----------------------------------------------------------------------------
(* Discarding the log. One atomic write stores the node's in-memory term,  *)
(* vote and last entry, and ends the log. The leader's permit is not       *)
(* modelled, because only liveness needs it.                               *)

Discard(n) ==
    LET d == [own[n] EXCEPT !.log = <<>>] IN
    /\ discards < MaxDiscard /\ own[n].log # <<>>
    /\ discards' = discards + 1
    /\ gone' = IF Covers(own[n].log, gone[n]) THEN [gone EXCEPT ![n] = own[n].log] ELSE gone
    /\ Become(n, d, <<>>, d, "follower", n \in doubt)
    /\ UNCHANGED <<doubt, won, sent, commit, budget>>

(* The node forgets the discarded log once its new log is as up to date.   *)
Forget(n) ==
    /\ gone[n] # <<>>
    /\ IF Holds("a discarded log is forgotten when its successor is durable")
       THEN Covers(SubSeq(own[n].log, 1, DurableIndex(disk[n], queue[n], own[n].log)), gone[n])
       ELSE Covers(own[n].log, gone[n])
    /\ gone' = [gone EXCEPT ![n] = <<>>]
    /\ UNCHANGED <<disk, queue, own, role, doubt, won, sent, asked, granted, acked, commit,
                   budget, slip, discards>>

-----------------------------------------------------------------------------
Init ==
    /\ disk = [n \in Node |-> [term |-> 0, vote |-> None, log |-> <<>>]]
    /\ queue = [n \in Node |-> <<>>]
    /\ own = disk
    /\ role = [n \in Node |-> "follower"]
    /\ doubt = {}
    /\ won = [t \in Term |-> <<>>]
    /\ sent = [t \in Term |-> <<>>]
    /\ asked = {}
    /\ granted = {}
    /\ acked = [t \in Term |-> [n \in Node |-> 0]]
    /\ commit = [t \in Term |-> 0]
    /\ gone = [n \in Node |-> <<>>]
    /\ crashes = 0 /\ damages = 0 /\ losses = 0 /\ discards = 0
    /\ slip = FALSE

(* Elections and commits conclude as soon as a quorum has replied.         *)
(* Concluding later is equivalent to the replies arriving later.           *)
Concludes == \E n \in Node : Win(n) \/ Commit(n)
IsConcluded == \A n \in Node : ~HasWon(n) /\ ~HasCommitted(n)

Acts(n) ==
    \/ Persist(n)
    \/ Stand(n) \/ Vote(n) \/ Adopt(n)
    \/ Propose(n) \/ Receive(n)
    \/ Crash(n) \/ Damage(n) \/ RepairEntry(n)
    \/ Lose(n) \/ Bar(n) \/ BecomeSound(n)

Next ==
    \/ /\ Concludes \/ (IsConcluded /\ \E n \in Node : Acts(n))
       /\ UNCHANGED <<gone, discards>>
    \/ IsConcluded /\ \E n \in Node : Discard(n) \/ Forget(n)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
(* Invariants.                                                             *)

OwnIsDiskAndQueue == \A n \in Node : own[n] = After(disk[n], queue[n])

ElectionSafety == \A t \in Term : Len(won[t]) <= 1

VoteOnce == \A g, h \in granted : g[1] = h[1] /\ g[2] = h[2] => g[3] = h[3]

(* Each vote is on the voter's disk, unless data was lost.                 *)
VotesAreDurable ==
    \A g \in granted : LET d == disk[g[2]] IN
        \/ g[2] \in doubt \/ losses > 0
        \/ d.term > g[1]
        \/ d.term = g[1] /\ d.vote = g[3]

(* Whether n has discarded entry i of the leader of t, and remembers so.   *)
Defends(n, t, i) == i <= Len(gone[n]) /\ SameEntry(gone[n][i], sent[t][i])

(* Entries acknowledged in a node's current term are on its disk, unless   *)
(* it has discarded them, and so is that term.                             *)
AcksAreDurable ==
    \A t \in Term, n \in Node : LET d == disk[n] IN
        \/ acked[t][n] = 0
        \/ losses > 0
        \/ d.term > t
        \/ /\ d.term = t
           /\ \A i \in 1..acked[t][n] :
                \/ i <= Len(d.log) /\ SameEntry(d.log[i], sent[t][i])
                \/ Defends(n, t, i)

PromisesAreReadable == ~slip

(* On disks and in leaders' logs, the same term at the same index implies  *)
(* the same log up to that index. Anything that a crash can leave is the   *)
(* disk of another reachable state.                                        *)
LogMatching ==
    LET logs == {disk[n].log : n \in Node} \union {sent[t] : t \in Term}
    IN  \A a, b \in logs : \A i \in 1..Min(Len(a), Len(b)) :
            a[i].t = b[i].t => \A j \in 1..i : SameEntry(a[j], b[j])

(* Every leader has the entries that earlier leaders committed.            *)
LeaderCompleteness ==
    \A s, t \in Term :
        s < t /\ won[t] # <<>> =>
            \A i \in 1..commit[s] : i <= Len(sent[t]) /\ SameEntry(sent[s][i], sent[t][i])

(* No two different entries are committed at the same index.               *)
StateMachineSafety ==
    \A s, t \in Term : \A i \in 1..Min(commit[s], commit[t]) : SameEntry(sent[s][i], sent[t][i])

Has(n, t, i) == i <= Len(disk[n].log) /\ SameEntry(disk[n].log[i], sent[t][i])

(* A committed entry stays on the disks of a quorum, or in their memory of *)
(* a discarded log.                                                        *)
CommittedIsHeld ==
    \A t \in Term : \A i \in 1..commit[t] :
        {n \in Node : Has(n, t, i) \/ n \in doubt \/ Defends(n, t, i)} \in Quorums

(* A committed entry is readable on a quorum, except for injected          *)
(* corruption.                                                             *)
CommittedIsReadable ==
    \A t \in Term : \A i \in 1..commit[t] :
        LET readable == {n \in Node : \/ n \in doubt \/ Defends(n, t, i)
                                      \/ Has(n, t, i) /\ IsRead(disk[n].log[i])}
        IN  2 * (damages + Cardinality(readable)) > Cardinality(Node)

(* A repair restores the original entry and changes nothing else.          *)
RepairIsExact ==
    \A n \in Node : \A k \in DOMAIN queue[n] :
        queue[n][k].kind = "repair" =>
            LET w == queue[n][k]
                d == After(disk[n], SubSeq(queue[n], 1, k - 1))
                e == Written(d, w)
            IN  /\ w.i <= Len(d.log) /\ SameEntry(d.log[w.i], w.e)
                /\ Len(e.log) = Len(d.log)

(* Not a real invariant: one configuration violates it to show that a      *)
(* leader can hold an entry that no node can repair.                       *)
LeaderCanBeRepaired ==
    \A n \in Node : role[n] = "leader" =>
        \A i \in DOMAIN own[n].log :
            \/ IsRead(own[n].log[i])
            \/ \E m \in Node : /\ i <= Len(own[m].log) /\ IsRead(own[m].log[i])
                               /\ SameEntry(own[m].log[i], own[n].log[i])
=============================================================================
