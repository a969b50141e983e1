------------------------------ MODULE Handover ------------------------------
(***************************************************************************)
(* A shared node moves to other code or settings, while any process may be *)
(* killed at any step: huton/_runtime/shared/handover.py and shared_directory.py, and  *)
(* huton/_server/shared/handover.py and shared_process.py.                  *)
(*                                                                         *)
(* Programs of an old and a new deployment stay attached. Abstractions:    *)
(*                                                                         *)
(* - A file lock is held while any process has its descriptor. Descriptors *)
(*   in transit belong to the receiver.                                    *)
(* - An exit closes a process's node, locks and sockets at once. A hang or *)
(*   a timeout counts as a kill.                                           *)
(* - The three sockets count as one. The storage's own lock is omitted, so *)
(*   the invariants do not rely on it.                                     *)
(* - The owner always chooses the new deployment, unless it has failed.    *)
(* - Clients' calls are omitted: Sessions.tla covers their retries. So are *)
(*   idle exits, agents, deleted directories and owners from release 0.3.  *)
(***************************************************************************)
EXTENDS Integers, FiniteSets

CONSTANTS
  MaxProcesses,  \* model bound: node processes that exist at the same time
  MaxFaults      \* model bound: kills, and successors that fail

VARIABLES
  process,   \* per slot: a node process, or Nobody
  listener,  \* the live process that the sockets' paths lead to, or 0
  recorded,  \* the live process whose id is in shared.owner, or 0
  faults     \* the faults so far

vars == <<process, listener, recorded, faults>>

Slots == 1..MaxProcesses

Nobody == [step |-> "none",
           deployment |-> "old",
           locks |-> {},        \* of shared.owner, shared.next and shared.new
           standby |-> 0,       \* its live standby
           peer |-> 0,          \* the other end of the connection between an owner and a successor
           notice |-> "none",   \* the successor's unread notice: "ok" or "error"
           rejects |-> FALSE]   \* whether the new deployment has failed

At(p, step) == process[p].step = step
IsFree(lock) == \A p \in Slots : lock \notin process[p].locks
HasOpenNode(p) == process[p].step \in {"serving", "closing", "opened", "recorded", "replaced"}
WantsSuccessor(p) == At(p, "serving") /\ process[p].deployment = "old" /\ ~process[p].rejects

IsFirstFreeSlot(p) == At(p, "none") /\ \A q \in 1..(p - 1) : ~At(q, "none")
Started(step, deployment, lock) == [Nobody EXCEPT !.step = step, !.deployment = deployment, !.locks = {lock}]

Becomes(processes) == process' = processes /\ UNCHANGED <<listener, recorded, faults>>
Moves(p, from, to) == At(p, from) /\ process' = [process EXCEPT ![p].step = to]

\* The processes in the set `gone' end. The others are as in `processes', but notice that.
End(gone, processes) ==
  LET Live(p) == IF p \in gone THEN 0 ELSE p IN
  /\ process' = [p \in Slots |-> IF p \in gone THEN Nobody
                                 ELSE [processes[p] EXCEPT !.standby = Live(@), !.peer = Live(@)]]
  /\ listener' = Live(listener)
  /\ recorded' = Live(recorded)

-----------------------------------------------------------------------------
(* Starting, and taking over after a kill. *)

\* A program finds no listener, and can lock shared.next.
ensure_process(p) ==
  /\ listener = 0 /\ IsFree("next") /\ IsFirstFreeSlot(p)
  /\ \E deployment \in {"old", "new"} : Becomes([process EXCEPT ![p] = Started("standby", deployment, "next")])

become_owner(p) ==
  /\ At(p, "standby") /\ IsFree("owner")
  /\ process' = [process EXCEPT ![p].step = "owner", ![p].locks = @ \cup {"owner"}]
  /\ recorded' = p
  /\ UNCHANGED <<listener, faults>>

listen(p) == Moves(p, "owner", "listening") /\ listener' = p /\ UNCHANGED <<recorded, faults>>

\* A first owner may fork its standby before it opens the node. That standby exits if the owner dies without a client.
fork_standby(p) ==
  /\ At(p, "listening") /\ process[p].standby = 0 /\ ~process[p].rejects
  /\ \E q \in Slots :
       /\ IsFirstFreeSlot(q)
       /\ Becomes([process EXCEPT ![p].standby = q, ![q] = Started("forked", process[p].deployment, "next")])

watch(q) ==
  /\ \/ (\E p \in Slots : At(p, "serving") /\ process[p].standby = q) /\ Moves(q, "forked", "standby")
     \/ (\A p \in Slots : process[p].standby # q) /\ Moves(q, "forked", "exiting")
  /\ UNCHANGED <<listener, recorded, faults>>

run_node(p) == Moves(p, "listening", "serving") /\ UNCHANGED <<listener, recorded, faults>>

\* The owner shares its lock on shared.next with its standby.
ensure_standby(p) ==
  /\ At(p, "serving") /\ process[p].standby = 0
  /\ \E q \in Slots :
       /\ IsFirstFreeSlot(q)
       /\ Becomes([process EXCEPT ![p].standby = q, ![q] = Started("standby", process[p].deployment, "next")])

-----------------------------------------------------------------------------
(* Steps 1 to 3: a successor starts, and offers to take over. *)

\* A program has got a notice. The owner that sent it may be gone by the time of the offer.
launch_successor(s) ==
  /\ listener # 0 /\ WantsSuccessor(listener) /\ IsFree("new") /\ IsFirstFreeSlot(s)
  /\ Becomes([process EXCEPT ![s] = Started("starting", "new", "new")])

offer(s) == At(s, "starting") /\ Becomes([process EXCEPT ![s].step = "offered", ![s].peer = listener])

-----------------------------------------------------------------------------
(* Step 4: the owner closes the node, and shares its locks. *)

start_handover(p) ==
  \E s \in Slots :
    /\ At(s, "offered") /\ process[s].peer = p /\ process[p].peer # s
    /\ IF WantsSuccessor(p) THEN Becomes([process EXCEPT ![p].step = "closing", ![p].peer = s])
       ELSE Becomes([process EXCEPT ![s].peer = 0])

close_node(p) == Moves(p, "closing", "closed") /\ UNCHANGED <<listener, recorded, faults>>

\* The old standby must not outlive the owner, beside the successor's standby.
StoppedStandby(p) == {process[p].standby}

stop_standby(p) ==
  /\ At(p, "closed")
  /\ End(StoppedStandby(p), [process EXCEPT ![p].step = "sending"])
  /\ UNCHANGED faults

SentLocks == {"owner", "next"}
KeptLocks(locks) == locks

send_locks(p) ==
  /\ At(p, "sending")
  /\ Becomes([q \in Slots |->
       CASE q = p -> [process[q] EXCEPT !.step = "waiting", !.locks = KeptLocks(@)]
         [] q = process[p].peer -> [process[q] EXCEPT !.step = "receiving", !.locks = @ \cup SentLocks]
         [] OTHER -> process[q]])

\* A successor does not touch the node before it has the locks.
MayOpen(s) == At(s, "receiving")

wait_for_handover(s) ==
  \/ MayOpen(s) /\ Becomes([process EXCEPT ![s].step = "received", ![s].locks = @ \ {"new"}])
  \/ At(s, "offered") /\ process[s].peer = 0 /\ Becomes([process EXCEPT ![s].step = "exiting"])

-----------------------------------------------------------------------------
(* Step 5: the successor opens the node and reports. The owner exits, or opens the node again. *)

open_node(s) == Moves(s, "received", "opened") /\ UNCHANGED <<listener, recorded, faults>>

\* The id comes before the sockets, so that it tells the owner whether its sockets may have been replaced.
record_owner(s) == Moves(s, "opened", "recorded") /\ recorded' = s /\ UNCHANGED <<listener, faults>>
replace_sockets(s) == Moves(s, "recorded", "replaced") /\ listener' = s /\ UNCHANGED <<recorded, faults>>

Reports(s, notice, step) ==
  Becomes([q \in Slots |-> CASE q = s -> [process[q] EXCEPT !.step = step, !.peer = 0]
                             [] q = process[s].peer -> [process[q] EXCEPT !.notice = notice, !.peer = 0]
                             [] OTHER -> process[q]])

report(s) ==
  \/ At(s, "replaced") /\ Reports(s, "ok", "serving")
  \/ At(s, "failed") /\ Reports(s, "error", "exiting")

\* The connection ends after a notice, or because the successor has died.
HasAnswer(p) == process[p].peer = 0
KeepsSockets(p) == recorded = p

hand_over(p) ==
  /\ At(p, "waiting") /\ HasAnswer(p)
  /\ \E step \in {IF process[p].notice # "ok" /\ KeepsSockets(p) THEN "listening" ELSE "exiting"} :
       Becomes([process EXCEPT ![p].step = step, ![p].notice = "none", ![p].rejects = TRUE])

exit(p) == At(p, "exiting") /\ End({p}, process) /\ UNCHANGED faults

-----------------------------------------------------------------------------

kill(p) == ~At(p, "none") /\ End({p}, process)

\* A successor cannot open the node, record its id or listen, and closes the node.
fail(s) ==
  /\ \E step \in {"received", "opened", "recorded", "replaced"} : Moves(s, step, "failed")
  /\ UNCHANGED <<listener, recorded>>

Step(p) ==
  \/ ensure_process(p) \/ become_owner(p) \/ listen(p) \/ fork_standby(p) \/ watch(p)
  \/ run_node(p) \/ ensure_standby(p)
  \/ launch_successor(p) \/ offer(p)
  \/ start_handover(p) \/ close_node(p) \/ stop_standby(p) \/ send_locks(p) \/ wait_for_handover(p)
  \/ open_node(p) \/ record_owner(p) \/ replace_sockets(p) \/ report(p) \/ hand_over(p) \/ exit(p)

Progress == \E p \in Slots : Step(p)
Fault == faults < MaxFaults /\ faults' = faults + 1 /\ \E p \in Slots : kill(p) \/ fail(p)

Init == process = [p \in Slots |-> Nobody] /\ listener = 0 /\ recorded = 0 /\ faults = 0
Next == Progress \/ Fault
Spec == Init /\ [][Next]_vars /\ \A p \in Slots : WF_vars(Step(p))

-----------------------------------------------------------------------------

OneOpenNode == Cardinality({p \in Slots : HasOpenNode(p)}) <= 1
OpenNodeIsLocked == \A p \in Slots : HasOpenNode(p) => {"owner", "next"} \subseteq process[p].locks
ServingIsReachable == \A p \in Slots : At(p, "serving") => listener = p
OneStandby == Cardinality({p \in Slots : At(p, "standby") \/ At(p, "forked")}) <= 1

\* The bound on processes excludes no step.
SlotsSuffice == \E p \in Slots : At(p, "none")

\* One process serves, with a standby. It has the new deployment, unless that has failed. No other process is left.
IsSettled ==
  \E p \in Slots :
    /\ At(p, "serving") /\ listener = p /\ ~WantsSuccessor(p) /\ process[p].standby # 0
    /\ \A q \in Slots \ {p, process[p].standby} : At(q, "none")

NeverStuck == IsSettled \/ ENABLED Progress
Settles == <>[]IsSettled

\* Witness: refuted when a successor serves before its predecessor has exited.
NeverHandsOver == \A p, s \in Slots : ~(At(s, "serving") /\ process[p].notice = "ok")

\* Witness: refuted when an owner serves again after its successor has failed.
NeverReopens == \A p \in Slots : ~(At(p, "serving") /\ process[p].rejects)
=============================================================================
