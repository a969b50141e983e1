"""The clauses of ``specs/proof/invariant.py``. A state s has a set of rows for each relation.

``python -m specs.proof --export`` generates this file. Do not edit it.
"""

# fmt: off


def terms_are_left_in_order(s):
    return (not any(True for (n1, t1) in s.left if (not (not any(True for any_term1 in s.terms if (not (t1 <=
        any_term1)) if (not ((n1, any_term1) in s.left)))))))


def one_vote_per_term(s):
    return (not any(True for (n1, t1, c1) in s.voted for (x1, x2, d1) in s.voted if x1 == n1 if x2 == t1 if (not (c1 ==
        d1))))


def votes_follow_terms(s):
    return (not any(True for (n1, t1, c1) in s.voted if (not ((not any(True for any_term1 in s.terms if (not (t1 <=
        any_term1)) if (not ((n1, any_term1) in s.left)))) and (not any(True for any_term2 in s.terms if (not (t1 <=
        any_term2)) if (not ((c1, any_term2) in s.left))))))))


def requests_follow_terms(s):
    return (not any(True for (n1, t1, i1, u1) in s.asked if (not (not any(True for any_term1 in s.terms if (not (t1 <=
        any_term1)) if (not ((n1, any_term1) in s.left)))))))


def one_request_per_term(s):
    return (not any(True for (n1, t1, i1, u1) in s.asked for (x1, x2, j1, v1) in s.asked if x1 == n1 if x2 == t1 if (not
        ((i1 == j1) and (u1 == v1)))))


def candidates_are_current(s):
    return (not any(True for (n1, t1) in s.candidate if (not ((t1 != 0) and (not any(True for any_term1 in s.terms if
        (not (t1 <= any_term1)) if (not ((n1, any_term1) in s.left)))) and (not ((n1, t1) in s.left))))))


def candidates_keep_their_logs(s):
    return (not any(True for (n1, t1) in s.candidate for (x1, x2, i1, u1) in s.asked if x1 == n1 if x2 == t1 if (not
        (((n1, i1, u1) in s.stored) and (not any(True for (x3, j1, v1) in s.stored if x3 == n1 if (not (j1 <= i1))))))))


def requests_name_earlier_entries(s):
    return (not any(True for (n1, t1, i1, u1) in s.asked if (not (((u1, i1, u1) in s.sent) and (not (t1 <= u1))))))


def winners_stop_counting(s):
    return (not any(True for (n1, t1) in s.elected if (not (((t1,) in s.led) and (t1 != 0) and (not any(True for
        any_term1 in s.terms if (not (t1 <= any_term1)) if (not ((n1, any_term1) in s.left)))) and (not ((n1, t1) in
        s.candidate))))))


def election_safety(s):
    return (not any(True for (n1, t1) in s.elected for (m1, x1) in s.elected if x1 == t1 if (not (n1 == m1))))


def one_entry_per_index(s):
    return (not any(True for (t1, i1, u1) in s.sent for (x1, j1, v1) in s.sent if x1 == t1 if (i1 <= j1) if (not (u1 <=
        v1))))


def only_leaders_send_entries(s):
    return (not any(True for (t1, i1, u1) in s.sent if (not (((t1,) in s.led) and (u1 <= t1)))))


def sent_logs_match(s):
    return (not any(True for (t1, i1, u1) in s.sent for v1 in s.terms for j1 in s.indexes if (j1 <= i1) if (not (((t1,
        j1, v1) in s.sent) == ((u1, j1, v1) in s.sent)))))


def stored_logs_match(s):
    return (not any(True for (n1, i1, t1) in s.stored for u1 in s.terms for j1 in s.indexes if (j1 <= i1) if (not (((n1,
        j1, u1) in s.stored) == ((t1, j1, u1) in s.sent)))))


def entries_follow_terms(s):
    return (not any(True for (n1, i1, t1) in s.stored if (not (not any(True for any_term1 in s.terms if (not (t1 <=
        any_term1)) if (not ((n1, any_term1) in s.left)))))))


def acks_are_for_sent_entries(s):
    return (not any(True for (n1, t1, i1, u1) in s.acked if (not (((t1, i1, u1) in s.sent) and (not any(True for
        any_term1 in s.terms if (not (t1 <= any_term1)) if (not ((n1, any_term1) in s.left))))))))


def current_entries_are_acked(s):
    return (not any(True for (n1, i1, t1) in s.stored if (not (((n1, t1) in s.left) or ((n1, t1, i1, t1) in s.acked)))))


def commits_are_of_their_term(s):
    return (not any(True for (t1, i1) in s.committed if (not ((t1, i1, t1) in s.sent))))


def commits_have_quorums(s):
    return (not any(True for (t1, i1) in s.committed if (not (any(True for (x1, config1, config_term1) in s.sent if x1
        == t1 if ((t1, i1) in s.committed) if (not any(True for (x2, any_index1, any_term1) in s.sent if x2 == t1 if
        (any_index1 <= i1) if ((any_index1, any_term1) in s.configures) if (not (any_index1 <= config1)))) for (x3, x4,
        quorum1) in s.quorum if x3 == config1 if x4 == config_term1 if (not any(True for any_server1 in s.servers if
        (any_server1 in quorum1) if (not ((any_server1, t1, i1, t1) in s.acked)))))))))


def applied_entries_are_committed(s):
    return (not any(True for (n1, i1, u1) in s.applied if (not (any(True for (commit_term1, commit1) in s.committed if
        (i1 <= commit1) if ((commit_term1, i1, u1) in s.sent))))))


def configurations_are_entries(s):
    return (not any(True for (k1, w1) in s.configures if (not (((w1, k1, w1) in s.sent) and (not (w1 == 0) or (k1 ==
        0))))))


def quorums_intersect(s):
    return (not any(True for (k1, w1, q1) in s.quorum for (x1, x2, r1) in s.quorum if x1 == k1 if x2 == w1 if (not
        (((k1, w1) in s.configures) and (any(True for any_server1 in s.servers if (any_server1 in q1) if (any_server1 in
        r1)))))))


def changes_follow_commits(s):
    return (not any(True for (k1, w1) in s.configures if (w1 != 0) if (not (any(True for (x1, commit1) in s.committed if
        x1 == w1 if (not (k1 <= commit1)) for (x2, config1, config_term1) in s.sent if x2 == w1 if (config1 <= commit1)
        if (not any(True for (x3, any_index1, any_term1) in s.sent if x3 == w1 if (any_index1 <= commit1) if
        ((any_index1, any_term1) in s.configures) if (not (any_index1 <= config1)))) if (not any(True for (x4, j1, v1)
        in s.sent if x4 == w1 if (not (k1 <= j1)) if ((j1, v1) in s.configures) if (not (j1 <= config1)))) if (not
        any(True for (x5, x6, q1) in s.quorum if x5 == config1 if x6 == config_term1 for (x7, x8, r1) in s.quorum if x7
        == k1 if x8 == w1 if (not (any(True for any_server1 in s.servers if (any_server1 in q1) if (any_server1 in
        r1)))))) for (x9, x10, quorum1) in s.quorum if x9 == config1 if x10 == config_term1 if (not any(True for
        any_server2 in s.servers if (any_server2 in quorum1) if (not ((any_server2, w1, commit1, w1) in s.acked)))))))))


def acked_entries_stay_stored(s):
    return (not any(True for (n1, t1, i1, x1) in s.acked if x1 == t1 if (not any(True for (w1,) in s.led if (not (w1 <=
        t1)) if (not any(True for any_term1 in s.terms if (not (w1 <= any_term1)) if (not ((n1, any_term1) in s.left))))
        if (not ((w1, i1, t1) in s.sent)))) if (not ((n1, i1, t1) in s.stored))))


def acked_entries_restrict_votes(s):
    return (not any(True for (n1, t1, i1, x1) in s.acked if x1 == t1 for (x2, u1, c1) in s.voted if x2 == n1 if (not
        any(True for (w1,) in s.led if (not (w1 <= t1)) if (w1 <= u1) if (not ((w1, i1, t1) in s.sent)))) if (not (u1 <=
        t1)) for (x3, x4, j1, v1) in s.asked if x3 == c1 if x4 == u1 if (not ((not (v1 <= t1)) or ((v1 == t1) and (i1 <=
        j1))))))


def leaders_have_quorums(s):
    return (not any(True for (u1,) in s.led if (u1 != 0) if (not (any(True for (server1, x1) in s.elected if x1 == u1
        for (x2, last1, last_term1) in s.sent if x2 == u1 if ((server1, u1, last1, last_term1) in s.asked) for (x3,
        config1, config_term1) in s.sent if x3 == last_term1 if (config1 <= last1) if (not any(True for (x4, any_index1,
        any_term1) in s.sent if x4 == last_term1 if (any_index1 <= last1) if ((any_index1, any_term1) in s.configures)
        if (not (any_index1 <= config1)))) for (x5, x6, quorum1) in s.quorum if x5 == config1 if x6 == config_term1 if
        (not any(True for any_server1 in s.servers if (any_server1 in quorum1) if (not ((any_server1, u1, server1) in
        s.voted)))) if (not any(True for (n1, t1, i1, x7) in s.acked if x7 == t1 if (n1 in quorum1) if (not (u1 <= t1))
        if (not any(True for (w1,) in s.led if (not (w1 <= t1)) if (not (u1 <= w1)) if (not ((w1, i1, t1) in s.sent))))
        if (not ((not (last_term1 <= t1)) or ((last_term1 == t1) and (i1 <= last1)))))))))))


RELATIONS_USED = {
    terms_are_left_in_order: "left",
    one_vote_per_term: "voted",
    votes_follow_terms: "left voted",
    requests_follow_terms: "left asked",
    one_request_per_term: "asked",
    candidates_are_current: "left candidate",
    candidates_keep_their_logs: "stored candidate asked",
    requests_name_earlier_entries: "asked sent",
    winners_stop_counting: "left candidate elected led",
    election_safety: "elected",
    one_entry_per_index: "sent",
    only_leaders_send_entries: "led sent",
    sent_logs_match: "sent",
    stored_logs_match: "stored sent",
    entries_follow_terms: "left stored",
    acks_are_for_sent_entries: "left sent acked",
    current_entries_are_acked: "left stored acked",
    commits_are_of_their_term: "sent committed",
    commits_have_quorums: "sent acked committed configures quorum",
    applied_entries_are_committed: "sent committed applied",
    configurations_are_entries: "sent configures",
    quorums_intersect: "configures quorum",
    changes_follow_commits: "sent acked committed configures quorum",
    acked_entries_stay_stored: "left stored led sent acked",
    acked_entries_restrict_votes: "asked voted led sent acked",
    leaders_have_quorums: "asked voted elected led sent acked configures quorum",
}
