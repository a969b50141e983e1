------------------------------- MODULE Removal -------------------------------
(***************************************************************************)
(* How a member learns that it was removed: notify_non_members and         *)
(* handle_removal_notice in huton/core/raft/membership.py.                      *)
(*                                                                         *)
(* A member that was removed while offline receives no more entries, and   *)
(* requests votes. The leader may be unreachable, so any member that       *)
(* receives the request reads the membership and sends a removal notice.   *)
(* This is a read as in Reads.tla. A write is a membership change, after   *)
(* which the node either is or is not a member.                            *)
(***************************************************************************)
EXTENDS Reads

VARIABLES
  out,     \* the changes after which the node is not a member
  heard,   \* the latest change in the node's log, or 0 if none adds the node
  notice,  \* the change that its removal notice refers to
  ended    \* whether the node has stopped because it was removed

node == <<out, heard, notice, ended>>

IsMember(change) == change > 0 /\ change \notin out

-----------------------------------------------------------------------------

\* Only members receive entries, and the node may lag.
append_entries ==
  /\ \E change \in heard + 1 .. Last(known) : IsMember(change) /\ heard' = change
  /\ UNCHANGED <<vars, out, notice, ended>>

\* The notifying member has completed a read, so it has at least the changes up to the read index.
HasAtLeast == told

\* It uses only committed changes, because another leader could revert a later one.
GoesBy(change) == change

notify_non_members ==
  /\ told # None
  /\ notice = None
  /\ \E change \in HasAtLeast..Last(known) : ~IsMember(GoesBy(change)) /\ notice' = change
  /\ UNCHANGED <<vars, out, heard, ended>>

\* A node whose log does not name it as a member has yet to be added.
WasMember == heard > 0

\* A later change in the node's log overrides an earlier notice.
Believes == notice >= heard

handle_removal_notice ==
  /\ notice # None
  /\ WasMember
  /\ Believes
  /\ ended' = TRUE
  /\ UNCHANGED <<vars, out, heard, notice>>

-----------------------------------------------------------------------------

InitRemoval ==
  /\ Init
  /\ out \in SUBSET (1..MaxWrites)
  /\ heard = 0
  /\ notice = None
  /\ ended = FALSE

\* The run ends when the node stops. The notice may arrive at any time before that.
NextRemoval ==
  /\ ~ended
  /\ \/ Next /\ UNCHANGED node
     \/ told # None /\ (\E t \in Terms : replicate(t) \/ maybe_commit(t)) /\ UNCHANGED node
     \/ append_entries
     \/ notify_non_members
     \/ handle_removal_notice

SpecRemoval == InitRemoval /\ [][NextRemoval]_<<vars, node>>

-----------------------------------------------------------------------------

\* The node was a member, and a committed change removed it.
Removed == ended => ~IsMember(notice) /\ \E change \in 1..notice : IsMember(change)

\* The node was not added back before it asked. A lagging member or an old leader might not know that.
Asked == ended => notice >= due

\* The node knows of no later change.
KnowsNoBetter == ended => notice >= heard

\* Witness: the node never stops.
NobodyEnds == ~ended
=============================================================================
