------------------------- MODULE TransactionsMutants -------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one operator of Transactions.tla.          *)
(***************************************************************************)
EXTENDS Transactions

\* A check is omitted. The configuration says which one.
Always(condition, state) == TRUE
Never(earlier, revision) == FALSE

\* TX2: a scan protects only the keys that it found, so an insertion goes unnoticed.
FoundKeys(query, found) == found

\* TX15: a transaction begins on a copy that lags.
AnyState == 1..Newest

\* TX16: changes to the keys of earlier reads are missed.
NothingChanged(now) == FALSE
=============================================================================
