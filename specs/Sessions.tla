------------------------------ MODULE Sessions ------------------------------
(***************************************************************************)
(* A write takes effect at most once, across forwarding, retries, leader   *)
(* changes and the expiry of sessions: huton/core/replica/sessions/table.py,    *)
(* and writes.py and forwarded.py in huton/core/replica/requests/.              *)
(*                                                                         *)
(* One client forwards its writes to a leader, and may resend them at any  *)
(* time. Requests and replies may be lost, duplicated, reordered and       *)
(* delayed. Abstractions:                                                  *)
(*                                                                         *)
(* - Raft is assumed. An appended entry is applied once or never, in any   *)
(*   order, even after its leader has been deposed. All members have the   *)
(*   same session table, and snapshots preserve it.                        *)
(* - A session is registered in one step, and may expire at any time.      *)
(* - A leader remembers each attempt that it has handled. The code keeps   *)
(*   only the highest id, and therefore ignores more requests.             *)
(* - Each attempt carries one write. Batches, queues and the reply UNKNOWN *)
(*   are omitted: they only decide when a write is sent.                   *)
(* - A remote client and the nodes that it uses count as one client.       *)
(***************************************************************************)
EXTENDS Integers, Sequences, TLC

CONSTANTS
  Writes,        \* the client's writes
  MaxAttempts,   \* model bound: requests, over all writes
  MaxSessions,   \* model bound: registered sessions
  MaxTerm        \* model bound: leaders

VARIABLES
  write,     \* per write: its session and sequence number, its undecided attempts, and its result
  current,   \* the client's session, and the last sequence number that it assigned
  attempt,   \* the requests sent so far, by id, with their progress and their replies
  leader,    \* per term so far: whether its winner "leads", has "stepped down" or has "restarted"
  table,     \* per session so far: its entry in the session table
  effects    \* per write: how often the state machine has executed it

vars == <<write, current, attempt, leader, table, effects>>

Min(numbers) == CHOOSE least \in numbers : \A other \in numbers : least <= other

Unsent == [session |-> 0, sequence |-> 0, attempts |-> {}, result |-> "pending"]
Pending(w) == write[w].result = "pending"

NewSession == [open |-> TRUE, last |-> 0, ackedBelow |-> 1, results |-> {}]
Expired == [NewSession EXCEPT !.open = FALSE]

-----------------------------------------------------------------------------
(* The client: PendingWrites in writes.py. *)

\* The client may start a new session at any time. Its pending writes keep their old session.
register ==
  /\ Len(table) < MaxSessions
  /\ table' = Append(table, NewSession)
  /\ current' = [session |-> Len(table) + 1, last |-> 0]
  /\ UNCHANGED <<write, attempt, leader, effects>>

\* A retry keeps the session and the sequence number of the first attempt.
NeedsNumber(w) == write[w].session = 0

\* The client no longer waits for any write of the session below this sequence number.
AckedBelow(writes, session) ==
  Min({writes[w].sequence : w \in {w \in Writes : writes[w].session = session /\ writes[w].result = "pending"}})

start_attempt(w) ==
  /\ Pending(w)
  /\ Len(attempt) < MaxAttempts
  /\ current' = IF NeedsNumber(w) THEN [current EXCEPT !.last = @ + 1] ELSE current
  /\ \E numbered \in {IF NeedsNumber(w) THEN [write[w] EXCEPT !.session = current.session, !.sequence = current'.last]
                      ELSE write[w]} :
       write' = [write EXCEPT ![w] = [numbered EXCEPT !.attempts = @ \cup {Len(attempt) + 1}]]
  /\ attempt' = Append(attempt, [write |-> w, term |-> Len(leader),
                                 session |-> write'[w].session, sequence |-> write'[w].sequence,
                                 ackedBelow |-> AckedBelow(write', write'[w].session),
                                 handled |-> FALSE, appended |-> 0, replies |-> {}])
  /\ UNCHANGED <<leader, table, effects>>

\* The caller gets a result. "rejected" is a promise that the write never takes effect.
Ends(w, result) ==
  /\ write' = [write EXCEPT ![w] = [Unsent EXCEPT !.result = result]]
  /\ UNCHANGED <<current, attempt, leader, table, effects>>

Continues(w, state) ==
  /\ write' = [write EXCEPT ![w] = state]
  /\ UNCHANGED <<current, attempt, leader, table, effects>>

\* A write moves to a new session only if all its other attempts are known to have had no effect.
MayMove(others) == others = {}

HandlesReply(w, id, reply) ==
  LET others == write[w].attempts \ {id} IN
  CASE reply = "done" -> Ends(w, "done")
    [] reply = "already acked" -> Ends(w, "unknown")
    \* A node reports an overtaken write as rejected. A remote client sends it again under a new number.
    [] reply = "overtaken" -> Ends(w, "rejected") \/ Continues(w, Unsent)
    [] reply = "refused" -> Continues(w, [write[w] EXCEPT !.attempts = others])
    [] reply = "expired" ->
         IF MayMove(others) THEN Continues(w, Unsent)
         ELSE Ends(w, "unknown") \/ Continues(w, [write[w] EXCEPT !.attempts = others])

finish_write(w) == \E id \in write[w].attempts : \E reply \in attempt[id].replies : HandlesReply(w, id, reply)

\* The node finds the result in its own copy of the session table. This also covers finish_locally_applied.
resolve_overtaken(w) ==
  /\ write[w].session > 0
  /\ \E session \in {table[write[w].session]} :
       /\ write[w].sequence <= session.last
       /\ Ends(w, IF write[w].sequence \in session.results THEN "done" ELSE "rejected")

MayBeAppended(w) == write[w].attempts # {}

\* The write times out, or the node stops.
abort(w) ==
  /\ write[w].session > 0
  /\ Ends(w, IF MayBeAppended(w) THEN "unknown" ELSE "rejected")

-----------------------------------------------------------------------------
(* The leaders: ForwardedRequests in forwarded.py. *)

\* The previous leader need not notice its successor.
elect ==
  /\ Len(leader) < MaxTerm
  /\ leader' = Append(leader, "leads")
  /\ UNCHANGED <<write, current, attempt, table, effects>>

step_down(t) ==
  /\ t \in DOMAIN leader /\ leader[t] = "leads"
  /\ leader' = [leader EXCEPT ![t] = "stepped down"]
  /\ UNCHANGED <<write, current, attempt, table, effects>>

restart(t) ==
  /\ t \in DOMAIN leader /\ leader[t] # "restarted"
  /\ leader' = [leader EXCEPT ![t] = "restarted"]
  /\ attempt' = [id \in DOMAIN attempt |-> [attempt[id] EXCEPT !.handled = @ /\ attempt[id].term # t]]
  /\ UNCHANGED <<write, current, table, effects>>

\* A restarted leader does not know what it accepted, so it cannot refuse a request for its former term.
KnowsTerm(t) == leader[t] # "restarted"

IsDuplicate(request) == request.handled

\* A leader appends a request or refuses it, for example because it is overloaded. A former leader refuses it.
accept_writes(id) ==
  /\ id \in DOMAIN attempt
  /\ KnowsTerm(attempt[id].term)
  /\ ~IsDuplicate(attempt[id])
  /\ \/ /\ leader[attempt[id].term] = "leads"
        /\ attempt' = [attempt EXCEPT ![id].handled = TRUE, ![id].appended = @ + 1]
     \/ attempt' = [attempt EXCEPT ![id].handled = TRUE, ![id].replies = @ \cup {"refused"}]
  /\ UNCHANGED <<write, current, leader, table, effects>>

-----------------------------------------------------------------------------
(* The state machine: SessionTable in table.py. *)

\* A session is idle for too long, is evicted, or is closed.
expire(s) ==
  /\ s \in DOMAIN table /\ table[s].open
  /\ table' = [table EXCEPT ![s] = Expired]
  /\ UNCHANGED <<write, current, attempt, leader, effects>>

\* An expired session stays expired.
Find(s) == table[s]

DiscardBelow(session, ackedBelow) ==
  LET below == Min({ackedBelow, session.last + 1}) IN
  IF below <= session.ackedBelow THEN session
  ELSE [session EXCEPT !.ackedBelow = below, !.results = {sequence \in @ : sequence >= below}]

IsNew(sequence, session) == sequence > session.last

apply(id) ==
  /\ id \in DOMAIN attempt /\ attempt[id].appended > 0
  /\ \E request \in {attempt[id]} : \E session \in {DiscardBelow(Find(request.session), request.ackedBelow)} :
       LET executes == session.open /\ IsNew(request.sequence, session)
           reply == CASE ~session.open -> "expired"
                      [] session.open /\ (executes \/ request.sequence \in session.results) -> "done"
                      [] OTHER -> IF request.sequence >= session.ackedBelow THEN "overtaken" ELSE "already acked"
       IN /\ table' = [table EXCEPT ![request.session] =
               IF executes THEN [session EXCEPT !.last = request.sequence, !.results = @ \cup {request.sequence}]
               ELSE session]
          /\ effects' = [effects EXCEPT ![request.write] = IF executes THEN @ + 1 ELSE @]
          /\ attempt' = [attempt EXCEPT ![id].appended = @ - 1, ![id].replies = @ \cup {reply}]
  /\ UNCHANGED <<write, current, leader>>

-----------------------------------------------------------------------------

Init ==
  /\ write = [w \in Writes |-> Unsent]
  /\ current = [session |-> 1, last |-> 0]
  /\ attempt = <<>>
  /\ leader = <<"leads">>
  /\ table = <<NewSession>>
  /\ effects = [w \in Writes |-> 0]

Next ==
  \/ register
  \/ elect
  \/ \E w \in Writes :
       \/ start_attempt(w)
       \/ resolve_overtaken(w)
       \/ abort(w)
       \/ finish_write(w)
  \/ \E t \in 1..MaxTerm : step_down(t) \/ restart(t)
  \/ \E id \in 1..MaxAttempts : accept_writes(id) \/ apply(id)
  \/ \E s \in 1..MaxSessions : expire(s)

Spec == Init /\ [][Next]_vars

\* Symmetry: writes differ only by name.
Renamed == Permutations(Writes)

-----------------------------------------------------------------------------

AtMostOnce == \A w \in Writes : effects[w] <= 1
AcknowledgedIsApplied == \A w \in Writes : write[w].result = "done" => effects[w] >= 1
RejectedIsNeverApplied == \A w \in Writes : write[w].result = "rejected" => effects[w] = 0

\* Witness: refuted when a write succeeds after an attempt with an earlier leader and in an earlier session.
NeverSucceedsAfterMoving ==
  \A a, b \in DOMAIN attempt :
    ~(/\ attempt[a].write = attempt[b].write /\ write[attempt[b].write].result = "done"
      /\ attempt[a].term < attempt[b].term /\ attempt[a].session < attempt[b].session)
=============================================================================
