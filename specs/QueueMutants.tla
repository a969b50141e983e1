----------------------------- MODULE QueueMutants -----------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one operator of Queue.tla.                 *)
(***************************************************************************)
EXTENDS Queue

\* JQ1: a lease is valid while the job is leased, whatever the fence.
AnyFence(f) == job[delivered[f]].state = "leased"

\* The transaction that finishes a job has no condition on the lease.
Unconditional(f) == TRUE

\* JQ3: a slot that equals the mark is put again.
SameSlotAgain(j) == j >= mark

\* JQ4: an expired lease does not count as a try.
ExpiryIsFree(j) ==
  /\ job[j].state = "expired"
  /\ MoveTo(j, "ready", job[j].attempts - 1)
  /\ history' = [history EXCEPT ![j].failures = @ + 1]
  /\ UNCHANGED <<mark, delivered, returns, late>>

\* A job is deleted after its last try.
Dropped == "absent"
=============================================================================
