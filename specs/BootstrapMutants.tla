-------------------------- MODULE BootstrapMutants --------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one operator of Bootstrap.tla.             *)
(***************************************************************************)
EXTENDS Bootstrap

\* A member sends its promise before the promise is on disk, and then crashes.
PromiseInMemory(n) ==
  IF writing[n] = Idle THEN {} ELSE {message \in Announcements(n, writing[n]) : message.kind = "promise"}

\* The proposer decides with the promises of a majority.
Majority(promised, members) == 2 * Cardinality(promised) > Cardinality(members)

\* A member gives up its promise after a timeout.
AnyMember(n) == disk[n].promise # None

\* A late abort of an earlier proposal releases a promise to the same proposer.
SameProposer(aborted, promise) == aborted.proposer = promise.proposer

\* A proposer reuses its cluster id after an abort.
SameClusterId == 1
=============================================================================
