------------------------------- MODULE Proof -------------------------------
(***************************************************************************)
(* The clauses of proof/invariant.py, as invariants of Raft.tla.           *)
(* `python -m specs.proof --export' generates this file. Do not edit it.   *)
(***************************************************************************)
EXTENDS ProofMapping

\* At most one server wins each term.
election_safety ==
  \A t \in AllTerms : \A n \in Servers : elected(n, t) => \A m \in Servers : elected(m, t) => (n = m)

\* If two logs contain the same entry, they are identical up to that entry.
log_matching ==
  \A n \in Servers : \A i \in AllIndexes : \A t \in AllTerms : stored(n, i, t) => \A m \in Servers : stored(m, i, t) =>
    \A j \in AllIndexes : (j <= i) => \A u \in AllTerms : (stored(n, j, u) = stored(m, j, u))

\* An entry that is committed in one term is in the log of the leader of every later term.
leader_completeness ==
  \A t \in AllTerms : \A j \in AllIndexes : committed(t, j) => \A v \in AllTerms : led(v) /\ (t <= v) => \A i \in
    AllIndexes : (i <= j) => \A u \in AllTerms : sent(t, i, u) => sent(v, i, u)

\* No two servers ever apply different entries at the same index, and no server does so after a restart.
state_machine_safety ==
  \A n \in Servers : \A i \in AllIndexes : \A u \in AllTerms : \A t \in AllTerms : \A j \in AllIndexes : applied(n, i,
    u, t, j) => \A m \in Servers : \A w \in AllTerms : \A v \in AllTerms : \A k \in AllIndexes : applied(m, i, w, v, k)
    => (u = w)

\* All committed entries are on the disks of a quorum.
commits_are_durable ==
  \A t \in AllTerms : \A j \in AllIndexes : committed(t, j) => (\E q \in Majorities : (\A n \in Servers : member(n, q)
    => \A i \in AllIndexes : (i <= j) => \A u \in AllTerms : sent(t, i, u) => stored(n, i, u)))

\* A server that has left a term has left all earlier terms.
terms_are_left_in_order ==
  \A n \in Servers : \A t \in AllTerms : left(n, t) => (\A w \in AllTerms : ~(t <= w) => left(n, w))

\* A server votes for at most one candidate in each term.
one_vote_per_term ==
  \A n \in Servers : \A t \in AllTerms : \A c \in Servers : voted(n, t, c) => \A d \in Servers : voted(n, t, d) => (c =
    d)

\* The voter and the candidate have both reached the term of a vote.
votes_follow_terms ==
  \A n \in Servers : \A t \in AllTerms : \A c \in Servers : voted(n, t, c) => ((\A w \in AllTerms : ~(t <= w) => left(n,
    w)) /\ (\A w \in AllTerms : ~(t <= w) => left(c, w)))

\* A server has reached every term in which it requested votes.
requests_follow_terms ==
  \A n \in Servers : \A t \in AllTerms : \A i \in AllIndexes : \A u \in AllTerms : asked(n, t, i, u) => (\A w \in
    AllTerms : ~(t <= w) => left(n, w))

\* All vote requests of a candidate in one term name the same entry.
one_request_per_term ==
  \A n \in Servers : \A t \in AllTerms : \A i \in AllIndexes : \A u \in AllTerms : asked(n, t, i, u) => \A j \in
    AllIndexes : \A v \in AllTerms : asked(n, t, j, v) => ((i = j) /\ (u = v))

\* A server is a candidate only in its current term, which is not term 0.
candidates_are_current ==
  \A n \in Servers : \A t \in AllTerms : candidate(n, t) => ((t # 0) /\ (\A w \in AllTerms : ~(t <= w) => left(n, w)) /\
    ~left(n, t))

\* A candidate still has the entry that its vote request named.
candidates_keep_their_logs ==
  \A n \in Servers : \A t \in AllTerms : candidate(n, t) => \A i \in AllIndexes : \A u \in AllTerms : asked(n, t, i, u)
    => stored(n, i, u)

\* The winner of a term has reached that term, and cannot win it a second time.
winners_stop_counting ==
  \A n \in Servers : \A t \in AllTerms : elected(n, t) => (led(t) /\ (t # 0) /\ (\A w \in AllTerms : ~(t <= w) =>
    left(n, w)) /\ ~candidate(n, t))

\* Every leader got the votes of a quorum.
leaders_have_quorums ==
  \A t \in AllTerms : led(t) /\ (t # 0) => (\E c \in Servers : \E q \in Majorities : (elected(c, t) /\ (\A n \in Servers
    : member(n, q) => voted(n, t, c))))

\* A leader's log has at most one entry at each index, and the terms of its entries never decrease.
one_entry_per_index ==
  \A t \in AllTerms : \A i \in AllIndexes : \A u \in AllTerms : sent(t, i, u) => \A j \in AllIndexes : (i <= j) => \A v
    \in AllTerms : sent(t, j, v) => (u <= v)

\* Only a term with a leader has a log, and that log has no entry of a later term.
only_leaders_send_entries ==
  \A t \in AllTerms : \A i \in AllIndexes : \A u \in AllTerms : sent(t, i, u) => (led(t) /\ (u <= t))

\* Up to each of its entries, a leader's log equals the log of the leader that created the entry.
sent_logs_match ==
  \A t \in AllTerms : \A i \in AllIndexes : \A u \in AllTerms : sent(t, i, u) => \A j \in AllIndexes : (j <= i) => \A v
    \in AllTerms : (sent(t, j, v) = sent(u, j, v))

\* Up to each of its entries, a server's log equals the log of the leader that created the entry.
stored_logs_match ==
  \A n \in Servers : \A i \in AllIndexes : \A t \in AllTerms : stored(n, i, t) => \A j \in AllIndexes : (j <= i) => \A u
    \in AllTerms : (stored(n, j, u) = sent(t, j, u))

\* A server has reached the term of every entry on its disk.
entries_follow_terms ==
  \A n \in Servers : \A i \in AllIndexes : \A t \in AllTerms : stored(n, i, t) => (\A w \in AllTerms : ~(t <= w) =>
    left(n, w))

\* A server acknowledges only entries of the leader's log, and has reached that leader's term.
acks_are_for_sent_entries ==
  \A n \in Servers : \A t \in AllTerms : \A i \in AllIndexes : \A u \in AllTerms : acked(n, t, i, u) => (sent(t, i, u)
    /\ (\A w \in AllTerms : ~(t <= w) => left(n, w)))

\* A server has acknowledged every stored entry of its current term. The follower commit relies on this.
current_entries_are_acked ==
  \A n \in Servers : \A i \in AllIndexes : \A t \in AllTerms : stored(n, i, t) => (left(n, t) \/ acked(n, t, i, t))

\* A commit index points at an entry of its own term, which a quorum acknowledged.
commits_have_quorums ==
  \A t \in AllTerms : \A i \in AllIndexes : committed(t, i) => (\E q \in Majorities : (\A n \in Servers : member(n, q)
    => acked(n, t, i, t)))

\* A server applies only committed entries.
applied_entries_are_committed ==
  \A n \in Servers : \A i \in AllIndexes : \A u \in AllTerms : \A t \in AllTerms : \A j \in AllIndexes : applied(n, i,
    u, t, j) => (committed(t, j) /\ (i <= j) /\ sent(t, i, u))

\* While a quorum can still commit an entry, every server that acknowledged the entry has it on its disk.
committable_entries_stay_stored ==
  \A t \in AllTerms : \A i \in AllIndexes : sent(t, i, t) => \A q \in Majorities : (\A m \in Servers : member(m, q) /\
    left(m, t) => acked(m, t, i, t)) => \A n \in Servers : acked(n, t, i, t) => stored(n, i, t)

\* A server that acknowledged such an entry votes in later terms only for logs that are as up to date.
committable_entries_restrict_votes ==
  \A t \in AllTerms : \A i \in AllIndexes : sent(t, i, t) => \A q \in Majorities : (\A m \in Servers : member(m, q) /\
    left(m, t) => acked(m, t, i, t)) => \A n \in Servers : acked(n, t, i, t) => \A u \in AllTerms : ~(u <= t) => \A c
    \in Servers : voted(n, u, c) => \A j \in AllIndexes : \A v \in AllTerms : asked(c, u, j, v) => (~(v <= t) \/ ((v =
    t) /\ (i <= j)))

\* The leader of every later term therefore has such an entry.
committable_entries_reach_leaders ==
  \A t \in AllTerms : \A i \in AllIndexes : sent(t, i, t) => \A q \in Majorities : (\A m \in Servers : member(m, q) /\
    left(m, t) => acked(m, t, i, t)) => \A u \in AllTerms : led(u) /\ ~(u <= t) => sent(u, i, t)
=============================================================================
