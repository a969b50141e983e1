-------------------------------- MODULE Raft --------------------------------
(***************************************************************************)
(* Raft as implemented in huton/core/raft/: elections, replication, snapshots,  *)
(* and asynchronous disk writes.                                           *)
(*                                                                         *)
(* A lower-case action corresponds to the handler of the same name in      *)
(* huton/core/raft/, and changes one server as one Raft.step changes one core.  *)
(* The other operators are helpers of this module.                         *)
(*                                                                         *)
(* Messages are not modeled individually. `said' records everything that   *)
(* each server has sent in each term, and an action may depend on any part *)
(* of it. This covers lost, duplicated, reordered and delayed messages     *)
(* without extra states. Flow control, timeouts, pre-votes and reads are   *)
(* omitted: they decide when a message is sent, not whether it may be      *)
(* sent.                                                                   *)
(*                                                                         *)
(* `\E s \in {x} : ...' makes TLC evaluate x only once.                    *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets, TLC

CONSTANTS
  Servers,      \* the members of the cluster
  None,         \* no server
  MaxTerm,      \* model bound: terms
  MaxIndex,     \* model bound: entries in a log
  MaxWrites,    \* model bound: pending writes per disk
  MaxCrashes    \* model bound: crashes, over all servers

VARIABLES
  server,   \* per server: its memory and its disk; see Awake
  said,     \* per term: the messages sent; see Silence
  crashes   \* the number of crashes so far

vars == <<server, said, crashes>>

Terms == 1..MaxTerm

Min(a, b) == IF a < b THEN a ELSE b
Max(a, b) == IF a > b THEN a ELSE b

\* An entry is represented by its term. Its index is its position in the log.
TermAt(log, i) == IF i = 0 THEN 0 ELSE log[i]
LastTerm(log) == TermAt(log, Len(log))

\* The length of the common prefix of two logs.
Shorter(a, b) == Min(Len(a), Len(b))
Agreed(a, b) ==
  IF SubSeq(a, 1, Shorter(a, b)) = SubSeq(b, 1, Shorter(a, b)) THEN Shorter(a, b)
  ELSE (CHOOSE i \in 1..Shorter(a, b) : a[i] # b[i] /\ SubSeq(a, 1, i - 1) = SubSeq(b, 1, i - 1)) - 1

\* A quorum is a majority of each of these sets. Membership is fixed here, but changes in traces and in RaftChanges.tla.
Quorums(log) == {DOMAIN server}

Majority(log, some) == \A voters \in Quorums(log) : 2 * Cardinality(some \cap voters) > Cardinality(voters)

\* All changes of voters in the log of s are committed.
Settled(s) == \A i \in s.commit..Len(s.log) - 1 : Quorums(SubSeq(s.log, 1, i)) = Quorums(s.log)

CommittedInTerm(s) == TermAt(s.log, s.commit) = s.term

\* One voter changes, or a joint configuration begins or ends.
Adjacent(old, new) ==
  \E a, b \in old \cup new :
    \/ old = {a} /\ new = {b} /\ Cardinality((a \ b) \cup (b \ a)) = 1
    \/ {old, new} = {{a}, {a, b}}

\* huton/core/raft/membership.py: the leader s may append a configuration with these sets of voters.
MayChange(s, quorums) == CommittedInTerm(s) /\ Settled(s) /\ Adjacent(Quorums(s.log), quorums)

-----------------------------------------------------------------------------
(***************************************************************************)
(* The disk. Each step that changes the term, vote or log starts a write   *)
(* of all three, and does not wait for it. Writes complete in order.       *)
(***************************************************************************)

Memory(s) == [term |-> s.term, vote |-> s.vote, log |-> s.log]

\* A new process starts with the state on its disk.
Awake(disk, commit) ==
  [term |-> disk.term, vote |-> disk.vote, log |-> disk.log,
   role |-> "follower", commit |-> commit,
   disk |-> disk, writes |-> <<>>]

\* R10: a leader that crashes restarts as a follower.
RoleAfter(s) == "follower"

Newest(s) == IF s.writes = <<>> THEN s.disk ELSE s.writes[Len(s.writes)]

Sealed(s) == IF Memory(s) = Newest(s) THEN s ELSE [s EXCEPT !.writes = Append(@, Memory(s))]

\* The variant with an instant disk, for small models.
SealedAtOnce(s) == [s EXCEPT !.disk = Memory(s)]

-----------------------------------------------------------------------------
(***************************************************************************)
(* Outgoing messages. Other servers see only a server's durable state.     *)
(* Each rule of docs/internals/disk.md is one line here.                             *)
(***************************************************************************)

VotesFrom(s) == s.disk     \* R1: a vote is on disk before it is sent
AsksFrom(s) == s.disk      \* R2: so are a candidate's term, vote and log
ConfirmsFrom(s) == s.disk  \* R3, R4: so are acknowledged entries and the reply's term
CountsFrom(s) == s.disk    \* R6: a leader counts only its durable entries

\* R3: a follower acknowledges the prefix that matches the leader's log, not its whole log.
Confirmed(log, leaders) == Agreed(log, leaders)

\* `LeaderDurable' is the leader's equivalent of a follower's acknowledgement.
ToldStored(t, leader) == said[t].acks[leader]

\* The durable prefix of a server's log.
Durable(s) == Agreed(CountsFrom(s).log, s.log)

Asks(s, t) == s.role = "candidate" /\ s.term = t /\ AsksFrom(s).term = t

\* R5: a leader sends its entries without waiting for its disk.
Leads(s, t) == s.role = "leader" /\ s.term = t

Silence(servers) ==
  [leaders |-> 0,                        \* the number of elections won in this term
   log |-> <<>>,                         \* AppendEntries: the leader's log so far
   commit |-> 0,                         \* AppendEntries: the leader's commit index
   acks |-> [n \in servers |-> 0],       \* AppendEntriesReply: each server's match index
   asks |-> [n \in servers |-> <<>>],    \* RequestVote: each candidate's last term and last index
   votes |-> [n \in servers |-> {}]]     \* RequestVoteReply: each candidate's voters

\* The messages that may exist once n is in state s. They are added at once, since they can arrive at any time.
Heard(n, s) ==
  [t \in DOMAIN said |->
    [leaders |-> said[t].leaders,
     log |-> IF Leads(s, t) THEN s.log ELSE said[t].log,
     commit |-> IF Leads(s, t) THEN Max(said[t].commit, s.commit) ELSE said[t].commit,
     acks |-> IF ConfirmsFrom(s).term = t /\ said[t].leaders > 0
       THEN [said[t].acks EXCEPT ![n] = Max(@, Confirmed(ConfirmsFrom(s).log, said[t].log))]
       ELSE said[t].acks,
     asks |-> IF Asks(s, t)
       THEN [said[t].asks EXCEPT ![n] = <<LastTerm(s.log), Len(s.log)>>]
       ELSE said[t].asks,
     votes |-> IF VotesFrom(s).term = t /\ VotesFrom(s).vote \notin {None, n}
       THEN [said[t].votes EXCEPT ![VotesFrom(s).vote] = @ \cup {n}]
       ELSE said[t].votes]]

\* Every step ends here: n enters state s, starts writing its changes, and sends the messages that are allowed.
Becomes(n, s) ==
  \E sealed \in {Sealed(s)} :
    /\ Len(sealed.writes) <= MaxWrites
    /\ server' = [server EXCEPT ![n] = sealed]
    /\ said' = Heard(n, sealed)
    /\ UNCHANGED crashes

-----------------------------------------------------------------------------
(***************************************************************************)
(* Election: huton/core/raft/election.py                                        *)
(***************************************************************************)

\* Figure 2, "All Servers": a server that sees a higher term becomes a follower.
Observed(s, t) ==
  IF t > s.term THEN [s EXCEPT !.term = t, !.vote = None, !.role = "follower"] ELSE s

observe_term(n, t) ==
  /\ t > server[n].term
  /\ \E m \in DOMAIN server : t <= server[m].disk.term
  /\ Becomes(n, Observed(server[n], t))

campaign(n) ==
  /\ server[n].role # "leader"
  /\ server[n].term < MaxTerm
  /\ Becomes(n, [server[n] EXCEPT !.term = @ + 1, !.vote = n, !.role = "candidate"])

\* Section 5.4.1; `last' is the candidate's last term and index.
UpToDate(last, log) ==
  \/ last[1] > LastTerm(log)
  \/ last[1] = LastTerm(log) /\ last[2] >= Len(log)

\* A server may refuse a vote at any time.
handle_request_vote(n, t, candidate) ==
  /\ said[t].asks[candidate] # <<>>
  /\ t >= server[n].term
  /\ \E s \in {Observed(server[n], t)} :
       /\ s.vote \in {None, candidate}
       /\ UpToDate(said[t].asks[candidate], s.log)
       /\ Becomes(n, [s EXCEPT !.vote = candidate])

\* All votes for n in its term; its own counts once it is on disk (R2).
Votes(n) ==
  said[server[n].term].votes[n] \cup
    {m \in {n} : AsksFrom(server[n]).term = server[n].term /\ AsksFrom(server[n]).vote = n}

\* A new leader appends a no-op.
handle_vote_reply(n, votes) ==
  /\ server[n].role = "candidate"
  /\ votes \subseteq Votes(n)
  /\ Majority(server[n].log, votes)
  /\ Len(server[n].log) < MaxIndex
  /\ \E s \in {Sealed([server[n] EXCEPT !.role = "leader", !.log = Append(@, server[n].term)])} :
       /\ Len(s.writes) <= MaxWrites
       /\ server' = [server EXCEPT ![n] = s]
       /\ said' = [Heard(n, s) EXCEPT ![s.term].leaders = @ + 1]
       /\ UNCHANGED crashes

\* A server keeps its vote within a term (section 5.2).
Retired(s) == [s EXCEPT !.role = "follower"]

\* A leader loses its quorum, a candidate cannot win, or a disk fails.
become_follower(n) ==
  /\ server[n].role # "follower"
  /\ Becomes(n, Retired(server[n]))

-----------------------------------------------------------------------------
(***************************************************************************)
(* Replication: huton/core/raft/replication.py and follower.py                  *)
(***************************************************************************)

handle_propose(n, count) ==
  /\ server[n].role = "leader"
  /\ Len(server[n].log) + count <= MaxIndex
  /\ Becomes(n, [server[n] EXCEPT !.log = @ \o [i \in 1..count |-> server[n].term]])

\* Section 5.4.2: a leader commits by counting replicas only for entries of its own term.
MayCount(s, i) == s.log[i] = s.term

\* `match' is the match index that n knows for each follower.
maybe_commit(n, match, i) ==
  /\ server[n].role = "leader"
  /\ i \in server[n].commit + 1 .. Len(server[n].log)
  /\ MayCount(server[n], i)
  /\ Majority(server[n].log, {m \in DOMAIN server : i <= IF m = n THEN Durable(server[n]) ELSE match[m]})
  /\ Becomes(n, [server[n] EXCEPT !.commit = i])

\* n receives a message from the leader of term t, and follows it.
Follows(n, t) ==
  /\ said[t].leaders > 0
  /\ t >= server[n].term
  /\ t = server[n].term => server[n].role # "leader"

Following(s, t) == Retired(Observed(s, t))

\* Figure 2, AppendEntries, steps 3 and 4: a conflicting tail is replaced, and matching entries are kept.
Appended(log, leaders, last) ==
  IF Agreed(log, leaders) >= last THEN log ELSE SubSeq(leaders, 1, last)

\* Commit only what this message matched: later entries may be from another leader.
CommitUpTo(commit, last, log) == Min(commit, last)

\* The leader's entries prev + 1 to last. An empty range is a heartbeat.
handle_append_entries(n, t, prev, last, commit) ==
  /\ Follows(n, t)
  /\ prev <= last /\ last <= Len(said[t].log) /\ commit <= said[t].commit
  /\ \E s \in {Following(server[n], t)} :
       IF prev <= Len(s.log) /\ TermAt(s.log, prev) = TermAt(said[t].log, prev)
       THEN \E log \in {Appended(s.log, said[t].log, last)} :
              Becomes(n, [s EXCEPT !.log = log, !.commit = Max(@, CommitUpTo(commit, last, log))])
       ELSE Becomes(n, s)

\* Entries with the same index and term are identical, and so are all entries before them.
SameEntry(s, t, i) == i <= Len(s.log) /\ TermAt(s.log, i) = TermAt(said[t].log, i)

\* A reply to a write carries the applied index of the leader of term t, so its entry i is committed.
handle_commit_learned(n, t, i) ==
  /\ server[n].role = "follower"
  /\ i <= said[t].commit
  /\ SameEntry(server[n], t, i)
  /\ Becomes(n, [server[n] EXCEPT !.commit = Max(@, i)])

\* huton/core/raft/follower_commit.py.
TwoDecide(log, n, leader) == Majority(log, {n, leader})

\* A follower counts itself and the leader. Its commit is as valid as the leader's, even if the leader never learns of
\* it.
commit_with_leader(n, leader, i) ==
  /\ server[n].role = "follower"
  /\ leader # n
  /\ i \in server[n].commit + 1 .. Durable(server[n])
  /\ server[n].log[i] = server[n].term
  /\ i <= ToldStored(server[n].term, leader)
  /\ TwoDecide(server[n].log, n, leader) /\ Settled(server[n])
  /\ server' = [server EXCEPT ![n].commit = i]
  /\ said' = [said EXCEPT ![server[n].term].commit = Max(@, i)]
  /\ UNCHANGED crashes

-----------------------------------------------------------------------------
(***************************************************************************)
(* Snapshots: huton/core/raft/snapshots.py                                      *)
(*                                                                         *)
(* Logs are never compacted here. A snapshot is the committed prefix of    *)
(* the leader's log up to entry i. Storage.tla checks that a snapshot      *)
(* contains the state that it represents.                                  *)
(***************************************************************************)

handle_snapshot(n, t, i) ==
  /\ Follows(n, t)
  /\ i <= said[t].commit
  /\ \E s \in {Following(server[n], t)} :
       IF i <= s.commit \/ (i <= Len(s.log) /\ TermAt(s.log, i) = TermAt(said[t].log, i))
       THEN Becomes(n, [s EXCEPT !.commit = Max(@, i)])
       ELSE Becomes(n, [s EXCEPT !.log = SubSeq(said[t].log, 1, i), !.commit = i])

-----------------------------------------------------------------------------
(***************************************************************************)
(* Durability: huton/core/raft/core.py, durability.py, disk_full.py, state.py   *)
(***************************************************************************)

\* The oldest write is synced.
persisted(n) ==
  /\ server[n].writes # <<>>
  /\ Becomes(n, [server[n] EXCEPT !.disk = server[n].writes[1], !.writes = Tail(@)])

\* The disk is full, and no pending write has reached it. Only the term and vote are written again.
defer(n) ==
  /\ server[n].writes # <<>>
  /\ \E log \in {SubSeq(server[n].log, 1, Durable(server[n]))} :
       \E s \in {[server[n] EXCEPT !.role = "follower", !.log = log, !.commit = Min(@, Len(log))]} :
         Becomes(n, [s EXCEPT !.writes = <<Memory(s)>>])

\* R7: applied entries are committed and on this disk. A checkpoint may contain them all, and outlive the log.
Applied(s, disk) == Min(s.commit, Agreed(disk.log, s.log))

\* A crash and restart. The oldest `kept' writes survive.
new_state(n, kept, checkpoint) ==
  /\ crashes < MaxCrashes
  /\ \E disk \in {IF kept = 0 THEN server[n].disk ELSE server[n].writes[kept]} :
       /\ checkpoint <= Applied(server[n], disk)
       /\ \E s \in {[Awake(disk, checkpoint) EXCEPT !.role = RoleAfter(server[n])]} :
            /\ server' = [server EXCEPT ![n] = s]
            /\ said' = Heard(n, s)
            /\ crashes' = crashes + 1

-----------------------------------------------------------------------------
(***************************************************************************)
(* The complete specification. A server always receives the latest value,  *)
(* because a lower commit index or match index allows no additional        *)
(* behavior.                                                               *)
(***************************************************************************)

Init ==
  /\ server = [n \in Servers |-> Awake([term |-> 0, vote |-> None, log |-> <<>>], 0)]
  /\ said = [t \in Terms |-> Silence(Servers)]
  /\ crashes = 0

Next ==
  \E n \in Servers :
    \/ campaign(n)
    \/ become_follower(n)
    \/ handle_propose(n, 1)
    \/ persisted(n)
    \/ defer(n)
    \/ \E t \in Terms :
         \/ observe_term(n, t)
         \/ \E candidate \in Servers \ {n} : handle_request_vote(n, t, candidate)
         \/ \E last \in 0..Len(said[t].log) : \E prev \in Max(0, last - 1)..last :
              handle_append_entries(n, t, prev, last, said[t].commit)
         \/ handle_commit_learned(n, t, said[t].commit)
         \/ handle_snapshot(n, t, said[t].commit)
    \/ server[n].role = "candidate" /\ handle_vote_reply(n, Votes(n))
    \/ server[n].role = "leader" /\ \E i \in 1..MaxIndex : maybe_commit(n, said[server[n].term].acks, i)
    \/ \E leader \in Servers : \E i \in 1..MaxIndex : commit_with_leader(n, leader, i)
    \/ \E kept \in 0..Len(server[n].writes) :
         \E disk \in {IF kept = 0 THEN server[n].disk ELSE server[n].writes[kept]} :
           new_state(n, kept, Applied(server[n], disk))

Spec == Init /\ [][Next]_vars

\* Symmetry: servers differ only by name.
Renamed == Permutations(Servers)

-----------------------------------------------------------------------------
(***************************************************************************)
(* Invariants: Figure 3 of the paper, and huton's own guarantees.          *)
(***************************************************************************)

Led == {t \in DOMAIN said : said[t].leaders > 0}
Committed(t) == SubSeq(said[t].log, 1, said[t].commit)
Begins(log, longer) == Agreed(log, longer) = Len(log)

ElectionSafety == \A t \in Led : said[t].leaders = 1

LeaderAppendOnly == [][\A t \in Led : Begins(said[t].log, said'[t].log)]_vars

LogMatching ==
  \A a, b \in DOMAIN server :
    \A i \in Agreed(server[a].log, server[b].log) + 1 .. Shorter(server[a].log, server[b].log) :
      server[a].log[i] # server[b].log[i]

\* huton/core/raft/log.py relies on this.
TermsNeverFall == \A n \in DOMAIN server : \A i \in 2..Len(server[n].log) : server[n].log[i - 1] <= server[n].log[i]

LeaderCompleteness == \A t, later \in Led : t < later => Begins(Committed(t), said[later].log)

StateMachineSafety ==
  \A n \in DOMAIN server :
    /\ server[n].commit <= Len(server[n].log)
    /\ \A t \in Led :
         Agreed(SubSeq(server[n].log, 1, server[n].commit), Committed(t)) = Min(server[n].commit, said[t].commit)

\* If all processes were killed now, no committed entry would be lost.
CommitsAreDurable ==
  \A t \in Led : Majority(said[t].log, {n \in DOMAIN server : Begins(Committed(t), server[n].disk.log)})

\* R4: after sending a message in a term, a server never returns to an earlier term.
TermsAreDurable ==
  \A n \in DOMAIN server : \A t \in DOMAIN said :
    \/ t <= server[n].disk.term
    \/ said[t].acks[n] = 0 /\ said[t].asks[n] = <<>> /\ \A m \in DOMAIN server : n \notin said[t].votes[m]

-----------------------------------------------------------------------------
(***************************************************************************)
(* Witnesses: TLC must refute these, which shows that the specification    *)
(* allows useful behavior.                                                 *)
(***************************************************************************)

NeverCommits == \A t \in Led : said[t].commit = 0

\* Refuted when a follower commits an entry before its leader does.
NeverAheadOfLeader ==
  \A n, m \in DOMAIN server :
    Leads(server[m], server[n].term) /\ server[n].commit > 0 /\ server[n].log[server[n].commit] = server[n].term =>
      server[n].commit <= server[m].commit

\* Refuted when an entry of an earlier term is committed along with one of the current term.
NeverCommitsForOthers == \A t \in Led : \A i \in 1..said[t].commit : said[t].log[i] = t
=============================================================================
