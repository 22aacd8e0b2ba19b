"""Configurations: what changes of them are possible, what is written, and who is believed."""

from __future__ import annotations

import itertools

import msgpack
import pytest

from django_raftsqlite.core.raft.member.membership import CatchUp, admitted, check, unbound
from django_raftsqlite.core.raft.members import MAX_MEMBERS, ChangeRefused, Member, Members, Role, check_address

ONE, TWO = b"1" * 16, b"2" * 16


def known(addresses: str = "abc") -> Members:
    return Members.initial_members(addresses).bind({address: address.encode() * 16 for address in addresses})


def test_every_change_keeps_a_common_member_between_two_majorities() -> None:
    """Whatever is done: any majority before and any majority after share somebody (Raft thesis section 4.1)."""
    for size in range(1, 6):
        members = known("abcdef"[:size]).add("x", learner=True, member_id=ONE).add("y", learner=False, member_id=TWO)
        changes = [members.promote("x"), members.promote("y"), members.add("z", learner=False)]
        if size > 1:
            changes += [members.remove("a"), members.readmit("a", ONE)]
        for changed in changes:
            for before, after in itertools.product(_majorities(members), _majorities(changed)):
                assert before & after


def _majorities(members: Members) -> list[set[str]]:
    voters = sorted(members.voters)
    return [
        set(some)
        for size in range(len(voters) // 2 + 1, len(voters) + 1)
        for some in itertools.combinations(voters, size)
    ]


def test_a_quorum_is_more_than_half_of_the_voters_and_nobody_else_counts() -> None:
    members = known("abcd").add("x", learner=True)
    assert members.quorum({"a", "b", "c"}) and not members.quorum({"a", "b", "x", "y"})
    assert not Members.none().quorum(set()) and not Members.none().quorum({"a"})


def test_an_initial_member_is_believed_with_any_id_until_one_is_known() -> None:
    initial_members = Members.initial_members("abc")
    assert initial_members.bootstrapping and initial_members.recognises("a", ONE)
    bound = initial_members.bind({"a": ONE, "b": TWO})
    assert bound.recognises("a", ONE) and not bound.recognises("a", TWO)
    assert not bound.recognises("c", ONE), "it may have voted under another id"
    assert not bound.recognises("z", ONE)
    assert bound.bind({"a": TWO}).recognises("a", ONE), "what is known stays"


def test_the_ids_of_the_initial_members_are_written_down_when_all_are_there_and_not_before() -> None:
    """One that was missing would count for nothing afterwards."""
    initial_members = Members.initial_members("abc")
    assert unbound(initial_members, {"a": ONE, "b": TWO}) == {}
    ids = {address: address.encode() * 16 for address in "abc"}
    assert unbound(initial_members, ids) == ids
    later = initial_members.bind(ids).add("d", learner=True)
    assert unbound(later, {"d": ONE}) == {"d": ONE}, "those who come later one by one"


def test_nobody_is_added_before_all_initial_members_were_there_but_one_that_never_comes_may_be_removed() -> None:
    """With the id of the new one written down, those of the initial members that are not would count for nothing."""
    initial_members = Members.initial_members("abc")
    added = initial_members.add("d", learner=True, member_id=ONE)
    with pytest.raises(ChangeRefused, match="start c, or remove"):
        check(initial_members, added, commit_index=9, established=True, heard={"a", "b", "d"})
    check(initial_members, initial_members.remove("c"), commit_index=9, established=True, heard={"a", "b"})
    left = initial_members.remove("c")
    assert unbound(left, {"a": ONE, "b": TWO}) == {"a": ONE, "b": TWO}


def test_a_configuration_is_read_as_it_was_written() -> None:
    members = known().add("d", learner=True, member_id=ONE).add("e", learner=False)
    assert Members.decode(7, members.encode()) == Members(7, members.all)


def test_the_length_of_read_leases_outlasts_changes_and_is_written_only_if_there_is_one() -> None:
    assert {len(row) for row in msgpack.unpackb(known().encode())} == {3}
    members = Members(1, known().all, 160).add("d", learner=True).remove("a").at({})
    assert Members.decode(7, members.encode()).read_lease_ms == 160


@pytest.mark.parametrize(
    "rows",
    [
        [["a", "king", ONE]],
        [["a", "voter", b"short"]],
        [["a", "voter", "text"]],
        [["", "voter", ONE]],
        [[1, "voter", ONE]],
        [["b", "voter", ONE], ["a", "voter", TWO]],
        [["a", "voter", ONE], ["a", "voter", TWO]],
        [["a", "voter"]],
        [["a", "voter", ONE, -1]],
        [["a", "voter", ONE, [160]]],
        [["a", "voter", ONE, 160, 160]],
        [["a", "voter", ONE, 160], ["b", "voter", TWO]],
        [[f"{n:03}", "voter", ONE] for n in range(MAX_MEMBERS + 1)],
        5,
    ],
)
def test_what_no_leader_writes_is_refused(rows: object) -> None:
    with pytest.raises(ValueError, match="entry 3"):
        Members.decode(3, msgpack.packb(rows))


def test_a_learner_may_become_a_voter_and_a_voter_no_learner() -> None:
    members = known().add("d", learner=True, member_id=ONE)
    assert members.add("d", learner=False).get("d") == Member("d", Role.NEWCOMER, ONE)
    with pytest.raises(ChangeRefused, match="a is a voter already"):
        members.add("a", learner=True)


def test_who_asks_to_be_let_in_gets_what_it_may_have() -> None:
    members = known()
    new = admitted(members, "d", ONE, learner=False, again=False)
    assert new is not None and new.get("d") == Member("d", Role.NEWCOMER, ONE)
    assert admitted(members, "a", b"a" * 16, learner=False, again=False) is None
    lost = admitted(members, "a", ONE, learner=False, again=True)
    assert lost is not None and lost.get("a") == Member("a", Role.NEWCOMER, ONE) and lost.voters == {"b", "c"}
    with pytest.raises(ChangeRefused, match="no longer a member"):
        admitted(members, "d", ONE, learner=False, again=True)
    expected = members.add("d", learner=True)
    bound = admitted(expected, "d", ONE, learner=False, again=False)
    assert bound is not None and bound.get("d") == Member("d", Role.LEARNER, ONE)
    with pytest.raises(ChangeRefused, match="only voter"):
        admitted(known("a"), "a", ONE, learner=False, again=True)


def test_a_newcomer_has_caught_up_when_its_last_round_was_short() -> None:
    catch_up = CatchUp(0.4)
    assert not catch_up.caught_up("d", 0, 1000, 0.0)
    assert not catch_up.caught_up("d", 999, 2000, 5.0)
    assert not catch_up.caught_up("d", 1000, 2000, 6.0), "this round took six seconds"
    assert not catch_up.caught_up("d", 1999, 2100, 6.1)
    assert catch_up.caught_up("d", 2000, 2100, 6.2)


@pytest.mark.parametrize(
    "address",
    ["", "x", "\0", ":1", "a:0", "a:65536", "a:x", "a\0:1", "\ud800:1", "a" * 511 + ":1", "a b:1", "::1:7100"],
)
def test_what_nobody_can_dial_is_not_made_a_member(address: str) -> None:
    """The log would have it for good, and stop every node that reads it."""
    with pytest.raises(ChangeRefused):
        check_address(address)


def test_a_full_cluster_admits_no_further_member():
    with pytest.raises(ChangeRefused, match="members at most"):
        Members.initial_members(map(str, range(MAX_MEMBERS))).add("x", learner=True)
