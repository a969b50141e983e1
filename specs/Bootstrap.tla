------------------------------ MODULE Bootstrap ------------------------------
(***************************************************************************)
(* The same nodes never form two clusters: protocol.py and responder.py    *)
(* in huton/core/bootstrap/.                                                    *)
(*                                                                         *)
(* A node proposes a cluster of Expect members in which it has the lowest  *)
(* id. Each member durably promises to one proposal. The proposer decides  *)
(* once all members have promised. Only its abort releases a promise.      *)
(* Messages may be lost, duplicated, reordered and delayed, and nodes may  *)
(* crash at any time, with or without their pending write. Abstractions:   *)
(*                                                                         *)
(* - Discovery and timeouts are omitted. A node may propose any members,   *)
(*   and may abort its proposal at any time.                               *)
(* - A node is a data directory. A node that loses its disk gets a new id, *)
(*   and counts as another node.                                           *)
(* - Joining is omitted, and so is the check of single_node.py for an      *)
(*   existing cluster, which is a best effort.                             *)
(***************************************************************************)
EXTENDS Integers, FiniteSets

CONSTANTS
  Nodes,          \* the node ids, as numbers
  Expect,         \* the number of initial members
  MaxProposals    \* model bound: proposals, over all nodes

VARIABLES
  disk,         \* per node: the proposal that it has promised to, and the cluster that it belongs to
  writing,      \* per node: its disk after the pending write, or Idle
  promisedBy,   \* per node: the promises counted for its own proposal; a restart empties it
  sent,         \* the messages sent so far
  proposals     \* the number of proposals so far

vars == <<disk, writing, promisedBy, sent, proposals>>

None == [id |-> 0, proposer |-> 0, members |-> {}]
Idle == [idle |-> TRUE]

Message(kind, sender, proposal) == [kind |-> kind, sender |-> sender, proposal |-> proposal]
Received(kind) == {message \in sent : message.kind = kind}

Proposes(n) == disk[n].promise.proposer = n

\* Only one write is pending at a time, and the protocol ends when the node has a cluster.
StartsWrite(n, contents) ==
  /\ writing[n] = Idle
  /\ disk[n].cluster = None
  /\ writing' = [writing EXCEPT ![n] = contents]
  /\ UNCHANGED <<disk, promisedBy, sent>>

SavePromise(n, proposal) == StartsWrite(n, [promise |-> proposal, cluster |-> None])
SaveClusterInfo(n) == StartsWrite(n, [disk[n] EXCEPT !.cluster = disk[n].promise])

Sends(message) ==
  /\ sent' = sent \cup {message}
  /\ UNCHANGED <<disk, writing, promisedBy, proposals>>

-----------------------------------------------------------------------------
(* The proposer. *)

\* A cluster id is never reused.
NewClusterId == proposals + 1

propose(n, members) ==
  /\ proposals < MaxProposals
  /\ disk[n].promise = None
  /\ Cardinality(members) = Expect /\ n \in members /\ \A m \in members : n <= m
  /\ SavePromise(n, [id |-> NewClusterId, proposer |-> n, members |-> members])
  /\ proposals' = proposals + 1

\* A proposer counts a promise only if it has not restarted since it proposed.
handle_promise(n, message) ==
  /\ message.proposal = disk[n].promise /\ Proposes(n)
  /\ promisedBy[n] # {}
  /\ promisedBy' = [promisedBy EXCEPT ![n] = @ \cup {message.sender}]
  /\ UNCHANGED <<disk, writing, sent, proposals>>

Enough(promised, members) == members \subseteq promised

decide(n) ==
  /\ Proposes(n)
  /\ Enough(promisedBy[n], disk[n].promise.members)
  /\ SaveClusterInfo(n)
  /\ UNCHANGED proposals

\* Only the proposer may give up. The other members cannot know whether it has decided.
MayAbort(n) == Proposes(n)

abort(n) ==
  /\ MayAbort(n)
  /\ SavePromise(n, None)
  /\ UNCHANGED proposals

\* A proposal that is neither the proposer's promise nor its cluster can no longer be decided.
IsAborted(n, proposal) == proposal \notin {disk[n].promise, disk[n].cluster}

send_abort(n, proposal) == proposal.proposer = n /\ IsAborted(n, proposal) /\ Sends(Message("aborted", n, proposal))

-----------------------------------------------------------------------------
(* The other members. *)

MayPromise(n) == disk[n].promise = None

handle_proposal(n, proposal) ==
  /\ n \in proposal.members \ {proposal.proposer}
  /\ MayPromise(n)
  /\ SavePromise(n, proposal)
  /\ UNCHANGED proposals

Releases(aborted, promise) == aborted = promise

handle_abort(n, proposal) ==
  /\ ~Proposes(n) /\ Releases(proposal, disk[n].promise)
  /\ SavePromise(n, None)
  /\ UNCHANGED proposals

handle_decision(n, proposal) ==
  /\ proposal = disk[n].promise
  /\ SaveClusterInfo(n)
  /\ UNCHANGED proposals

-----------------------------------------------------------------------------
(* The disk. *)

\* The messages that announce the contents of n's disk.
Announcements(n, contents) ==
  IF contents.cluster # None THEN {Message("decided", contents.cluster.proposer, contents.cluster)}
  ELSE IF contents.promise = None THEN {}
  ELSE {Message(IF contents.promise.proposer = n THEN "proposal" ELSE "promise", n, contents.promise)}

on_saved(n) ==
  /\ writing[n] # Idle
  /\ disk' = [disk EXCEPT ![n] = writing[n]]
  /\ writing' = [writing EXCEPT ![n] = Idle]
  /\ promisedBy' = [promisedBy EXCEPT ![n] = IF Proposes(n)' /\ writing[n].cluster = None THEN {n} ELSE {}]
  /\ sent' = sent \cup Announcements(n, writing[n])
  /\ UNCHANGED proposals

\* A node announces nothing before it is on disk.
AnnouncedEarly(n) == {}

\* A crash loses the pending write. A write that survives a crash is on_saved followed by a crash.
crash(n) ==
  /\ writing' = [writing EXCEPT ![n] = Idle]
  /\ promisedBy' = [promisedBy EXCEPT ![n] = {}]
  /\ sent' = sent \cup AnnouncedEarly(n)
  /\ UNCHANGED <<disk, proposals>>

-----------------------------------------------------------------------------

Init ==
  /\ disk = [n \in Nodes |-> [promise |-> None, cluster |-> None]]
  /\ writing = [n \in Nodes |-> Idle]
  /\ promisedBy = [n \in Nodes |-> {}]
  /\ sent = {}
  /\ proposals = 0

Next ==
  \E n \in Nodes :
    \/ \E members \in SUBSET Nodes : propose(n, members)
    \/ decide(n) \/ abort(n) \/ on_saved(n) \/ crash(n)
    \/ \E message \in sent :
         CASE message.kind = "proposal" -> handle_proposal(n, message.proposal) \/ send_abort(n, message.proposal)
           [] message.kind = "promise" -> handle_promise(n, message)
           [] message.kind = "aborted" -> handle_abort(n, message.proposal)
           [] message.kind = "decided" -> handle_decision(n, message.proposal)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

Clusters == {disk[n].cluster : n \in Nodes} \ {None}

\* No node is an initial member of two clusters. Fewer than 2 * Expect nodes therefore form at most one cluster.
DisjointClusters == \A a, b \in Clusters : a # b => a.members \cap b.members = {}

\* Every initial member of a cluster still has its promise, so it can accept the decision.
MembersKeepPromises == \A cluster \in Clusters : \A n \in cluster.members : disk[n].promise = cluster

\* Witness: refuted when all members belong to a cluster, although one of them had promised to another proposal.
NeverFormsAfterConflict ==
  \A cluster \in Clusters : \A promise \in Received("promise") :
    promise.sender \in cluster.members /\ promise.proposal.proposer # cluster.proposer =>
      \E n \in cluster.members : disk[n].cluster = None
=============================================================================
