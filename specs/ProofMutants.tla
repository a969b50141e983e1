---------------------------- MODULE ProofMutants ----------------------------
(***************************************************************************)
(* With a bug, some step must be one that the proof does not allow.        *)
(* Otherwise the mapping of Proof.tla would hide the bug.                  *)
(***************************************************************************)
EXTENDS Proof, RaftMutants

\* M29, W1: a leader does not wait for a commit before it changes the voters.
AtOnce(s) == TRUE

\* Several voters change at once, without a joint configuration.
AnyChange(old, new) == TRUE

\* A follower counts by the initial voters.
TwoOfTheFirst(log, n, leader) == Majority(<<>>, {n, leader})

-----------------------------------------------------------------------------
(* Not bugs, but bounds. *)

OneCandidatePerTerm == \A t \in Terms : Cardinality({n \in Servers : said[t].asks[n] # <<>>}) <= 1

\* A leader appends only its no-op and changes of voters.
NoCommands ==
  \A t \in Led : \A i \in OwnIndexes(t, MaxIndex) :
    TermAt(said[t].log, i - 1) = t => \E c \in changes : c.index = i /\ c.term = t

\* The first leader appends its no-op, and one change that is not joint. Only then does the second election start.
ChangeThenElection ==
  /\ Len(said[1].log) <= 2
  /\ \A c \in changes : c.term <= 1 /\ Cardinality(c.quorums) = 1
  /\ (\E n \in Servers : server[n].term = 2) => Cardinality(changes) = 2

\* Symmetry: the renamings that keep the initial voters and the possible changes.
Alike ==
  {p \in Permutations(Servers) :
     {p[n] : n \in First} = First /\ {{p[n] : n \in voters} : voters \in Targets} = Targets}
=============================================================================
