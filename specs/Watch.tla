------------------------------- MODULE Watch --------------------------------
(***************************************************************************)
(* A watch that resumes on another member: WatchCursor in                  *)
(* huton/_runtime/backend/waiting/watch_cursor.py, and huton/core/replica/change_history.py.         *)
(*                                                                         *)
(* Command r writes r to each key in Changes(r). Members apply the same    *)
(* commands and keep a history of the latest ones. A member loses its      *)
(* history when a snapshot replaces its state. This module assumes that    *)
(* all members have the same commands, which Raft.tla checks.              *)
(***************************************************************************)
EXTENDS Integers, FiniteSets

CONSTANTS
  Members,
  None,         \* no member
  MaxRevision   \* model bound: revisions

VARIABLES
  committed,    \* the last committed command
  applied,      \* per member: the last applied command
  held,         \* per member: the commands in its history
  since,        \* per member: the revision after which it claims a complete history
  at,           \* the member that serves the watch
  revision,     \* the revision to resume after, or 0 if there is none
  given,        \* the keys of the current state delivered so far; all keys while changes are streamed
  known,        \* the watcher's value for each key
  asked,        \* the highest revision that the watch has resumed after
  twice         \* whether a change was delivered twice

vars == <<committed, applied, held, since, at, revision, given, known, asked, twice>>
member == <<applied, held, since>>
watcher == <<at, revision, given, known, asked, twice>>

Keys == {1, 2}
Changes(r) == IF r % 2 = 0 THEN Keys ELSE {1}

Max(some) == CHOOSE x \in some : \A y \in some : y <= x
Min(some) == CHOOSE x \in some : \A y \in some : x <= y
Content(r) == [k \in Keys |-> Max({0} \cup {c \in 1..r : k \in Changes(c)})]

-----------------------------------------------------------------------------
(* Members. *)

commit ==
  /\ committed < MaxRevision
  /\ committed' = committed + 1
  /\ UNCHANGED <<member, watcher>>

apply(m) ==
  /\ applied[m] < committed
  /\ applied' = [applied EXCEPT ![m] = @ + 1]
  /\ held' = [held EXCEPT ![m] = @ \cup {applied'[m]}]
  /\ UNCHANGED <<committed, since, watcher>>

\* The remaining history starts after the dropped command.
SinceForgotten(r) == r
begin_part(m) ==
  /\ held[m] # {}
  /\ since' = [since EXCEPT ![m] = SinceForgotten(Min(held[m]))]
  /\ held' = [held EXCEPT ![m] = @ \ {Min(@)}]
  /\ UNCHANGED <<committed, applied, watcher>>

\* After a snapshot or a restart from a checkpoint, the member has no history for its state.
SinceRestored(m, r) == r
restore(m) ==
  /\ \E r \in 0..committed :
       /\ r # applied[m]
       /\ applied' = [applied EXCEPT ![m] = r]
       /\ held' = [held EXCEPT ![m] = {}]
       /\ since' = [since EXCEPT ![m] = SinceRestored(m, r)]
       \* A member's state goes back only in a restart, which ends its watches.
       /\ at' = IF at = m /\ r < applied[m] THEN None ELSE at
  /\ UNCHANGED <<committed, revision, given, known, asked, twice>>

-----------------------------------------------------------------------------
(* The watcher. *)

\* The member must first apply all committed commands, as for any linearizable read.
MayOpen(m) == applied[m] = committed
GoesOnAfter(m) == revision

open(m) ==
  /\ at = None
  /\ MayOpen(m)
  /\ at' = m
  /\ revision' = GoesOnAfter(m)
  /\ given' = IF revision = 0 THEN {} ELSE Keys
  /\ UNCHANGED <<committed, member, known, asked, twice>>

break ==
  /\ at # None
  /\ at' = None
  /\ UNCHANGED <<committed, member, revision, given, known, asked, twice>>

Remembers(m) == revision > 0 /\ since[m] <= revision
IsNext(r) == r > revision
Told(r) == Changes(r)

take ==
  /\ at # None
  /\ given = Keys
  /\ Remembers(at)
  /\ \E r \in {Min({MaxRevision + 1} \cup {c \in held[at] : IsNext(c)})} :
       /\ r <= MaxRevision
       /\ known' = [k \in Keys |-> IF k \in Told(r) THEN r ELSE known[k]]
       /\ twice' = (twice \/ r <= revision)
       /\ revision' = r
       /\ asked' = Max({asked, r})
  /\ UNCHANGED <<committed, member, at, given>>

\* Delivered keys that have since changed are delivered again with the next key.
Again == given

\* A member that cannot resume the watch sends the current state, key by key.
page ==
  /\ at # None
  /\ given # Keys \/ ~Remembers(at)
  /\ \E before \in {IF given = Keys THEN {} ELSE Again} :
     \E key \in {Min(Keys \ (IF given = Keys THEN {} ELSE given))} :
       /\ known' = [k \in Keys |-> IF k \in before \cup {key} THEN Content(applied[at])[k] ELSE known[k]]
       /\ given' = (IF given = Keys THEN {} ELSE given) \cup {key}
  /\ revision' = IF given' = Keys THEN applied[at] ELSE 0
  /\ asked' = Max({asked, revision'})
  /\ UNCHANGED <<committed, member, at, twice>>

-----------------------------------------------------------------------------

Init ==
  /\ committed = 0
  /\ applied = [m \in Members |-> 0]
  /\ held = [m \in Members |-> {}]
  /\ since = [m \in Members |-> 0]
  /\ at = None
  /\ revision = 0
  /\ given = {}
  /\ known = [k \in Keys |-> 0]
  /\ asked = 0
  /\ twice = FALSE

Next ==
  \/ commit
  \/ \E m \in Members : apply(m) \/ begin_part(m) \/ restore(m) \/ open(m)
  \/ break
  \/ take
  \/ page

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

\* The watcher knows every change up to its resume revision, and each change in full.
NoGap == revision > 0 => known = Content(revision)

NoDouble == ~twice

\* The current state that is delivered is never older than what the watcher already knew.
NeverBack == revision > 0 => revision = asked

\* Witness: a watch that resumed on another member never receives a change.
NeverGoesOn == ~(at # None /\ revision > 1 /\ since[at] > 0 /\ since[at] < revision)
=============================================================================
