----------------------------- MODULE Membership -----------------------------
(***************************************************************************)
(* Membership changes: huton/core/raft/membership.py and configurations.py.     *)
(*                                                                         *)
(* This module does not assume that a term has one leader whose log holds  *)
(* all committed entries, because changing the voters can break both       *)
(* properties.                                                             *)
(*                                                                         *)
(* Terms run one after another. This loses no generality: a server accepts *)
(* only messages of its own term, or of a later term that it then enters,  *)
(* so every run can be reordered by term. Learners are not modeled         *)
(* separately: a non-voter may or may not receive entries, and does not    *)
(* count toward a quorum.                                                  *)
(***************************************************************************)
EXTENDS Logs, TLC

CONSTANTS
  First,      \* the initial voters
  MaxTerm,    \* model bound: terms
  MaxIndex    \* model bound: entries in a log

VARIABLES
  log,        \* per server: the entries on its disk, each a term and a configuration
  term,       \* the latest term
  leader,     \* the leader of that term
  led,        \* the leader's log, including entries not yet on its disk
  committed   \* the committed entries

vars == <<log, term, leader, led, committed>>

-----------------------------------------------------------------------------
(***************************************************************************)
(* Configurations. An ordinary entry repeats the previous configuration. A *)
(* configuration with old voters is joint, and needs a quorum of both      *)
(* sets.                                                                   *)
(***************************************************************************)

Voters(entry) == entry[2]
Former(entry) == entry[3]
IsJoint(entry) == Former(entry) # {}
Configuration(entry) == <<Voters(entry), Former(entry)>>
HasVote(n, entry) == n \in Voters(entry) \cup Former(entry)

Decide(entry, some) ==
  /\ MajorityOf(Voters(entry), some)
  /\ IsJoint(entry) => MajorityOf(Former(entry), some)

\* A configuration takes effect when it is appended, and is reverted when it is truncated.
Newest(entries) == IF entries = <<>> THEN <<0, First, {}>> ELSE entries[Len(entries)]

\* The configurations that a candidate and the leader use.
CampaignsBy(n) == Newest(log[n])
CountsBy == Newest(led)

-----------------------------------------------------------------------------
(* Elections. A candidate's log is on disk before it requests votes. *)

WouldVote(n) == {m \in Servers : UpToDate(log[n], log[m])}

\* A non-voter may campaign, but its own vote does not count.
Elect(some, n) == Decide(CampaignsBy(n), some)

CanWin(n) == Elect(WouldVote(n), n)

init_leader(n) ==
  /\ term < MaxTerm
  /\ CanWin(n)
  /\ Len(log[n]) < MaxIndex
  /\ term' = term + 1
  /\ leader' = n
  /\ led' = Append(log[n], <<term + 1>> \o Configuration(Newest(log[n])))
  /\ UNCHANGED <<log, committed>>

-----------------------------------------------------------------------------
(* Replication. *)

\* m writes the next entry that it lacks, which replaces any entry from another leader. m may be the leader.
handle_append_entries(m) ==
  /\ leader # None
  /\ \E i \in {Agreed(log[m], led) + 1} :
       /\ i <= Len(led)
       /\ log' = [log EXCEPT ![m] = SubSeq(led, 1, i)]
  /\ UNCHANGED <<term, leader, led, committed>>

\* The leader has committed an entry of its own term.
HasCommitted == leader # None /\ LastTerm(committed) = term

\* The leader steps down when the configuration that removes its vote is committed.
Leads == leader # None /\ (HasCommitted => HasVote(leader, Newest(committed)))

\* A non-voter does not count, even if it is the leader.
Acknowledged(i) == Decide(CountsBy, {m \in Servers : Begins(SubSeq(led, 1, i), log[m])})

maybe_commit(i) ==
  /\ Leads
  /\ i \in Len(committed) + 1 .. Len(led)
  /\ led[i][1] = term
  /\ Acknowledged(i)
  /\ committed' = SubSeq(led, 1, i)
  /\ UNCHANGED <<log, term, leader, led>>

Appends(voters, former) ==
  /\ Leads
  /\ Len(led) < MaxIndex
  /\ led' = Append(led, <<term, voters, former>>)
  /\ UNCHANGED <<log, term, leader, committed>>

handle_propose == Appends(Voters(Newest(led)), Former(Newest(led)))

-----------------------------------------------------------------------------
(* Membership changes. *)

\* One change at a time, and none before an entry of the leader's own term is committed.
MayChange == HasCommitted /\ Configuration(Newest(committed)) = Configuration(Newest(led))

\* A change of more than one voter goes through a joint configuration.
InOneStep(now, voters) == Cardinality((voters \ now) \cup (now \ voters)) = 1

handle_change_members(voters) ==
  /\ MayChange
  /\ ~IsJoint(Newest(led))
  /\ \E now \in {Voters(Newest(led))} :
       /\ voters # now
       /\ Appends(voters, IF InOneStep(now, voters) THEN {} ELSE now)

\* Any leader can leave a committed joint configuration.
settle ==
  /\ MayChange
  /\ IsJoint(Newest(led))
  /\ Appends(Voters(Newest(led)), {})

\* Whether a server keeps its identity when its disk is replaced. It does not: it becomes a new server.
SameWithoutItsDisk == FALSE

ReplaceDisk(n) ==
  /\ SameWithoutItsDisk
  /\ log' = [log EXCEPT ![n] = <<>>]
  /\ UNCHANGED <<term, leader, led, committed>>

-----------------------------------------------------------------------------
(***************************************************************************)
(* Outdated copies. A server's disk is lost, and an operator replaces it   *)
(* with an outdated copy (huton agent --take-over). This is safe if all    *)
(* other servers have the lost data, are in the leader's term and form a   *)
(* quorum without this server, and no membership change is in progress.    *)
(***************************************************************************)

OldCopiesAreLetIn == FALSE

HeldElsewhere(n) ==
  /\ MayChange /\ ~IsJoint(Newest(led))
  /\ HasVote(n, CountsBy)
  /\ LastTerm(log[n]) = term
  /\ Decide(CountsBy, Servers \ {n})
  /\ \A m \in Servers \ {n} : HasVote(m, CountsBy) => Begins(log[n], log[m])

take_over(n) ==
  /\ OldCopiesAreLetIn
  /\ HeldElsewhere(n)
  /\ \E i \in 0..Len(log[n]) - 1 : log' = [log EXCEPT ![n] = SubSeq(log[n], 1, i)]
  /\ UNCHANGED <<term, leader, led, committed>>

-----------------------------------------------------------------------------

Init ==
  /\ log = [n \in Servers |-> <<>>]
  /\ term = 0
  /\ leader = None
  /\ led = <<>>
  /\ committed = <<>>

Next ==
  \/ \E n \in Servers :
       \/ init_leader(n)
       \/ handle_append_entries(n)
       \/ ReplaceDisk(n)
       \/ take_over(n)
  \/ \E i \in 1..MaxIndex : maybe_commit(i)
  \/ handle_propose
  \/ \E voters \in SUBSET Servers \ {{}} : handle_change_members(voters)
  \/ settle

Spec == Init /\ [][Next]_vars

\* Symmetry: servers differ only by name, and by whether they are initial voters.
Renamed == {p \in Permutations(Servers) : {p[n] : n \in First} = First}

-----------------------------------------------------------------------------
(***************************************************************************)
(* Invariants. Each considers all servers that could lead the next term.   *)
(***************************************************************************)

\* No two servers can win the next term: their quorums share a voter.
ElectionSafety ==
  \A a, b \in {n \in Servers : CanWin(n)} :
    \A some \in SUBSET WouldVote(a) : ~(Elect(some, a) /\ Elect(WouldVote(b) \ some, b))

\* No server can win the next term while the current leader keeps a quorum without its voters.
QuorumsIntersect ==
  Leads => \A n \in {m \in Servers : CanWin(m)} :
    \A some \in SUBSET WouldVote(n) : ~(Elect(some, n) /\ Decide(CountsBy, Servers \ some))

\* Committed entries are never lost.
LeaderCompleteness == \A n \in Servers : CanWin(n) => Begins(committed, log[n])

-----------------------------------------------------------------------------
(* Witnesses: TLC must refute these. *)

NoJointEnds == \A i \in 2..Len(committed) : IsJoint(committed[i - 1]) => IsJoint(committed[i])

NoNewcomerLeads == leader \in First \/ ~HasVote(leader, CountsBy)

NobodyMakesWay == leader = None \/ Leads
=============================================================================
