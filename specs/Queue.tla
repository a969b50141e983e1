-------------------------------- MODULE Queue --------------------------------
(***************************************************************************)
(* A work queue: huton/core/kv/queues/.                                         *)
(*                                                                         *)
(* Each action is one command in the log. A worker may pause for any time  *)
(* and may repeat a request, so any delivery that was ever made can be     *)
(* used at any later moment. A lease may run out at any moment too. Each   *)
(* job is one slot of a periodic schedule, which any node may put at any   *)
(* time. This module assumes the log properties that the other             *)
(* specifications check. It leaves out the settlements that undo an        *)
(* expiry, which the simulator checks.                                     *)
(***************************************************************************)
EXTENDS Integers, Sequences

CONSTANTS
  Jobs,       \* the slot numbers, which also serve as job ids
  Tries,      \* the number of failed tries after which a job is dead
  MaxReturns  \* model bound: releases and revivals

VARIABLES
  job,        \* per job: its state, its deliveries that count as tries, and the fence of its lease
  mark,       \* the last slot that was put
  delivered,  \* the job of each delivery; a delivery's position is its fence
  history,    \* per job: the numbers of its puts, of its effects, and of its failed tries since it was revived
  returns,    \* the number of releases and revivals
  late        \* whether a write of a worker has succeeded after the job's next delivery

vars == <<job, mark, delivered, history, returns, late>>

Fences == DOMAIN delivered

\* "expired" is a leased job whose lease has run out, but which no command has moved yet.
Unfinished == {"delayed", "ready", "leased", "expired"}

Absent == [state |-> "absent", attempts |-> 0, fence |-> 0]
MoveTo(j, state, attempts) == job' = [job EXCEPT ![j] = [state |-> state, attempts |-> attempts, fence |-> 0]]

-----------------------------------------------------------------------------
(* Producers and operators. *)

IsNewSlot(j) == j > mark

put(j) ==
  /\ IsNewSlot(j)
  /\ mark' = j
  /\ MoveTo(j, "ready", 0)
  /\ history' = [history EXCEPT ![j].puts = @ + 1]
  /\ UNCHANGED <<delivered, returns, late>>

revive(j) ==
  /\ job[j].state = "dead"
  /\ returns < MaxReturns
  /\ MoveTo(j, "ready", 0)
  /\ history' = [history EXCEPT ![j].failures = 0]
  /\ returns' = returns + 1
  /\ UNCHANGED <<mark, delivered, late>>

-----------------------------------------------------------------------------
(* Workers. *)

take(j) ==
  /\ job[j].state = "ready"
  /\ delivered' = Append(delivered, j)
  /\ job' = [job EXCEPT ![j] = [state |-> "leased", attempts |-> @.attempts + 1, fence |-> Len(delivered')]]
  /\ UNCHANGED <<mark, history, returns, late>>

\* A renewal changes nothing here: it only postpones Expire.
is_leased(f) == job[delivered[f]].state = "leased" /\ job[delivered[f]].fence = f

\* A fenced write.
write(f) ==
  /\ is_leased(f)
  /\ late' = (late \/ \E g \in Fences : g > f /\ delivered[g] = delivered[f])
  /\ UNCHANGED <<job, mark, delivered, history, returns>>

\* The condition of the transaction that finishes a job.
MayFinish(f) == is_leased(f)

\* One transaction writes the job's effect and acknowledges the job.
finish(f) ==
  /\ MayFinish(f)
  /\ history' = [history EXCEPT ![delivered[f]].effects = @ + 1]
  /\ job' = IF is_leased(f) THEN [job EXCEPT ![delivered[f]] = Absent] ELSE job
  /\ UNCHANGED <<mark, delivered, returns, late>>

OutOfTries == "dead"

fail_try(j, next) ==
  /\ MoveTo(j, IF job[j].attempts >= Tries THEN OutOfTries ELSE next, job[j].attempts)
  /\ history' = [history EXCEPT ![j].failures = @ + 1]
  /\ UNCHANGED <<mark, delivered, returns, late>>

retry(f) == is_leased(f) /\ fail_try(delivered[f], "delayed")

fail(f) == is_leased(f) /\ fail_try(delivered[f], "dead")

release(f) ==
  /\ is_leased(f)
  /\ returns < MaxReturns
  /\ MoveTo(delivered[f], "ready", job[delivered[f]].attempts - 1)
  /\ returns' = returns + 1
  /\ UNCHANGED <<mark, delivered, history, late>>

-----------------------------------------------------------------------------
(* Time. *)

Expire(j) ==
  /\ job[j].state = "leased"
  /\ job' = [job EXCEPT ![j].state = "expired"]
  /\ UNCHANGED <<mark, delivered, history, returns, late>>

end_lease(j) == job[j].state = "expired" /\ fail_try(j, "ready")

end_delay(j) ==
  /\ job[j].state = "delayed"
  /\ MoveTo(j, "ready", job[j].attempts)
  /\ UNCHANGED <<mark, delivered, history, returns, late>>

move_due(j) == end_lease(j) \/ end_delay(j)

-----------------------------------------------------------------------------

Init ==
  /\ job = [j \in Jobs |-> Absent]
  /\ mark = 0
  /\ delivered = <<>>
  /\ history = [j \in Jobs |-> [puts |-> 0, effects |-> 0, failures |-> 0]]
  /\ returns = 0
  /\ late = FALSE

\* The steps that happen even if every worker dies after its take.
Progress == \E j \in Jobs : take(j) \/ Expire(j) \/ move_due(j)

Next ==
  \/ Progress
  \/ \E j \in Jobs : put(j) \/ revive(j)
  \/ \E f \in Fences : write(f) \/ finish(f) \/ retry(f) \/ fail(f) \/ release(f)

Spec == Init /\ [][Next]_vars
FairSpec == Spec /\ WF_vars(Progress)

-----------------------------------------------------------------------------

\* A job that was put is stored until its effect is written.
NoJobLost == \A j \in Jobs : history[j].puts > 0 => job[j].state # "absent" \/ history[j].effects > 0

OneLease == \A f, g \in Fences : is_leased(f) /\ is_leased(g) /\ delivered[f] = delivered[g] => f = g

NoLateWrite == ~late

EffectOnce == \A j \in Jobs : history[j].effects <= 1

SlotOnce == \A j \in Jobs : history[j].puts <= 1

\* A job is dead after its last try, even if its workers crash.
TriesBounded == \A j \in Jobs : job[j].state \in Unfinished => history[j].failures < Tries

\* In the end, every job is finished or dead.
Drains == <>[](\A j \in Jobs : job[j].state \notin Unfinished)

\* Witness: no job is finished after it has been dead.
NeverFinishedAfterRevival ==
  \A j \in Jobs : history[j].effects > 0 => ~(history[j].failures = 0 /\ Len(SelectSeq(delivered, LAMBDA k : k = j)) > Tries)
=============================================================================
