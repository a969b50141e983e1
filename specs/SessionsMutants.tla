--------------------------- MODULE SessionsMutants ---------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one operator of Sessions.tla.              *)
(***************************************************************************)
EXTENDS Sessions

\* A check is omitted. The configuration says which one.
Always(argument) == TRUE
Never(argument) == FALSE

\* K3c: a session recognizes only its last command as a duplicate.
NotTheLast(sequence, session) == sequence # session.last

\* K3f: a retry reopens an expired session.
Reopened(s) == IF table[s].open THEN table[s] ELSE NewSession
=============================================================================
