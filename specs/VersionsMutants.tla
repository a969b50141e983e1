--------------------------- MODULE VersionsMutants ---------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one operator of Versions.tla.              *)
(***************************************************************************)
EXTENDS Versions

\* F4: a leader waits only for a majority, although the other servers may just be slow.
MostCanRead(n) == Majority({n} \cup {m \in Servers : told[m] = 2})

\* VH6: a leader assumes that every server reads the new version, although that is above the floor.
AnyCanRead(n) == build[n] = 2

\* Not a bug: all servers read the new version from the start.
HighFloor == 2

\* F5: a node forwards batches once its log has the entry, although another leader may truncate it.
LogIsEnough(m) == Has(log[m], "raise")
=============================================================================
