---------------------------- MODULE Transactions ----------------------------
(***************************************************************************)
(* Optimistic transactions with range conditions are strictly              *)
(* serializable: huton/_runtime/backend/transactions/transaction_buffer.py, and the conditions in    *)
(* huton/core/kv/transactions.py.                                               *)
(*                                                                         *)
(* One transaction runs while other clients change any keys. This covers   *)
(* many transactions, because each one's commit is such a change for the   *)
(* others. If each transaction's reads match the state at one instant      *)
(* between its start and its end, and its writes happen at that instant,   *)
(* then those instants give a serial order that respects real time.        *)
(*                                                                         *)
(* Each read may be served by another member, which may lag, but not       *)
(* behind the transaction's read point. Abstractions:                      *)
(*                                                                         *)
(* - The log, linearizable reads and sessions are assumed: all members     *)
(*   pass through the same states, and a commit is applied at most once.   *)
(* - A value is the revision that wrote it, and expiry is a deletion.      *)
(* - Other clients change one key at a time, which exposes more states     *)
(*   than atomic writes of several keys do.                                *)
(* - The transaction's buffered writes are omitted, so it never reads its  *)
(*   own writes. So are reverse scans, reads of several keys, and locks.   *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
  MaxKey,      \* the keys are 1..MaxKey
  MaxWrites,   \* model bound: writes of other clients
  MaxReads     \* model bound: reads of the transaction

VARIABLES
  history,      \* the committed states so far. A state maps each key to its revision, or to 0 if it is absent
  phase,        \* "new", "open", "committed", "read only" (ended without writes) or "conflict"
  started,      \* the newest state when the transaction began
  readPoint,    \* a state in which all reads so far are valid
  conditions,   \* the conditions that the commit will carry
  reads         \* the queries so far, each with the result that the caller got

vars == <<history, phase, started, readPoint, conditions, reads>>

Keys == 1..MaxKey
Newest == Len(history)
Max(numbers) == CHOOSE most \in numbers : \A other \in numbers : most >= other

\* A query returns the first `limit' keys of a range that are present, with their revisions.
Query(low, high, limit) == [range |-> low..high, limit |-> limit]
Present(range, state) == {key \in range : state[key] > 0}
Result(query, state) ==
  LET present == Present(query.range, state) IN
  [key \in {key \in present : Cardinality({other \in present : other <= key}) <= query.limit} |-> state[key]]

-----------------------------------------------------------------------------
(* The conditions: huton/core/kv/transactions.py. *)

AtRevision(key, revision) == [kind |-> "key", range |-> {key}, revision |-> revision]
RangeUnchanged(range, count, revision) == [kind |-> "range", range |-> range, count |-> count, revision |-> revision]

HasRevision(condition, state) == \A key \in condition.range : state[key] = condition.revision

\* A write gives its key a higher revision, and a deletion lowers the count.
SameCount(condition, state) == Cardinality(Present(condition.range, state)) = condition.count
NoneNewer(condition, state) == \A key \in condition.range : state[key] <= condition.revision

Holds(condition, state) ==
  IF condition.kind = "key" THEN HasRevision(condition, state)
  ELSE SameCount(condition, state) /\ NoneNewer(condition, state)

AllHold(some, at) == \A condition \in some : Holds(condition, history[at])

-----------------------------------------------------------------------------
(* Other clients. *)

\* A key is set, or it is deleted or expires.
write(key) ==
  /\ phase \in {"new", "open"}
  /\ Newest <= MaxWrites
  /\ \E revision \in {0, Newest + 1} \ {history[Newest][key]} :
       history' = Append(history, [history[Newest] EXCEPT ![key] = revision])
  /\ UNCHANGED <<phase, started, readPoint, conditions, reads>>

-----------------------------------------------------------------------------
(* The transaction: TransactionBuffer. *)

\* A transaction begins with a linearizable read.
FirstReadPoints == {Newest}

begin ==
  /\ phase = "new"
  /\ phase' = "open"
  /\ started' = Newest
  /\ readPoint' \in FirstReadPoints
  /\ UNCHANGED <<history, conditions, reads>>

Ends(how) ==
  /\ phase' = how
  /\ UNCHANGED <<history, started, readPoint, conditions, reads>>

\* A read may see any state from the read point on.
MayRead(now) == phase = "open" /\ Cardinality(reads) < MaxReads /\ now \in readPoint..Newest

\* The caller gets the result of `query' in state `now'.
Returns(query, now, newConditions, newReadPoint) ==
  /\ conditions' = newConditions
  /\ readPoint' = newReadPoint
  /\ reads' = reads \cup {[query |-> query, result |-> Result(query, history[now])]}
  /\ UNCHANGED <<history, phase, started>>

\* Whether the change history up to `now' contains a key of an earlier read.
MayHaveChanged(now) ==
  \E at \in readPoint + 1 .. now : \E condition \in conditions : \E key \in condition.range :
    history[at][key] # history[at - 1][key]

\* Revalidation is a separate request, so it may see a later state than the read did. It is also used whenever the
\* change history is incomplete.
advance_read_point(query, now, newConditions) ==
  \/ ~MayHaveChanged(now) /\ Returns(query, now, newConditions, now)
  \/ /\ conditions # {}
     /\ \E later \in now..Newest :
          IF AllHold(newConditions, later) THEN Returns(query, now, newConditions, later) ELSE Ends("conflict")

\* A second read of a key adds no condition, so it must find the revision that the first read found.
Contradicts(earlier, revision) == earlier.revision # revision

get(key, now) ==
  /\ MayRead(now)
  /\ LET query == Query(key, key, 1)
         revision == history[now][key]
         earlier == {condition \in conditions : condition.kind = "key" /\ condition.range = {key}}
         newConditions == IF earlier = {} THEN conditions \cup {AtRevision(key, revision)} ELSE conditions
     IN IF \E condition \in earlier : Contradicts(condition, revision) THEN Ends("conflict")
        \* A key that has not been modified since the read point needs no revalidation.
        ELSE IF revision \in 1..readPoint THEN Returns(query, now, newConditions, readPoint)
        ELSE advance_read_point(query, now, newConditions)

\* The keys that a scan has read, whether present or not. If it reaches its limit, they end at its last key.
Scanned(query, found) ==
  IF Cardinality(found) = query.limit THEN {key \in query.range : key <= Max(found)} ELSE query.range

scan(query, now) ==
  /\ MayRead(now)
  /\ \E found \in {DOMAIN Result(query, history[now])} :
       advance_read_point(query, now, conditions \cup
         {RangeUnchanged(Scanned(query, found), Cardinality(found), Max({history[now][key] : key \in found} \cup {0}))})

\* One command checks the conditions and applies the writes. The history ends with the state before those writes.
commit == phase = "open" /\ Ends(IF AllHold(conditions, Newest) THEN "committed" ELSE "conflict")

\* A transaction without writes sends no command.
close == phase = "open" /\ Ends("read only")

-----------------------------------------------------------------------------

Init ==
  /\ history \in {<<state>> : state \in [Keys -> {0, 1}]}
  /\ phase = "new"
  /\ started = 0
  /\ readPoint = 0
  /\ conditions = {}
  /\ reads = {}

Scans == {Query(low, MaxKey, limit) : low \in 1..MaxKey - 1, limit \in {1, MaxKey + 1}}

Next ==
  \/ \E key \in Keys : write(key)
  \/ begin
  \/ \E now \in 1..MaxWrites + 1 : (\E key \in Keys : get(key, now)) \/ \E query \in Scans : scan(query, now)
  \/ commit
  \/ close

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

ReadsMatch(at) == \A read \in reads : read.result = Result(read.query, history[at])

\* A transaction with writes takes effect at its commit, and one without writes at some instant after its start.
StrictlySerializable ==
  /\ phase = "committed" => ReadsMatch(Newest)
  /\ phase = "read only" => \E at \in started..Newest : ReadsMatch(at)

\* Even a transaction that ends in a conflict sees only one state.
ConsistentReads == phase # "new" => readPoint >= started /\ ReadsMatch(readPoint)

\* Witness: refuted when a transaction commits after two reads, although other keys changed while it ran.
NeverCommitsBesideWrites == phase = "committed" /\ Cardinality(reads) >= 2 => readPoint = started
=============================================================================
