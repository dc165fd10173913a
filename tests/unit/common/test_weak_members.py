"""Members that go with their last reference."""
import inspect
import weakref

from kudu_storage.common.process.weak_members import WeakMembers


class Member:
    pass


def test_weak_members_remain_until_discarded_or_unreferenced():
    members, (kept, discarded, dropped) = WeakMembers(), (Member() for _ in range(3))
    for member in (dropped, discarded, kept, kept):
        members.add(member)
    members.discard(discarded)
    members.discard(discarded)
    del dropped
    assert list(members) == [kept] and len(members._references) == 1


def test_no_python_runs_when_a_member_goes():
    members, member = WeakMembers(), Member()
    members.add(member)
    assert [inspect.isbuiltin(reference.__callback__) for reference in weakref.getweakrefs(member)] == [True]
