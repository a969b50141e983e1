---------------------------- MODULE ProofMapping ----------------------------
(***************************************************************************)
(* The relations of proof/protocol.py, defined on the state of Raft.tla.   *)
(* Proof.tla states the clauses of the proof with these relations, and TLC *)
(* checks that every reachable state of Raft.tla satisfies them.           *)
(***************************************************************************)
EXTENDS Raft

AllTerms == 0..MaxTerm
AllIndexes == 0..MaxIndex
Majorities == {some \in SUBSET Servers : 2 * Cardinality(some) > Cardinality(Servers)}
member(n, quorum) == n \in quorum

\* Every log starts with the placeholder entry (0, 0).
Contains(log, i, t) == IF i = 0 THEN t = 0 ELSE i <= Len(log) /\ log[i] = t

\* In the proof, a server is its disk.
left(n, t) == t < server[n].disk.term
stored(n, i, t) == Contains(server[n].disk.log, i, t)

candidate(n, t) == Asks(server[n], t)
asked(n, t, i, u) == t > 0 /\ said[t].asks[n] = <<u, i>>

\* A vote request implies the candidate's vote for itself.
voted(n, t, c) == t > 0 /\ (n \in said[t].votes[c] \/ (n = c /\ said[t].asks[n] # <<>>))

led(t) == t = 0 \/ said[t].leaders > 0

\* Raft.tla forgets who led a past term, but the votes show it.
elected(n, t) == t > 0 /\ led(t) /\ (Leads(server[n], t) \/ {m \in Servers : voted(m, t, n)} \in Majorities)

sent(t, i, u) == IF t = 0 THEN i = 0 /\ u = 0 ELSE led(t) /\ Contains(said[t].log, i, u)

\* A leader counts its own durable entries without a message.
acked(n, t, i, u) ==
  /\ sent(t, i, u)
  /\ t > 0 => i > 0 /\ (i <= said[t].acks[n] \/ (Leads(server[n], t) /\ i <= Durable(server[n])))

\* A new leader may inherit a commit index. The proof attributes it to the term that committed it.
committed(t, j) == t > 0 /\ j > 0 /\ j <= said[t].commit /\ sent(t, j, t)

\* If no commit covers an applied entry, it is attributed to (0, 0), which violates applied_entries_are_committed.
applied(n, i, u, t, j) ==
  /\ i > 0
  /\ i <= Applied(server[n], server[n].disk)
  /\ stored(n, i, u)
  /\ IF t = 0 /\ j = 0 THEN ~\E v \in Terms, k \in i..MaxIndex : committed(v, k) ELSE i <= j /\ committed(t, j)
=============================================================================
