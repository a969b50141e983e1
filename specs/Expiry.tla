------------------------------- MODULE Expiry -------------------------------
(***************************************************************************)
(* Cluster time and key expiry: huton/core/raft/state.py and                    *)
(* huton/core/kv/keyspace.py.                                                   *)
(*                                                                         *)
(* Each entry carries the leader's time. On each server, the key expires   *)
(* when the server applies the first entry whose time reaches the key's    *)
(* deadline. Like Versions.tla, this module assumes the properties of      *)
(* Raft.tla.                                                               *)
(***************************************************************************)
EXTENDS Logs

CONSTANTS
  End,        \* the key's deadline; the key was written at time 0
  MaxTerm,    \* model bound: terms
  MaxIndex,   \* model bound: entries in a log
  MaxTime     \* model bound: time

VARIABLES
  now,        \* the real elapsed time
  time,       \* per server: its view of cluster time
  log,        \* per server: its entries, each a term and a time
  committed,  \* the committed entries
  term,       \* the latest term
  leader,     \* the leader of that term
  seen,       \* whether a read has reported the key as expired
  clock,      \* DowntimeSpec, per server: its ClusterClock
  lags        \* DowntimeSpec, per term: real time minus cluster time

vars == <<now, time, log, committed, term, leader, seen, clock, lags>>

Max(a, b) == IF a > b THEN a ELSE b
Stamp(entries) == IF entries = <<>> THEN 0 ELSE entries[Len(entries)][2]

-----------------------------------------------------------------------------
(* Time. *)

\* Cluster time advances only on the leader, whose clock is no faster than real time.
Pass ==
  /\ now < MaxTime
  /\ now' = now + 1
  /\ \/ time' = time
     \/ leader # None /\ time' = [time EXCEPT ![leader] = @ + 1]
  /\ UNCHANGED <<log, committed, term, leader, seen>>

\* A heartbeat carries the cluster time.
heartbeat(m) ==
  /\ leader \notin {None, m}
  /\ time' = [time EXCEPT ![m] = Max(@, time[leader])]
  /\ UNCHANGED <<now, log, committed, term, leader, seen>>

BeginsWith(n) == Max(time[n], Stamp(log[n]))

-----------------------------------------------------------------------------
(* The relevant parts of Raft. *)

Voters(n) == {m \in Servers : UpToDate(log[n], log[m])}

Lead(n, start) ==
  /\ term < MaxTerm
  /\ Majority(Voters(n))
  /\ Len(log[n]) < MaxIndex
  /\ term' = term + 1
  /\ leader' = n
  /\ time' = [time EXCEPT ![n] = start]
  /\ log' = [log EXCEPT ![n] = Append(@, <<term + 1, start>>)]
  /\ UNCHANGED <<now, committed, seen>>

init_leader(n) == Lead(n, BeginsWith(n))

handle_propose(n) ==
  /\ leader = n
  /\ Len(log[n]) < MaxIndex
  /\ log' = [log EXCEPT ![n] = Append(@, <<term, time[n]>>)]
  /\ UNCHANGED <<now, time, committed, term, leader, seen>>

\* m receives the next entry that it lacks, which replaces any entry from another leader.
handle_append_entries(m) ==
  /\ leader \notin {None, m}
  /\ \E i \in {Agreed(log[m], log[leader]) + 1} :
       /\ i <= Len(log[leader])
       /\ log' = [log EXCEPT ![m] = SubSeq(log[leader], 1, i)]
  /\ UNCHANGED <<now, time, committed, term, leader, seen>>

maybe_commit(i) ==
  /\ leader # None
  /\ i \in Len(committed) + 1 .. Len(log[leader])
  /\ log[leader][i][1] = term
  /\ Majority({m \in Servers : Begins(SubSeq(log[leader], 1, i), log[m])})
  /\ committed' = SubSeq(log[leader], 1, i)
  /\ UNCHANGED <<now, time, log, term, leader, seen>>

-----------------------------------------------------------------------------
(* The key. *)

Applied(n) == SubSeq(log[n], 1, Agreed(log[n], committed))
IsGone(n) == Stamp(Applied(n)) >= End

\* A read waits until all committed entries are applied.
MayAnswer(n) == Applied(n) = committed

read(n) ==
  /\ MayAnswer(n)
  /\ IsGone(n)
  /\ seen' = TRUE
  /\ UNCHANGED <<now, time, log, committed, term, leader>>

-----------------------------------------------------------------------------

Init ==
  /\ now = 0
  /\ time = [n \in Servers |-> 0]
  /\ log = [n \in Servers |-> <<>>]
  /\ committed = <<>>
  /\ term = 0
  /\ leader = None
  /\ seen = FALSE
  /\ clock = [n \in Servers |-> [lag |-> MaxTime, term |-> 0, steady_since |-> 0]]
  /\ lags = <<>>

Step ==
  \/ Pass
  \/ \E n \in Servers :
       \/ heartbeat(n)
       \/ init_leader(n)
       \/ handle_propose(n)
       \/ handle_append_entries(n)
       \/ read(n)
  \/ \E i \in 1..MaxIndex : maybe_commit(i)

Next == Step /\ UNCHANGED <<clock, lags>>

\* Time stops without a leader: the setting pause_time_while_down.
Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
(* Downtime: huton/core/raft/cluster_clock.py. Here a leader keeps exact time   *)
(* until it stops, so a term stands for a Moment. A restart keeps a clock. *)

\* This server's wall clock may show any time at each election.
Wrong == CHOOSE n \in Servers : TRUE

Elapse ==
  /\ now < MaxTime
  /\ now' = now + 1
  /\ \/ leader' = None /\ time' = time
     \/ leader # None /\ leader' = leader /\ time' = [time EXCEPT ![leader] = @ + 1]
  /\ UNCHANGED <<log, committed, term, seen, clock, lags>>

observe(m, t, lag) ==
  clock' = [clock EXCEPT ![m] =
    [lag |-> lag, term |-> t,
     steady_since |-> IF @.term = 0 \/ lag > @.lag THEN t ELSE @.steady_since]]

Estimate(m, shown) == IF m = Wrong THEN shown ELSE Max(0, now - clock[m].lag)

\* A voter's estimate counts unless it may have missed a time at which cluster time stood still.
IsInformed(m, n) ==
  \/ clock[m].term >= clock[n].steady_since
  \/ log[n] = <<>>
  \/ log[n] # <<>> /\ clock[m].term >= log[n][Len(log[n])][1]

Confirms(n, voters) == n \in voters /\ Majority(voters)

\* The leader may resume from any confirmed time, because it need not hear from all voters.
agreed_time(n) ==
  \E shown \in 0..MaxTime + 1, start \in BeginsWith(n)..MaxTime + 1 :
    /\ \/ start = BeginsWith(n)
       \/ Confirms(n, {m \in Voters(n) : IsInformed(m, n) /\ Estimate(m, shown) >= start})
    /\ Lead(n, start)
    /\ observe(n, term + 1, now - start)
    /\ lags' = Append(lags, now - start)

\* A follower adopts the time of the latest leader, with or without an entry.
Follow(m) ==
  /\ leader \notin {None, m}
  /\ time' = [time EXCEPT ![m] = time[leader]]
  /\ observe(m, term, lags[term])
  /\ log' \in {log, [log EXCEPT ![m] = log[leader]]}
  /\ UNCHANGED <<now, committed, term, leader, seen, lags>>

DowntimeNext ==
  \/ Elapse
  \/ \E n \in Servers : agreed_time(n) \/ Follow(n)
  \/ /\ (\E n \in Servers : read(n)) \/ (\E i \in 1..MaxIndex : maybe_commit(i))
     /\ UNCHANGED <<clock, lags>>

DowntimeSpec == Init /\ [][DowntimeNext]_vars

\* Cluster time never gains on real time, so no key expires early, whichever entry wrote it.
NeverGains ==
  \A n \in Servers : \A i \in 2..Len(log[n]) : lags[log[n][i][1]] >= lags[log[n][i - 1][1]]

\* Witness: no election moves cluster time beyond what every server knew.
NoDowntimeCounts == [][\A n \in Servers : term' > term => \E m \in Servers : time'[n] <= BeginsWith(m)]_vars

-----------------------------------------------------------------------------

\* A key never expires before its deadline.
NeverEarly == \A n \in Servers : IsGone(n) => now >= End

\* After a read has reported the key as expired, no read finds it.
NothingReturns == seen => \A n \in Servers : MayAnswer(n) => IsGone(n)

\* Witness: no read reports the key as expired.
NeverGone == ~seen
=============================================================================
