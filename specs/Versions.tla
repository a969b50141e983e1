------------------------------ MODULE Versions ------------------------------
(***************************************************************************)
(* A mixed-version cluster, and the entry that raises its data version:    *)
(* huton/core/raft/data_version.py.                                             *)
(*                                                                         *)
(* This module assumes the properties of Raft.tla: a term has one leader,  *)
(* whose log holds all committed entries, and two logs that share an entry *)
(* agree up to that entry.                                                 *)
(***************************************************************************)
EXTENDS Logs

CONSTANTS
  MaxTerm,    \* model bound: terms
  MaxIndex    \* model bound: entries in a log

VARIABLES
  build,      \* per server: the highest version that it can read, 1 or 2
  log,        \* per server: its entries, each a term and "old", "raise" or "batch"
  committed,  \* the committed entries
  term,       \* the latest term
  leader,     \* the leader of that term
  told,       \* per server: the version that it has reported to this leader, or 0
  sent        \* the terms for which a batch is in flight; it may be delayed or duplicated

vars == <<build, log, committed, term, leader, told, sent>>

Kind(entry) == entry[2]
Has(entries, kind) == \E i \in DOMAIN entries : Kind(entries[i]) = kind

Appends(n, kind) ==
  /\ leader = n
  /\ Len(log[n]) < MaxIndex
  /\ log' = [log EXCEPT ![n] = Append(@, <<term, kind>>)]

-----------------------------------------------------------------------------
(* The relevant parts of Raft. *)

init_leader(n) ==
  /\ term < MaxTerm
  /\ Majority({m \in Servers : UpToDate(log[n], log[m])})
  /\ Len(log[n]) < MaxIndex
  /\ term' = term + 1
  /\ leader' = n
  /\ log' = [log EXCEPT ![n] = Append(@, <<term + 1, "old">>)]
  /\ told' = [m \in Servers |-> 0]
  /\ UNCHANGED <<build, committed, sent>>

\* m receives the next entry that it lacks, which replaces any entry from another leader.
handle_append_entries(m) ==
  /\ leader \notin {None, m}
  /\ \E i \in {Agreed(log[m], log[leader]) + 1} :
       /\ i <= Len(log[leader])
       /\ log' = [log EXCEPT ![m] = SubSeq(log[leader], 1, i)]
  /\ UNCHANGED <<build, committed, term, leader, told, sent>>

maybe_commit(i) ==
  /\ leader # None
  /\ i \in Len(committed) + 1 .. Len(log[leader])
  /\ log[leader][i][1] = term
  /\ Majority({m \in Servers : Begins(SubSeq(log[leader], 1, i), log[m])})
  /\ committed' = SubSeq(log[leader], 1, i)
  /\ UNCHANGED <<build, log, term, leader, told, sent>>

-----------------------------------------------------------------------------
(* Versions. *)

\* A server is upgraded. Servers are never downgraded.
Upgrade(n) ==
  /\ build[n] = 1
  /\ build' = [build EXCEPT ![n] = 2]
  /\ UNCHANGED <<log, committed, term, leader, told, sent>>

\* Every reply to a leader reports the version that its sender can read.
acknowledge(m) ==
  /\ leader \notin {None, m}
  /\ told' = [told EXCEPT ![m] = build[m]]
  /\ UNCHANGED <<build, log, committed, term, leader, sent>>

\* The version that every server can read, because the handshake admits no others.
Floor == 1

\* Above that version, the leader waits for every server that might still respond.
AllCanRead(n) == build[n] = 2 /\ \A m \in Servers \ {n} : told[m] = 2 \/ Floor = 2

maybe_upgrade_data_version(n) ==
  /\ AllCanRead(n)
  /\ ~Has(log[n], "raise")
  /\ Appends(n, "raise")
  /\ UNCHANGED <<build, committed, term, leader, told, sent>>

append_old(n) ==
  /\ Appends(n, "old")
  /\ UNCHANGED <<build, committed, term, leader, told, sent>>

\* A node forwards batches once it has applied the entry that raised the version.
MayBatch(m) == Has(SubSeq(log[m], 1, Agreed(log[m], committed)), "raise")

hand_on_batch(m) ==
  /\ MayBatch(m)
  /\ sent' = sent \cup {term}
  /\ UNCHANGED <<build, log, committed, term, leader, told>>

\* A leader does not inspect commands. It appends any command that is addressed to its term.
append_batch(n) ==
  /\ term \in sent
  /\ Appends(n, "batch")
  /\ UNCHANGED <<build, committed, term, leader, told, sent>>

-----------------------------------------------------------------------------

Init ==
  /\ build = [n \in Servers |-> Floor]
  /\ log = [n \in Servers |-> <<>>]
  /\ committed = <<>>
  /\ term = 0
  /\ leader = None
  /\ told = [n \in Servers |-> 0]
  /\ sent = {}

Next ==
  \/ \E n \in Servers :
       \/ init_leader(n)
       \/ handle_append_entries(n)
       \/ Upgrade(n)
       \/ acknowledge(n)
       \/ maybe_upgrade_data_version(n)
       \/ append_old(n)
       \/ hand_on_batch(n)
       \/ append_batch(n)
  \/ \E i \in 1..MaxIndex : maybe_commit(i)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

\* No server receives an entry that it cannot read.
Readable == \A n \in Servers : build[n] = 1 => ~Has(log[n], "raise") /\ ~Has(log[n], "batch")

\* In every log, the entry that raises the version precedes all entries of that version.
RaisedFirst ==
  \A n \in Servers : \A i \in DOMAIN log[n] :
    Kind(log[n][i]) = "batch" => Has(SubSeq(log[n], 1, i - 1), "raise")

\* Witness: no batch is committed.
NoBatch == ~Has(committed, "batch")
=============================================================================
