--------------------------- MODULE HandoverMutants ---------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one operator of Handover.tla.              *)
(***************************************************************************)
EXTENDS Handover

\* A check or a step is omitted. The configuration says which one.
Always(argument) == TRUE
Nothing(argument) == {}
NoLocks == {}

\* The successor opens the node as soon as the owner has accepted its offer.
Accepted(s) == At(s, "offered") /\ process[s].peer # 0 /\ process[process[s].peer].peer = s

\* The successor replaces the sockets before it records its id.
SocketsFirst(s) == Moves(s, "opened", "recorded") /\ listener' = s /\ UNCHANGED <<recorded, faults>>
IdSecond(s) == Moves(s, "recorded", "replaced") /\ recorded' = s /\ UNCHANGED <<listener, faults>>

\* The owner waits for a notice, even if the connection has ended.
HasNotice(p) == process[p].notice # "none"
=============================================================================
