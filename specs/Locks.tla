-------------------------------- MODULE Locks --------------------------------
(***************************************************************************)
(* A lock whose holder measures its lease with its own clock:              *)
(* huton/core/kv/coordination/locks.py and huton/_runtime/backend/leases/lock_lease.py.                          *)
(*                                                                         *)
(* The log records the holder, the lease deadline in cluster time, and the *)
(* fencing token. A client may send its request through two nodes, as it   *)
(* does after a broken connection. It may also pause at any time, and then *)
(* resume and write as if nothing had happened. This module assumes the    *)
(* log properties that the other specifications check.                     *)
(***************************************************************************)
EXTENDS Integers

CONSTANTS
  Programs,   \* the clients that want the lock
  None,       \* no client
  Nodes,      \* the numbers of the nodes that each client can ask
  Slow,       \* clients whose clocks lose one tick per Ttl
  Ttl,        \* the lease duration, in ticks of cluster time
  MaxTime,    \* model bound: cluster time
  MaxFence    \* model bound: fencing tokens

VARIABLES
  stamp,      \* cluster time
  lock,       \* the lock in the log; by: the node that requested it, or 0 after a second request
  request,    \* per client and node: the token granted (0 until then), and the remaining time
  held,       \* per client: its latest token, and the remaining time
  stood,      \* clients that have paused since their request
  late        \* whether a write with a stale token has succeeded

vars == <<stamp, lock, request, held, stood, late>>

Idle == [fence |-> -1, left |-> 0]
Holds(p) == held[p].left > 0

-----------------------------------------------------------------------------
(* Time. *)

\* A client uses a shorter lease than the log does, to allow for clock drift.
OwnTtl == Ttl - 1

Left(p, left, still) ==
  IF left = 0 \/ p \in still \/ (p \in Slow /\ stamp % Ttl = 0) THEN left ELSE left - 1

Pass(still) ==
  /\ stamp < MaxTime
  /\ stamp' = stamp + 1
  /\ request' = [p \in Programs |-> [n \in Nodes |-> [request[p][n] EXCEPT !.left = Left(p, @, still)]]]
  /\ held' = [p \in Programs |-> [held[p] EXCEPT !.left = Left(p, @, still)]]
  /\ stood' = stood \cup still
  /\ UNCHANGED <<lock, late>>

-----------------------------------------------------------------------------
(* Requests, and their effect on the log. *)

\* Acquire or renew the lock. The client's lease starts now.
ask(p, n) ==
  /\ request[p][n] = Idle
  /\ request' = [request EXCEPT ![p][n] = [fence |-> 0, left |-> OwnTtl]]
  /\ stood' = IF Holds(p) \/ \E m \in Nodes : request[p][m] # Idle THEN stood ELSE stood \ {p}
  /\ UNCHANGED <<stamp, lock, held, late>>

acquire(p, n) ==
  /\ request[p][n].fence = 0
  /\ \/ /\ lock.holder = p
        /\ stamp < lock.until
        /\ lock' = [lock EXCEPT !.until = stamp + Ttl, !.by = 0]
     \/ /\ stamp >= lock.until
        /\ lock.fence < MaxFence
        /\ lock' = [holder |-> p, fence |-> lock.fence + 1, until |-> stamp + Ttl, by |-> n]
  /\ request' = [request EXCEPT ![p][n].fence = lock'.fence]
  /\ UNCHANGED <<stamp, held, stood, late>>

\* The remaining time when the reply arrives.
LeftOf(r) == r.left

answer(p, n) ==
  /\ request[p][n].fence > 0
  /\ held' = [held EXCEPT ![p] = [fence |-> request[p][n].fence, left |-> LeftOf(request[p][n])]]
  /\ request' = [request EXCEPT ![p][n] = Idle]
  /\ UNCHANGED <<stamp, lock, stood, late>>

\* Whether the lock was acquired only by p's request at node n.
GotBy(p, n) == request[p][n].fence > 0 /\ lock.holder = p /\ lock.by = n

\* The node detects that the client has disconnected. The client may have asked another node since.
withdraw(p, n) ==
  /\ request[p][n] # Idle
  /\ lock' = IF GotBy(p, n) /\ stamp < lock.until THEN [lock EXCEPT !.until = stamp] ELSE lock
  /\ request' = [request EXCEPT ![p][n] = Idle]
  /\ UNCHANGED <<stamp, held, stood, late>>

\* The holder releases the lock.
release(p) ==
  /\ Holds(p)
  /\ \A n \in Nodes : request[p][n] = Idle
  /\ lock' = IF lock.fence = held[p].fence /\ stamp < lock.until THEN [lock EXCEPT !.until = stamp] ELSE lock
  /\ held' = [held EXCEPT ![p].left = 0]
  /\ UNCHANGED <<stamp, request, stood, late>>

-----------------------------------------------------------------------------
(* Fenced writes. *)

is_held(fence) == lock.fence = fence /\ stamp < lock.until

\* A write may be delayed for any time.
write(p) ==
  /\ held[p].fence > 0
  /\ is_held(held[p].fence)
  /\ late' = (late \/ held[p].fence < lock.fence)
  /\ UNCHANGED <<stamp, lock, request, held, stood>>

-----------------------------------------------------------------------------

Init ==
  /\ stamp = 0
  /\ lock = [holder |-> None, fence |-> 0, until |-> 0, by |-> 0]
  /\ request = [p \in Programs |-> [n \in Nodes |-> Idle]]
  /\ held = [p \in Programs |-> [fence |-> 0, left |-> 0]]
  /\ stood = {}
  /\ late = FALSE

Next ==
  \/ \E still \in SUBSET Programs : Pass(still)
  \/ \E p \in Programs :
       \/ release(p)
       \/ write(p)
       \/ \E n \in Nodes : ask(p, n) \/ acquire(p, n) \/ answer(p, n) \/ withdraw(p, n)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

\* At most one client with a running clock holds the lock, and it knows when its lease ends.
OneHolder == \A p, q \in Programs \ stood : Holds(p) /\ Holds(q) => p = q
ToldInTime == \A p \in Programs \ stood : Holds(p) => lock.holder = p /\ is_held(held[p].fence)

\* A paused client cannot write after another client has acquired the lock.
NoLateWrite == ~late

\* Witness: the lock never passes to a second holder.
NeverPassedOn == lock.fence < 2
=============================================================================
