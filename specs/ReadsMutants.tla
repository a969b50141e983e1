---------------------------- MODULE ReadsMutants ----------------------------
(***************************************************************************)
(* Mistakes, each in the place of one operator of Reads.tla.               *)
(***************************************************************************)
EXTENDS Reads

\* M14b: whoever asks confirms its own reads, also where the leader and it are no majority.
AnyQuestion(t) == TRUE

\* M34: a leader answers reads before it has committed anything itself.
KnowsAtOnce(t) == TRUE

\* M35: answers from before the round count for it, and whoever voted for the leader has answered it once.
OldAnswers(t) == votes[t]

\* SC4, SC5: reads go by the leader's commit index, though a follower may have committed more.
OwnCommit(t) == known[t]
=============================================================================
