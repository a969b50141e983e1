---------------------------- MODULE CopiesMutants ----------------------------
(***************************************************************************)
(* Broken rules and weaker assumptions. Each replaces one operator of      *)
(* Copies.tla.                                                             *)
(***************************************************************************)
EXTENDS Copies

IsLatest(m) == \A other \in Servers : server[other].term <= server[m].term

\* Plain Raft: the vote of a copy counts like any other.
AnyMajority(votes, unconfirmed) == Majority(votes)

\* A copy campaigns without a pre-vote.
NoPreVote(n, term) == TRUE

\* A copy is confirmed although its leader has not committed an entry of its own term.
AnyTerm(m, n, i) == i >= server[m].confirm_at

\* A copy is confirmed by any committed entry of the leader's term.
AnyIndex(m, n, i) == IsOwn(n, i)

\* The leader of the latest term keeps leading while the copy starts.
LatestLeader(m) == IsLeader(m) /\ IsLatest(m)

\* A deposed leader keeps leading too.
AnyLeader(m) == IsLeader(m)

\* The candidates of the latest term keep campaigning.
LatestCandidate(m) == server[m].role = "candidate" /\ IsLatest(m)

\* A majority of the servers can be unconfirmed at once.
AnyServer(n) == TRUE

No == FALSE
=============================================================================
