------------------------------- MODULE Copies -------------------------------
(***************************************************************************)
(* Elections after a member restarts from an old copy of its disk:         *)
(* huton/core/raft/copies.py.                                              *)
(*                                                                         *)
(* The copy has forgotten terms, votes and entries, so terms can overlap   *)
(* in ways that Membership.tla excludes. The voters are fixed, and every   *)
(* step is durable at once. A request and its reply are one step, but the  *)
(* candidate or leader may act on the reply at any later time. A restarted *)
(* process receives no message that was sent to its predecessor.           *)
(***************************************************************************)
EXTENDS Logs, TLC

CONSTANTS
  MaxTerm,    \* model bound: terms
  MaxIndex,   \* model bound: entries in a log
  MaxCopies   \* model bound: servers that restart from a copy

VARIABLES
  server,     \* per server: the fields of Follower
  led,        \* history, per term: its leader's log
  committed,  \* history, per term: the highest index that any server has committed in it
  copied      \* history: the servers that have restarted from a copy

vars == <<server, led, committed, copied>>

Terms == 1..MaxTerm
NoIndex == -1

Follower(term, vote, log, unconfirmed) == [
  term |-> term, vote |-> vote, log |-> log, unconfirmed |-> unconfirmed,   \* on disk
  role |-> "follower",
  read_index |-> NoIndex,           \* unconfirmed server: the index that a leader has returned for its CatchUp
  votes |-> {},                     \* candidate: the servers that voted for it
  unconfirmed_voters |-> {},        \* candidate: those of them that were unconfirmed
  match |-> [m \in Servers |-> 0],  \* leader: what each server has acknowledged
  commit |-> 0,                     \* leader: its commit index, once that is in its own term
  announced |-> 0]                  \* leader: announced_durable_index

\* A pending read outlasts changes of role and term.
Becomes(s, term, vote) == [Follower(term, vote, s.log, s.unconfirmed) EXCEPT !.read_index = s.read_index]
StepDown(s) == IF s.role = "follower" THEN s ELSE Becomes(s, s.term, s.vote)
InTerm(s, term) == IF term > s.term THEN Becomes(s, term, None) ELSE StepDown(s)

Unconfirmed == {n \in Servers : server[n].unconfirmed}
IsLeader(n) == server[n].role = "leader"
Max(a, b) == IF a > b THEN a ELSE b

-----------------------------------------------------------------------------
(* Elections. *)

\* The rule: a win needs a majority of confirmed voters, or all voters.
election_result(votes, unconfirmed) == Majority(votes \ unconfirmed) \/ votes = Servers

\* A copy may have won this term before. Its former voters refuse the pre-vote, although they would repeat their votes.
\* A leader that hands over replaces the pre-vote. For confirmed servers, the pre-vote is left out.
PassesPreVote(n, term) ==
  \/ ~server[n].unconfirmed
  \/ election_result({m \in Servers : server[m].term < term}, Unconfirmed)
  \/ \E m \in Servers : IsLeader(m) /\ server[m].term = term - 1

\* The server may first have learned of any earlier term.
campaign(n, term) ==
  /\ term > server[n].term
  /\ PassesPreVote(n, term)
  /\ server' = [server EXCEPT ![n] = [InTerm(@, term) EXCEPT
       !.role = "candidate", !.vote = n, !.votes = {n}, !.unconfirmed_voters = {n} \cap Unconfirmed]]
  /\ UNCHANGED <<led, committed, copied>>

handle_request_vote(m, n) ==
  /\ server[n].role = "candidate" /\ m \notin server[n].votes
  /\ server[m].term <= server[n].term
  /\ \E s \in {InTerm(server[m], server[n].term)} :
       /\ s.vote \in {None, n}
       /\ UpToDate(server[n].log, s.log)
       /\ server' = [server EXCEPT
            ![m] = [s EXCEPT !.vote = n],
            ![n].votes = @ \cup {m},
            ![n].unconfirmed_voters = @ \cup ({m} \cap Unconfirmed)]
  /\ UNCHANGED <<led, committed, copied>>

HasWon(n) == server[n].role = "candidate" /\ election_result(server[n].votes, server[n].unconfirmed_voters)

\* The leader n, whose state becomes s, appends an entry.
Appends(n, s) == \E log \in {Append(s.log, <<s.term>>)} :
  /\ Len(log) <= MaxIndex
  /\ server' = [server EXCEPT ![n] = [s EXCEPT !.log = log, !.match[n] = Len(log)]]
  /\ led' = [led EXCEPT ![s.term] = log]
  /\ UNCHANGED <<committed, copied>>

\* A win confirms the winner.
Confirmed(s) == [s EXCEPT !.unconfirmed = FALSE, !.read_index = NoIndex]
init_leader(n) == HasWon(n) /\ Appends(n, [Confirmed(StepDown(server[n])) EXCEPT !.role = "leader"])

-----------------------------------------------------------------------------
(* Replication. The leader is n, and the follower is m. *)

handle_propose(n) == IsLeader(n) /\ Appends(n, server[n])

Reaches(n, m) == IsLeader(n) /\ m # n /\ server[m].term <= server[n].term
Follows(m, n) == Reaches(n, m) /\ server[m].term = server[n].term
Matched(m, n) == Agreed(server[m].log, server[n].log)

\* A message with the next entry that m lacks, or with none. The acknowledgement replaces those of m's former process,
\* as after handle_peer_restarted.
handle_append_entries(m, n) ==
  /\ Reaches(n, m)
  /\ \E s \in {InTerm(server[m], server[n].term)}, matched \in {Matched(m, n)} : \E i \in {matched, matched + 1} :
       /\ i <= Len(server[n].log)
       /\ server' = [server EXCEPT
            ![m] = [s EXCEPT !.log = IF i > matched THEN SubSeq(server[n].log, 1, i) ELSE @],
            ![n].match[m] = i]
  /\ UNCHANGED <<led, committed, copied>>

IsOwn(n, i) == LastTerm(SubSeq(server[n].log, 1, i)) = server[n].term
Commits(n, i) == committed' = [committed EXCEPT ![server[n].term] = Max(@, i)]

maybe_commit(n) ==
  /\ IsLeader(n)
  /\ \E i \in server[n].commit + 1 .. Len(server[n].log) :
       /\ IsOwn(n, i)
       /\ Majority({m \in Servers : server[n].match[m] >= i})
       /\ server' = [server EXCEPT ![n].commit = i]
       /\ Commits(n, i)
  /\ UNCHANGED <<led, copied>>

\* A follower that forms a majority with the leader commits without telling it: huton/core/raft/follower_commit.py.
\* The leader knows only that it has announced the entry.
commit_with_leader(m, n) ==
  /\ Follows(m, n) /\ Majority({m, n})
  /\ \E i \in Max(server[n].commit, server[n].announced) + 1 .. Matched(m, n) :
       /\ IsOwn(n, i)
       /\ server' = [server EXCEPT ![n].announced = i]
       /\ Commits(n, i)
  /\ UNCHANGED <<led, copied>>

-----------------------------------------------------------------------------
(* Confirmation: a copy performs a linearizable read, as in Reads.tla. The *)
(* leader's round of heartbeats is left out, which only allows more.       *)

MayAnswerRead(n) == server[n].commit > 0
ReadIndex(n) == Max(server[n].commit, server[n].announced)

\* The leader has dropped the acknowledgements of m's former process before it handles a request of the new one.
read_index(m, n) ==
  /\ Follows(m, n) /\ server[m].unconfirmed /\ server[m].read_index = NoIndex
  /\ server[n].match[m] <= Matched(m, n)
  /\ MayAnswerRead(n)
  /\ server' = [server EXCEPT ![m].read_index = ReadIndex(n)]
  /\ UNCHANGED <<led, committed, copied>>

\* The leader of any term that m has seen may have told it of the commit.
MayApply(m, i) == \E t \in 1..server[m].term : i <= committed[t] /\ Begins(SubSeq(led[t], 1, i), server[m].log)

confirm_if_caught_up(m) ==
  /\ server[m].role = "follower" /\ server[m].read_index # NoIndex
  /\ MayApply(m, server[m].read_index)
  /\ server' = [server EXCEPT ![m] = Confirmed(@)]
  /\ UNCHANGED <<led, committed, copied>>

-----------------------------------------------------------------------------
(* Copies, and what the rule assumes about them. *)

IsLatest(m) == \A other \in Servers : server[other].term <= server[m].term

\* The assumption: candidates and deposed leaders have stepped down when the copy starts.
KeepsRole(m) == IsLeader(m) /\ IsLatest(m)

\* No rule could save an entry if all the disks that hold it were replaced.
MayReplace(n) == ~Majority(Unconfirmed \cup {n})

\* Every log that n may have had, including those that a later leader has overwritten.
FormerLogs(n) == {<<>>} \cup UNION {{SubSeq(led[t], 1, i) : i \in 1..Len(led[t])} : t \in 1..server[n].term}

\* The copy has forgotten as much as its log allows. A later term or a vote would only make it refuse more.
RestartFromCopy(n) ==
  /\ n \notin copied /\ Cardinality(copied) < MaxCopies
  /\ MayReplace(n)
  /\ \E log \in FormerLogs(n) :
       server' = [m \in Servers |->
         IF m = n THEN Follower(LastTerm(log), None, log, TRUE)
         ELSE IF KeepsRole(m) THEN server[m] ELSE StepDown(server[m])]
  /\ copied' = copied \cup {n}
  /\ UNCHANGED <<led, committed>>

-----------------------------------------------------------------------------

Init ==
  /\ server = [n \in Servers |-> Follower(0, None, <<>>, FALSE)]
  /\ led = [t \in Terms |-> <<>>]
  /\ committed = [t \in Terms |-> 0]
  /\ copied = {}

Next == \E n \in Servers :
  \/ \E term \in Terms : campaign(n, term)
  \/ init_leader(n)
  \/ handle_propose(n)
  \/ maybe_commit(n)
  \/ confirm_if_caught_up(n)
  \/ RestartFromCopy(n)
  \/ \E m \in Servers :
       \/ handle_request_vote(m, n)
       \/ handle_append_entries(m, n)
       \/ commit_with_leader(m, n)
       \/ read_index(m, n)

Spec == Init /\ [][Next]_vars

Renamed == Permutations(Servers)

-----------------------------------------------------------------------------
(* Invariants. *)

Winners == {n \in Servers : HasWon(n)}

\* No term is won twice, not even by the same server.
ElectionSafety == \A n \in Winners : led[server[n].term] = <<>>

HasEarlierCommits(log, term) == \A t \in 1..term - 1 : Begins(SubSeq(led[t], 1, committed[t]), log)

\* Committed entries are never lost.
LeaderCompleteness ==
  /\ \A n \in Winners : HasEarlierCommits(server[n].log, server[n].term)
  /\ \A t \in Terms : led[t] # <<>> => HasEarlierCommits(led[t], t)

-----------------------------------------------------------------------------
(* Witnesses: TLC must refute these, under the action constraint CopyLosesCommit. *)

HasCommits(log) == HasEarlierCommits(log, MaxTerm + 1)

CopyLosesCommit == \A n \in copied' \ copied : HasCommits(server[n].log) /\ ~HasCommits(server'[n].log)

NoUnconfirmedCopyWins == Winners \cap Unconfirmed = {}

NoUnconfirmedVoteDecides == \A n \in Winners \ copied : Majority(server[n].votes \ server[n].unconfirmed_voters)

\* A copy that has caught up wins with a bare majority, which includes its own vote.
NoConfirmedCopyWins == \A n \in (Winners \cap copied) \ Unconfirmed : Majority(server[n].votes \ {n})
=============================================================================
