---------------------------- MODULE ExpiryMutants ----------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one operator of Expiry.tla.                *)
(***************************************************************************)
EXTENDS Expiry

\* Y1: a member's own view of the time decides expiry, instead of the last entry.
GoneByOwnTime(n) == time[n] >= End

\* A leader uses only its own time, which may be behind a previous leader's entries.
OwnTimeAlone(n) == time[n]

\* DW1: a new leader trusts its own clock.
OwnClockAlone(n, voters) == n \in voters

\* The estimate of a voter that missed a pause of cluster time counts.
AlwaysInformed(m, n) == TRUE
=============================================================================
