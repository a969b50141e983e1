--------------------------- MODULE FencingMutants ---------------------------
(***************************************************************************)
(* Injected bugs. Each replaces one or two operators of Fencing.tla.       *)
(***************************************************************************)
EXTENDS Fencing

\* A check or a step is omitted. The configuration says which one.
Always(argument) == TRUE
Never(argument) == FALSE
None(argument) == {}
Same(argument) == argument

\* A start lists the segments before it stores its claim.
ListFirst(i) ==
  /\ At(i, "none") /\ \A j \in 1..(i - 1) : ~At(j, "none")
  /\ \E fork \in Latest : Becomes(i, Restored(i, "claimed", fork))
  /\ UNCHANGED <<claims, histories, sent, segments, writes, seen>>

ClaimSecond(i) ==
  /\ Moves(i, "claimed", "restored") /\ claims' = claims \cup {i}
  /\ UNCHANGED <<histories, sent, segments, writes, seen>>

\* The check precedes the upload.
CheckThenUpload(i) ==
  /\ IsHighest(i) /\ Moves(i, "ready", "uploading") /\ sent' = sent \cup {Segment(i)}
  /\ UNCHANGED <<claims, histories, segments, writes, seen>>

WithBatch(i) == instance[i].data \cup instance[i].batch

\* Only the timeline of the lowest claim is examined.
LowestMayUndo(fork) == Min(claims) > HeadNumber /\ ForksElsewhere(Min(claims), fork)

\* A copy of the directory lacks the entry that the original is uploading.
WithoutBatch(me) == IF me.index = 0 THEN me ELSE [me EXCEPT !.step = "writer", !.batch = {}, !.hasLease = FALSE]
=============================================================================
