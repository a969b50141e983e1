---------------------------- MODULE ProofMutants ----------------------------
(***************************************************************************)
(* The bugs of RaftMutants.tla must violate the clauses of the proof too.  *)
(* Otherwise ProofMapping.tla would hide them.                             *)
(***************************************************************************)
EXTENDS Proof, RaftMutants

\* Not bugs, but bounds for the model with two entries.
NoProposal(n, count) == FALSE
OneCandidatePerTerm == \A t \in Terms : Cardinality({n \in Servers : said[t].asks[n] # <<>>}) <= 1
=============================================================================
