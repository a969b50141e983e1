------------------------------ MODULE Fencing ------------------------------
(***************************************************************************)
(* Instances with restore on start overlap on one prefix:                  *)
(* huton/core/archive/commits.py and huton/_runtime/backups/fence.py.      *)
(*                                                                         *)
(* An instance has a claim and a timeline, both with its number. It is     *)
(* idle until its first write. Any instance may pause or die at any step,  *)
(* and its last upload may arrive at any later time. Abstractions:         *)
(*                                                                         *)
(* - Claims get rising numbers at once. A listing is one step.             *)
(* - Each segment has one write, and stands for the data up to it. Bases,  *)
(*   scheduled backups, merges and pruning are omitted.                    *)
(* - A lease may end at any time. A successor's wait outlasts the leases   *)
(*   from before its claim, so the clocks run at nearly the same rate.     *)
(* - A lost reply is a delay, because the request is repeated.             *)
(***************************************************************************)
EXTENDS Integers, FiniteSets

CONSTANTS
  MaxInstances,  \* model bound: starts
  MaxWrites      \* model bound: users' writes

VARIABLES
  instance,   \* per number: what the process knows
  claims,     \* the numbers of the stored claims
  histories,  \* the numbers of the timelines whose histories are stored
  sent,       \* the segments in flight
  segments,   \* the stored ones
  writes,     \* how many writes users have begun
  seen        \* the writes that were acknowledged, or that a read has returned

vars == <<instance, claims, histories, sent, segments, writes, seen>>

Numbers == 1..MaxInstances
Max(set) == CHOOSE x \in set : \A y \in set : y <= x
Min(set) == CHOOSE x \in set : \A y \in set : y >= x

Nothing == [timeline |-> 0, index |-> 0, revision |-> 0, data |-> {}]

Unborn == [step |-> "none",
           fork |-> Nothing,             \* the segment that it has restored
           known |-> [t \in Numbers |-> 0],  \* per timeline, the highest name that its history continues or replaces
           mustWrite |-> FALSE,          \* whether it has to become the head before it serves
           index |-> 0,                  \* of its last committed segment
           data |-> {},                  \* the committed writes
           batch |-> {},                 \* those that it is committing
           hasLease |-> FALSE]

At(i, step) == instance[i].step = step
Becomes(i, new) == instance' = [instance EXCEPT ![i] = new]
Moves(i, from, to) == At(i, from) /\ Becomes(i, [instance[i] EXCEPT !.step = to])

-----------------------------------------------------------------------------
(* What a listing shows. *)

Of(t) == {s \in segments : s.timeline = t}
HeadNumber == Max({0} \cup {s.timeline : s \in segments})

\* A restore takes the last segment of the highest timeline that has one.
Latest == IF segments = {} THEN {Nothing} ELSE {s \in Of(HeadNumber) : \A r \in Of(HeadNumber) : r.index <= s.index}

ForksElsewhere(t, fork) == t \in histories /\ instance[t].fork # fork

\* A writer deletes the lower claims before its first upload. So if the lowest claim is above the head, the first
\* segment of any timeline up to it may yet arrive, and undo what a start from `fork' lets its clients read.
MayBeUndone(fork) == \E t \in (HeadNumber + 1)..Min(claims) : ForksElsewhere(t, fork)

\* The name of a late segment has the revision that was replayed, or the first one of its timeline.
Known(t, fork) ==
  Max({s.revision : s \in Of(t)} \cup {IF t = fork.timeline THEN fork.index ELSE 0, IF t \in histories THEN 1 ELSE 0})

IsHighest(i) == i \in claims /\ \A c \in claims : c <= i

\* A later start that has closed may have shown its clients a late segment, which this instance lacks.
WasOvertaken(i) == instance[i].index = 0 /\ \E t \in (i + 1)..MaxInstances : ForksElsewhere(t, instance[i].fork)

Check(i) == IsHighest(i) /\ ~WasOvertaken(i)

-----------------------------------------------------------------------------
(* A start. *)

claim(i) ==
  /\ Moves(i, "none", "claimed") /\ \A j \in 1..(i - 1) : ~At(j, "none")
  /\ claims' = claims \cup {i}
  /\ UNCHANGED <<histories, sent, segments, writes, seen>>

Restored(i, step, fork) ==
  [instance[i] EXCEPT !.step = step, !.fork = fork, !.data = fork.data, !.mustWrite = claims # {} /\ MayBeUndone(fork),
                      !.known = [t \in Numbers |-> IF t < i THEN Known(t, fork) ELSE 0]]

restore(i) ==
  /\ At(i, "claimed") /\ \E fork \in Latest : Becomes(i, Restored(i, "restored", fork))
  /\ UNCHANGED <<claims, histories, sent, segments, writes, seen>>

LeasesHaveEnded(i) == \A j \in 1..(i - 1) : ~instance[j].hasLease
Described(i) == {i}

store_history(i) ==
  /\ LeasesHaveEnded(i)
  /\ Moves(i, "restored", IF instance[i].mustWrite THEN "clearing" ELSE "idle")
  /\ histories' = histories \cup Described(i)
  /\ UNCHANGED <<claims, sent, segments, writes, seen>>

-----------------------------------------------------------------------------
(* Reads. *)

IsServing(i) == instance[i].step \in {"idle", "writer"} \/ instance[i].batch # {}
MayRead(i) == IsServing(i) /\ instance[i].hasLease
Visible(i) == instance[i].data

\* A successor may have shown the segment that is being uploaded, and closed since.
HasNoUpload(i) == ~At(i, "uploading")

renew(i) ==
  /\ IsServing(i) /\ HasNoUpload(i) /\ Check(i) /\ Becomes(i, [instance[i] EXCEPT !.hasLease = TRUE])
  /\ UNCHANGED <<claims, histories, sent, segments, writes, seen>>

expire(i) ==
  /\ Becomes(i, [instance[i] EXCEPT !.hasLease = FALSE])
  /\ UNCHANGED <<claims, histories, sent, segments, writes, seen>>

read(i) ==
  /\ MayRead(i) /\ seen' = seen \cup Visible(i)
  /\ UNCHANGED <<instance, claims, histories, sent, segments, writes>>

-----------------------------------------------------------------------------
(* Writes. An instance that fails a check waits at that step, and resumes once the check passes. *)

propose(i) ==
  /\ instance[i].step \in {"idle", "writer"} /\ writes < MaxWrites /\ writes' = writes + 1
  /\ Becomes(i, [instance[i] EXCEPT !.step = IF @ = "idle" THEN "clearing" ELSE "ready", !.batch = {writes'}])
  /\ UNCHANGED <<claims, histories, sent, segments, seen>>

Replaced(i) == {c \in claims : c < i}

delete_claim(i) ==
  /\ At(i, "clearing") /\ \E c \in Replaced(i) : claims' = claims \ {c}
  /\ UNCHANGED <<instance, histories, sent, segments, writes, seen>>

MayBegin(i) == Check(i)

begin_writing(i) ==
  /\ Replaced(i) = {} /\ MayBegin(i) /\ Moves(i, "clearing", "ready")
  /\ UNCHANGED <<claims, histories, sent, segments, writes, seen>>

\* A name has the revision before the segment's entries, but at least the first one of the timeline.
Name(index) == Max({1, index - 1})

Segment(i) ==
  LET me == instance[i] IN
  [timeline |-> i, index |-> me.index + 1, revision |-> Name(me.index + 1), data |-> me.data \cup me.batch]

upload(i) ==
  /\ Moves(i, "ready", "uploading") /\ sent' = sent \cup {Segment(i)}
  /\ UNCHANGED <<claims, histories, segments, writes, seen>>

arrive ==
  /\ \E s \in sent : sent' = sent \ {s} /\ segments' = segments \cup {s}
  /\ UNCHANGED <<instance, claims, histories, writes, seen>>

IsStored(i) == Segment(i) \in segments
MayCommit(i) == IsHighest(i)

commit(i) ==
  /\ At(i, "uploading") /\ IsStored(i) /\ MayCommit(i)
  /\ Becomes(i, [instance[i] EXCEPT !.step = "writer", !.index = @ + 1, !.data = Segment(i).data, !.batch = {},
                                    !.hasLease = TRUE])
  /\ seen' = seen \cup instance[i].batch
  /\ UNCHANGED <<claims, histories, sent, segments, writes>>

\* A start continues a timeline only on its original directory, which has each entry that it has begun to upload.
AfterRestart(me) == [me EXCEPT !.hasLease = FALSE]

restart(i) ==
  /\ At(i, "uploading") /\ IsHighest(i) /\ Becomes(i, AfterRestart(instance[i]))
  /\ UNCHANGED <<claims, histories, sent, segments, writes, seen>>

-----------------------------------------------------------------------------
(* An instance that has never begun to write stops serving, and then withdraws its claim. *)

MayWithdraw(i) == instance[i].step \in {"claimed", "restored", "idle"}
Stopped(me) == [me EXCEPT !.step = "closed", !.batch = {}, !.hasLease = FALSE]

withdraw(i) ==
  /\ MayWithdraw(i) /\ Becomes(i, Stopped(instance[i])) /\ claims' = claims \ {i}
  /\ UNCHANGED <<histories, sent, segments, writes, seen>>

-----------------------------------------------------------------------------

Step(i) ==
  \/ claim(i) \/ restore(i) \/ store_history(i) \/ renew(i) \/ expire(i) \/ read(i)
  \/ propose(i) \/ delete_claim(i) \/ begin_writing(i) \/ upload(i) \/ commit(i) \/ restart(i) \/ withdraw(i)

Init ==
  /\ instance = [i \in Numbers |-> Unborn]
  /\ claims = {} /\ histories = {} /\ sent = {} /\ segments = {} /\ writes = 0 /\ seen = {}

Next == arrive \/ \E i \in Numbers : Step(i)
Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

\* At every instant, a restore has each write that a client has seen.
Restorable == \A s \in Latest : seen \subseteq s.data

\* No linearizable read is stale.
Fresh == \A i \in Numbers : MayRead(i) => seen \subseteq Visible(i)

\* No segment of a fenced instance makes a restore refuse to choose.
NoConflict == \A s \in segments : s.timeline < HeadNumber => s.revision <= instance[HeadNumber].known[s.timeline]

\* Witness: refuted when an instance commits its second write after a successor has come and gone.
NeverResumes == ~(instance[1].index = 2 /\ At(2, "closed") /\ instance[2].fork.index = 1 /\ 2 \in histories)

\* Witness: refuted when a successor commits although it lacks a stored segment of its predecessor.
NeverLate == \A s \in segments : ~(instance[2].index > 0 /\ s.timeline = 1 /\ ~(s.data \subseteq instance[2].data))
=============================================================================
