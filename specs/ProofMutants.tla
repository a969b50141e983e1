---------------------------- MODULE ProofMutants ----------------------------
(***************************************************************************)
(* The bugs of RaftMutants.tla must violate the clauses of the proof too.  *)
(* Otherwise ProofMapping.tla would hide them.                             *)
(***************************************************************************)
EXTENDS Proof, RaftMutants
=============================================================================
