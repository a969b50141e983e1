---------------------------- MODULE RaftMutants ----------------------------
(***************************************************************************)
(* Mistakes that real systems have made, each in the place of one operator *)
(* of Raft.tla.  A configuration puts one in (`UpToDate <- AnyLog'), and   *)
(* TLC has to find what comes of it.  Where a rule is that something waits *)
(* for the disk, the mistake needs no operator: `VotesFrom <- Memory'.     *)
(***************************************************************************)
EXTENDS Raft

\* M03: the vote is forgotten when a server becomes a follower within its term.
RetiredWithoutVote(s) == [s EXCEPT !.role = "follower", !.vote = None]

\* M12: an entry of a former term is committed as soon as a majority has it.
AnyTerm(s, i) == TRUE

\* M13: half of the servers are taken for a majority.
Half(log, some) == 2 * Cardinality(some) >= Cardinality(DOMAIN server)

\* M16: a follower commits up to the end of its log, whatever the message matched.
CommitUpToTheEnd(commit, last, log) == Min(commit, Len(log))

\* M19: a conflicting entry is replaced, and those behind it stay.
TailKept(log, leaders, last) ==
  IF Agreed(log, leaders) >= last THEN log
  ELSE SubSeq(leaders, 1, last) \o SubSeq(log, last + 1, Len(log))

\* G2: a follower takes an entry for the leader's that only stands at the same place.
AnyEntry(s, t, i) == i <= Len(s.log)

\* Section 5.4.1 left out: whoever asks first gets the vote.
AnyLog(last, log) == TRUE

\* R4: what is acknowledged is on disk, and the term of the answer is not.
TermInMemory(s) == [s.disk EXCEPT !.term = s.term]

\* R7: what is committed is applied, though this disk may not have it yet.
AppliedTooEarly(s, disk) == s.commit

\* R10: a leader's process goes on where the last one ended.
SameRole(s) == IF s.disk.term = s.term THEN s.role ELSE "follower"

\* R12: a follower confirms its whole log, and not what matched.
WholeLog(log, leaders) == Len(log)

\* SC1: a leader says that an entry is on its disk as soon as it has sent it.
StoredAtOnce(t, leader) == Len(said[t].log)

\* SC3: a follower and its leader commit, however many members there are.
AnyTwo(log, n, leader) == TRUE

-----------------------------------------------------------------------------
(***************************************************************************)
(* The paper's Figure 8 with three servers, after (c): server 1 leads term *)
(* 3, and has an entry of term 1 that no majority has; server 2 has one of *)
(* term 2 in its place.                                                    *)
(***************************************************************************)

Figure8 ==
  LET disk(term, vote, log) == [term |-> term, vote |-> vote, log |-> log]
      asked(n, last) == [Silence(Servers).asks EXCEPT ![n] = last]
      votes(n, m) == [Silence(Servers).votes EXCEPT ![n] = {m}]
      led(log, n, last, m) ==
        [Silence(Servers) EXCEPT !.leaders = 1, !.log = log, !.asks = asked(n, last), !.votes = votes(n, m)]
  IN
  /\ server = <<[Awake(disk(3, 1, <<1, 3>>), 0) EXCEPT !.role = "leader"],
                Awake(disk(2, 2, <<2>>), 0),
                Awake(disk(3, 1, <<>>), 0)>>
  /\ said = <<led(<<1>>, 1, <<0, 0>>, 3), led(<<2>>, 2, <<0, 0>>, 3), led(<<1, 3>>, 1, <<1, 1>>, 3),
              Silence(Servers)>>
  /\ crashes = 0

FromFigure8 == Figure8 /\ [][Next]_vars
=============================================================================
