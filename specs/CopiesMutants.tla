---------------------------- MODULE CopiesMutants ----------------------------
(***************************************************************************)
(* Broken rules and weaker assumptions. Each replaces one operator of      *)
(* Copies.tla.                                                             *)
(***************************************************************************)
EXTENDS Copies

\* Plain Raft: the vote of a copy counts like any other.
AnyMajority(votes, unconfirmed) == Majority(votes)

\* A copy campaigns without a pre-vote.
NoPreVote(n, term) == TRUE

\* A leader answers the copy although it has not committed an entry of its own term.
AnyTerm(n) == TRUE

\* A copy is confirmed as soon as it has the read index.
AnyIndex(m, i) == TRUE

\* The rule of release 0.7.0: a copy only needs the leader's commit index.
CommitIndex(n) == server[n].commit

\* A deposed leader keeps leading too.
AnyLeader(m) == IsLeader(m)

\* The candidates of the latest term keep campaigning.
LatestCandidate(m) == server[m].role = "candidate" /\ IsLatest(m)

\* A majority of the servers can be unconfirmed at once.
AnyServer(n) == TRUE
=============================================================================
