------------------------------ MODULE Storage ------------------------------
(***************************************************************************)
(* One member and its disk: the log, and the state, which is written       *)
(* later. The two are synced independently (huton/_lmdb/), so this       *)
(* module checks what a crash leaves between any two writes.               *)
(*                                                                         *)
(* Actions are named after the handlers in huton/core/raft/, except for recover *)
(* and checkpoint, which are from huton/core/storage/interface.py.              *)
(*                                                                         *)
(* Logs and states are modeled in full, from the first entry. Entries up   *)
(* to `base' count as compacted, and are available only from the state.    *)
(***************************************************************************)
EXTENDS Integers, Sequences

CONSTANTS
  Versions,     \* the possible entries; one can replace another at an index
  MaxIndex,     \* model bound: entries in a log
  MaxWrites     \* model bound: pending log writes

VARIABLES
  log,          \* the core's view of the log
  base,         \* the last compacted index
  committed,    \* the commit index
  applied,      \* the applied index
  checkpointed, \* the last index that the core knows to be in a synced checkpoint
  restoring,    \* whether a snapshot is being written
  told,         \* the last acknowledged index
  disk,         \* the log on disk, its state generation, and how far it still matches `log'
  writes,       \* the same after each pending write, oldest first
  states,       \* per state generation: the entries that it contains
  writing       \* the number of entries in the pending checkpoint, or 0

vars == <<log, base, committed, applied, checkpointed, restoring, told, disk, writes, states, writing>>

Min(a, b) == IF a < b THEN a ELSE b
Max(a, b) == IF a > b THEN a ELSE b
First(some, n) == SubSeq(some, 1, Min(n, Len(some)))
Begins(some, longer) == First(longer, Len(some)) = some

Newest == IF writes = <<>> THEN disk ELSE writes[Len(writes)]

\* When entry i is replaced, earlier writes no longer match the log from i on (huton/core/raft/durability.py).
Capped(write, i) == [write EXCEPT !.end = Min(@, i - 1)]

Durable == disk.end

\* The log changes from entry i on. One or more writes take the change to disk.
Write(i, new) ==
  /\ Len(writes) + Len(new) <= MaxWrites
  /\ disk' = Capped(disk, i)
  /\ writes' = [w \in 1..Len(writes) |-> Capped(writes[w], i)] \o new

-----------------------------------------------------------------------------
\* An entry from a leader is appended, or replaces an uncommitted entry.
handle_append_entries(i, version) ==
  /\ i \in committed + 1 .. Min(Len(log) + 1, MaxIndex)
  /\ log' = Append(First(log, i - 1), version)
  /\ told' = Min(told, i - 1)
  /\ Write(i, <<[Newest EXCEPT !.log = log', !.end = i]>>)
  /\ UNCHANGED <<base, committed, applied, checkpointed, restoring, states, writing>>

\* The leader advances the commit index, possibly beyond what is on this disk.
commit(i) ==
  /\ i \in committed + 1 .. Len(log)
  /\ committed' = i
  /\ UNCHANGED <<log, base, applied, checkpointed, restoring, told, disk, writes, states, writing>>

\* R7: apply only entries that are committed and on this disk.
MayApply == Min(committed, Durable)

apply_committed ==
  /\ ~restoring
  /\ MayApply > applied
  /\ applied' = MayApply
  /\ UNCHANGED <<log, base, committed, checkpointed, restoring, told, disk, writes, states, writing>>

\* R3, R8: acknowledge only entries that are on this disk.
MayTell == Durable

acknowledge ==
  /\ told' = Max(told, MayTell)
  /\ told' # told
  /\ UNCHANGED <<log, base, committed, applied, checkpointed, restoring, disk, writes, states, writing>>

persisted ==
  /\ writes # <<>>
  /\ disk' = Head(writes)
  /\ writes' = Tail(writes)
  /\ IF disk'.state = disk.state THEN UNCHANGED <<applied, checkpointed, restoring>>
     ELSE applied' = disk'.base /\ checkpointed' = disk'.base /\ restoring' = FALSE
  /\ UNCHANGED <<log, base, committed, told, states, writing>>

-----------------------------------------------------------------------------
\* The applied entries are written to the state, in a separate transaction.
checkpoint ==
  /\ writing = 0 /\ ~restoring
  /\ applied > checkpointed
  /\ writing' = applied
  /\ UNCHANGED <<log, base, committed, applied, checkpointed, restoring, told, disk, writes, states>>

\* The checkpoint is synced.
checkpoint_synced ==
  /\ writing > 0
  /\ states' = [states EXCEPT ![disk.state] = First(log, writing)]
  /\ checkpointed' = writing
  /\ writing' = 0
  /\ UNCHANGED <<log, base, committed, applied, restoring, told, disk, writes>>

\* R11: compact only entries that are in a synced checkpoint.
MayDrop == checkpointed

compact ==
  /\ ~restoring
  /\ MayDrop > base
  /\ base' = MayDrop
  /\ Write(Len(log) + 1, <<[Newest EXCEPT !.base = base', !.end = Len(log)]>>)
  /\ UNCHANGED <<log, committed, applied, checkpointed, restoring, told, states, writing>>

\* R8: a snapshot is a new state generation. A single log write adopts it and empties the log.
Adopts(snapshot) ==
  <<[log |-> snapshot, base |-> Len(snapshot), state |-> Newest.state + 1, end |-> Len(snapshot)]>>

\* The leader's snapshot is ahead of this member's commit index.
handle_snapshot(version) ==
  /\ ~restoring /\ writing = 0
  /\ committed < MaxIndex
  /\ Newest.state = 1
  /\ log' = Append(First(log, committed), version)
  /\ log' # First(log, committed + 1)
  /\ base' = committed + 1 /\ committed' = committed + 1
  /\ restoring' = TRUE
  /\ told' = Min(told, committed)
  /\ states' = <<states[1], log'>>
  /\ Write(applied + 1, Adopts(log'))
  /\ UNCHANGED <<applied, checkpointed, writing>>

-----------------------------------------------------------------------------
\* The possible results of a crash: if a write is lost, so are all later writes.
Found == {disk} \cup {writes[i] : i \in 1..Len(writes)}

\* A crashed process restarts from one of those results. A pending checkpoint may also have completed.
recover(found, finished) ==
  /\ finished => writing > 0
  /\ disk' = [found EXCEPT !.end = Len(found.log)] /\ writes' = <<>> /\ writing' = 0 /\ restoring' = FALSE
  /\ states' = IF finished THEN [states EXCEPT ![disk.state] = First(log, writing)] ELSE states
  /\ log' = found.log /\ base' = found.base
  /\ applied' = Len(states'[found.state])
  /\ checkpointed' = applied' /\ committed' = applied'
  /\ told' = Min(told, Len(found.log))

-----------------------------------------------------------------------------
Init ==
  /\ log = <<>> /\ base = 0 /\ committed = 0 /\ applied = 0 /\ checkpointed = 0 /\ restoring = FALSE /\ told = 0
  /\ disk = [log |-> <<>>, base |-> 0, state |-> 1, end |-> 0] /\ writes = <<>>
  /\ states = <<<<>>>> /\ writing = 0

Next ==
  \/ \E i \in 1..MaxIndex : commit(i) \/ \E version \in Versions : handle_append_entries(i, version)
  \/ \E version \in Versions : handle_snapshot(version)
  \/ apply_committed \/ acknowledge \/ persisted \/ checkpoint \/ checkpoint_synced \/ compact
  \/ \E found \in Found, finished \in BOOLEAN : recover(found, finished)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
(***************************************************************************)
(* Invariants over every possible result of a crash in the current state.  *)
(***************************************************************************)

StatesFound(found) ==
  {states[found.state]} \cup {First(log, n) : n \in {writing} \ {IF found.state = disk.state THEN 0 ELSE writing}}

\* The log continues where the state ends, and the state agrees with the log.
Recoverable ==
  \A found \in Found : \A state \in StatesFound(found) : found.base <= Len(state) /\ Begins(state, found.log)

\* Acknowledged entries that are committed survive.
Kept == \A found \in Found : Begins(First(log, Min(told, committed)), found.log)

-----------------------------------------------------------------------------
\* Witnesses: TLC must refute these.
NeverCompacts == disk.base = 0
NeverRestores == disk.state = 1
=============================================================================
