-------------------------------- MODULE Reads --------------------------------
(***************************************************************************)
(* Linearizable reads without a log entry: huton/core/raft/reads.py.            *)
(*                                                                         *)
(* A partitioned leader may not know that a new leader was elected. It     *)
(* therefore serves a read only if a quorum was still in its term after    *)
(* the read started, which proves that no later term had a leader by then. *)
(* The evidence is the replies to a new heartbeat round, or the ReadIndex  *)
(* request itself.                                                         *)
(*                                                                         *)
(* This module assumes the properties of Raft.tla: a term has one leader,  *)
(* whose log holds all committed entries. A write is therefore represented *)
(* by its log index. There is only one read, because reads do not affect   *)
(* each other. Messages may be delayed, lost or duplicated: a message can  *)
(* be received at any time after it was sent.                              *)
(***************************************************************************)
EXTENDS Logs, TLC

CONSTANTS
  MaxTerm,    \* model bound: terms
  MaxWrites   \* model bound: writes

Terms == 1..MaxTerm

VARIABLES
  term,       \* per server: its current term
  candidate,  \* per term: the only candidate that can win it
  votes,      \* per term: the servers that voted for that candidate
  held,       \* per term: the last write that its leader replicated to a quorum, or 0
  known,      \* per term: the last write that its leader knows to be committed
  stored,     \* per term: the last write that its leader announced as durable
  seen,       \* the last write that a follower has committed by itself
  reader,     \* the server that reads, or None before the read starts
  due,        \* the last write that was committed before the read started
  asked,      \* the terms in which the reader has requested a read index
  noted,      \* per term: the index that its leader recorded when it started a round, or None
  answered,   \* per term: the servers that answered a heartbeat of that round
  told        \* the index at which the read was served

election == <<term, candidate, votes>>
writes == <<held, known, stored, seen>>
read == <<reader, due, asked, noted, answered, told>>
vars == <<election, writes, read>>

Max(numbers) == CHOOSE a \in numbers : \A b \in numbers : b <= a
Last(of) == Max({of[t] : t \in Terms})

-----------------------------------------------------------------------------
(* Elections. *)

campaign(n, t) ==
  /\ t > term[n]
  /\ candidate[t] = None
  /\ term' = [term EXCEPT ![n] = t]
  /\ candidate' = [candidate EXCEPT ![t] = n]
  /\ votes' = [votes EXCEPT ![t] = {n}]
  /\ UNCHANGED <<writes, read>>

WasElected(t) == Majority(votes[t])

\* Votes beyond a majority change nothing.
handle_request_vote(m, t) ==
  /\ t > term[m]
  /\ candidate[t] # None
  /\ term' = [term EXCEPT ![m] = t]
  /\ votes' = IF WasElected(t) THEN votes ELSE [votes EXCEPT ![t] = @ \cup {m}]
  /\ UNCHANGED <<candidate, writes, read>>

\* An elected server leads until it learns of a later term.
Leads(t) == WasElected(t) /\ term[candidate[t]] = t

-----------------------------------------------------------------------------
(* Writes. *)

\* The next write reaches a quorum, none of which may be in a later term.
replicate(t) ==
  /\ WasElected(t)
  /\ Majority({m \in Servers : term[m] <= t})
  /\ Last(held) < MaxWrites
  /\ held' = [held EXCEPT ![t] = Last(held) + 1]
  /\ UNCHANGED <<election, known, stored, seen, read>>

\* The leader learns of the quorum, possibly after a later leader was elected, and acknowledges the write.
maybe_commit(t) ==
  /\ Leads(t)
  /\ known' = [known EXCEPT ![t] = held[t]]
  /\ UNCHANGED <<election, held, stored, seen, read>>

\* huton/core/raft/follower_commit.py. An earlier announcement would only make reads wait longer. The follower may commit at
\* any time. The read need not see what is announced or committed after it starts.
announce_durable_index(t) ==
  /\ Leads(t)
  /\ held[t] > known[t]
  /\ reader = None
  /\ stored' = [stored EXCEPT ![t] = held[t]]
  /\ UNCHANGED <<election, held, known, seen, read>>

commit_with_leader(t) ==
  /\ stored[t] > seen
  /\ reader = None
  /\ seen' = stored[t]
  /\ UNCHANGED <<election, held, known, stored, read>>

\* The last write that any server may have committed, as far as the leader knows.
MayBeCommitted(t) == Max({known[t], stored[t]})

-----------------------------------------------------------------------------
(* The read. *)

\* Before the first commit, a read cannot miss anything.
Begin(n) ==
  /\ reader = None
  /\ Last(known) > 0 \/ seen > 0
  /\ reader' = n
  /\ due' = Max({Last(known), seen})
  /\ UNCHANGED <<election, writes, asked, noted, answered, told>>

\* The reader sends a ReadIndex request with its term to its leader.
Ask(t) ==
  /\ reader \notin {None, candidate[t]}
  /\ term[reader] = t
  /\ WasElected(t)
  /\ asked' = asked \cup {t}
  /\ UNCHANGED <<election, writes, reader, due, noted, answered, told>>

\* The leader has committed an entry of its own term, and with it all entries of earlier terms.
KnowsWhatIsCommitted(t) == known[t] > 0

\* The leader and the reader form a quorum.
QuestionIsEnough(t) == Majority({candidate[t], reader})

read_index(t) ==
  /\ Leads(t)
  /\ t \in asked
  /\ KnowsWhatIsCommitted(t)
  /\ QuestionIsEnough(t)
  /\ MayBeCommitted(t) = known[t]
  /\ told' = known[t]
  /\ UNCHANGED <<election, writes, reader, due, asked, noted, answered>>

\* A new round has no replies.
AnswersAtFirst(t) == {}

\* A round serves any reader, including the leader. A second round could not have a lower index.
start_read_round(t) ==
  /\ Leads(t)
  /\ reader # None
  /\ noted[t] = None
  /\ KnowsWhatIsCommitted(t)
  /\ noted' = [noted EXCEPT ![t] = MayBeCommitted(t)]
  /\ answered' = [answered EXCEPT ![t] = AnswersAtFirst(t)]
  /\ UNCHANGED <<election, writes, reader, due, asked, told>>

\* A heartbeat of that round. A reply to an earlier round proves nothing.
handle_append_entries(m, t) ==
  /\ noted[t] # None
  /\ m # candidate[t]
  /\ term[m] <= t
  /\ term' = [term EXCEPT ![m] = t]
  /\ answered' = [answered EXCEPT ![t] = @ \cup {m}]
  /\ UNCHANGED <<candidate, votes, writes, reader, due, asked, noted, told>>

confirm_read_rounds(t) ==
  /\ Leads(t)
  /\ noted[t] # None
  /\ Majority(answered[t] \cup {candidate[t]})
  /\ told' = noted[t]
  /\ UNCHANGED <<election, writes, reader, due, asked, noted, answered>>

-----------------------------------------------------------------------------

\* Initially, all servers have elected one leader.
Init ==
  /\ term = [n \in Servers |-> 1]
  /\ \E n \in Servers : candidate = [t \in Terms |-> IF t = 1 THEN n ELSE None]
  /\ votes = [t \in Terms |-> IF t = 1 THEN Servers ELSE {}]
  /\ held = [t \in Terms |-> 0]
  /\ known = [t \in Terms |-> 0]
  /\ stored = [t \in Terms |-> 0]
  /\ seen = 0
  /\ reader = None
  /\ due = 0
  /\ asked = {}
  /\ noted = [t \in Terms |-> None]
  /\ answered = [t \in Terms |-> {}]
  /\ told = None

\* The run ends when the read is served.
Next ==
  /\ told = None
  /\ \/ \E t \in Terms :
          \/ replicate(t)
          \/ maybe_commit(t)
          \/ announce_durable_index(t)
          \/ commit_with_leader(t)
          \/ Ask(t)
          \/ read_index(t)
          \/ start_read_round(t)
          \/ confirm_read_rounds(t)
          \/ \E n \in Servers : campaign(n, t) \/ handle_request_vote(n, t) \/ handle_append_entries(n, t)
     \/ \E n \in Servers : Begin(n)

Spec == Init /\ [][Next]_vars

Renamed == Permutations(Servers)

-----------------------------------------------------------------------------

\* A read sees every write that was committed before it started.
Fresh == told # None => told >= due

\* Witness: no read is served without a round.
RoundForEachRead == told # None => \E t \in Terms : noted[t] # None
=============================================================================
