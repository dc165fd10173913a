"""The planners on random clusters, against what a balanced cluster is by definition."""
import itertools
import random
from collections import Counter
from functools import partial

import pytest
from support.effort import EFFORT

from kudu_storage.client.admin.locations import crowded_location
from kudu_storage.client.admin.rebalancing.layout import TabletLayout, replicas_by_location
from kudu_storage.client.admin.rebalancing.leaders import plan_transfers
from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.client.admin.rebalancing.replicas import Goals, Move, plan_moves
from kudu_storage.client.admin.rebalancing.schedule import Schedule
from kudu_storage.client.admin.rebalancing.sizes import SwapPlanner, Usage
from kudu_storage.common.limits import MIB

SEEDS = range(int(200 * EFFORT))


def draw_tablets(rng, servers, *, by_range=False, table_count=5, tablet_count=12, factors=(1, 3, 3, 5)):
    weights, tablets = {server: rng.random() ** 3 + 0.001 for server in servers}, []
    for table in range(rng.randint(1, table_count)):
        factor = rng.choice([factor for factor in factors if factor <= len(servers)])
        for number in range(rng.randint(1, tablet_count)):
            hosts = tuple(sorted(servers, key=lambda server: -rng.random() ** (1 / weights[server]))[:factor])
            group = (f"table{table}", f"range{number // 4}")[:1 + by_range]
            tablets.append(TabletLayout(f"{table}-{number}", group, hosts, hosts[0]))
    return tablets


def draw_locations(rng, location_count):
    return {f"{location}{number}": f"/{location}" for location in "abcde"[:location_count]
            for number in range(rng.randint(3 if location_count == 1 else 1, 8 if location_count == 1 else 4))}


def after(tablets, moves):
    by_id = {tablet.id: tablet for tablet in tablets}
    for tablet_id, source, target in moves:
        tablet = by_id[tablet_id]
        assert tablet.is_movable and source in tablet.servers and target not in tablet.servers
        by_id[tablet_id] = tablet._replace(servers=tuple(target if one == source else one for one in tablet.servers))
    return list(by_id.values())


def skews(tablets, servers):
    counts = Counter((tablet.group[:length], server) for tablet in tablets for server in tablet.servers
                     for length in range(len(tablet.group) + 1))
    return {group: max(counts[group, one] for one in servers) - min(counts[group, one] for one in servers)
            for group, _ in counts}


@pytest.mark.parametrize("by_range", [False, True])
def test_each_range_each_table_and_the_total_end_with_a_skew_of_at_most_one(by_range):
    for seed in SEEDS:
        rng = random.Random(seed)
        locations = draw_locations(rng, rng.choice((1, 1, 2, 3)))
        tablets = draw_tablets(rng, list(locations), by_range=by_range)
        moves = plan_moves(tablets, locations, Goals())
        rng.shuffle(moves)
        for location in set(locations.values()):
            servers = [server for server in locations if locations[server] == location]
            assert max(skews(after(tablets, moves), servers).values()) <= 1, seed


def test_a_completed_plan_leaves_nothing_to_move():
    for seed in SEEDS:
        rng = random.Random(seed)
        locations = draw_locations(rng, rng.randint(1, 5))
        tablets = [tablet._replace(is_movable=rng.random() < 0.9)
                   for tablet in draw_tablets(rng, list(locations), by_range=rng.random() < 0.5)]
        ignored = set(rng.sample(sorted(locations), rng.randint(0, 2)))
        goals = Goals(ignored, {server for server in sorted(ignored) if rng.random() < 0.5},
                      load_imbalance_threshold=rng.choice((0.0, 0.5, 1.0)))
        moves = plan_moves(tablets, locations, goals)
        assert plan_moves(after(tablets, moves), locations, goals) == [], seed
        assert not [move for move in moves if move.target in ignored or move.source in ignored - goals.drained], seed


def test_plans_that_are_interrupted_again_and_again_come_to_an_end():
    for seed in SEEDS[:len(SEEDS) // 4]:
        rng = random.Random(seed)
        locations = draw_locations(rng, rng.randint(1, 4))
        tablets = draw_tablets(rng, list(locations))
        planned_count, moved_count = len(plan_moves(tablets, locations, Goals())), 0
        while moves := plan_moves(tablets, locations, Goals()):
            done = rng.sample(moves, min(len(moves), rng.randint(1, 3)))
            tablets, moved_count = after(tablets, done), moved_count + len(done)
            assert moved_count <= 1.5 * planned_count + 3, seed


def fewest_moves(tablets, servers):
    """Tries every way to give each table's remainder to the servers."""
    choices = []
    for group in {tablet.group for tablet in tablets}:
        counts = Counter(server for tablet in tablets if tablet.group == group for server in tablet.servers)
        least, remainder = divmod(counts.total(), len(servers))
        choices.append([(sum(max(0, counts[one] - least - (one in extra)) for one in servers), extra)
                        for extra in itertools.combinations(servers, remainder)])
    costs = []
    for chosen in itertools.product(*choices):
        extras = [sum(server in extra for _, extra in chosen) for server in servers]
        if max(extras) - min(extras) <= 1:
            costs.append(sum(cost for cost, _ in chosen))
    return min(costs)


def test_a_plan_has_hardly_more_moves_than_the_best_one():
    servers, excess = ["a", "b", "c", "d"], Counter()
    for seed in SEEDS:
        tablets = draw_tablets(random.Random(seed), servers, table_count=4)
        excess[len(plan_moves(tablets, dict.fromkeys(servers, ""), Goals())) - fewest_moves(tablets, servers)] += 1
    assert min(excess) == 0 and max(excess) <= 1 and excess[0] >= 0.95 * len(SEEDS), excess


@pytest.mark.parametrize("table_count", [1, 10, 100, 300])
def test_a_fourth_server_gets_a_quarter_of_the_replicas_and_no_other_replica_moves(table_count):
    tablets = [TabletLayout(f"{number:03}", (str(number % table_count),), ("a", "b", "c"), "abc"[number % 3])
               for number in range(300)]
    moves = plan_moves(tablets, dict.fromkeys("abcd", ""), Goals())
    assert Counter((move.source, move.target) for move in moves) == {("a", "d"): 75, ("b", "d"): 75, ("c", "d"): 75}
    if table_count == 1:
        assert not [move for move in moves if move.source == tablets[int(move.tablet_id)].leader]


def test_with_three_locations_none_keeps_a_majority():
    for seed in SEEDS:
        rng = random.Random(seed)
        locations = draw_locations(rng, rng.randint(3, 5))
        tablets = draw_tablets(rng, list(locations), factors=(3,))
        for tablet in after(tablets, plan_moves(tablets, locations, Goals())):
            assert max(replicas_by_location(tablet.servers, locations).values()) == 1, seed


def test_a_new_location_gets_its_share():
    locations = {f"{location}{number}": f"/{location}" for location in "abcd" for number in range(2)}
    tablets = [TabletLayout(str(number), ("t",), ("a0", "b0", "c0")) for number in range(40)]
    moves = plan_moves(tablets, locations, Goals(load_imbalance_threshold=0.5))
    assert skews(after(tablets, moves), locations)[()] == 0
    assert len(moves) == 5 * 15


def test_draining_moves_only_the_replicas_of_the_drained_server_and_keeps_their_location():
    locations = {"a0": "/a", "a1": "/a", "b0": "/b", "b1": "/b", "c0": "/c"}
    tablets = [TabletLayout(str(number), ("t",), ("a0", "b0", "c0")) for number in range(4)]
    moves = plan_moves(tablets, locations, Goals((), {"a0"}, False, False, False))
    assert moves == [Move(str(number), "a0", "a1") for number in range(4)]


def draw_machines(rng, locations):
    """Up to three machines in each location. Some servers have no name."""
    return {server: rng.choice(("", *(location + name for name in "xxyyz"))) for server, location in locations.items()}


def machine_count(tablet, names):
    return len({names[server] or server for server in tablet.servers})


@pytest.mark.slow
def test_a_plan_separates_replicas_that_share_a_machine_and_no_order_of_moves_joins_any():
    for seed in SEEDS:
        rng = random.Random(seed)
        locations = draw_locations(rng, rng.randint(1, 4))
        names, tablets = draw_machines(rng, locations), draw_tablets(rng, list(locations), by_range=rng.random() < 0.5)
        machines, drained = Machines(names), set(rng.sample(sorted(locations), rng.randint(0, 1)))
        goals = Goals(drained, drained, load_imbalance_threshold=rng.choice((0.0, 1.0)))
        moves = plan_moves(tablets, locations, goals, machines)
        assert plan_moves(after(tablets, moves), locations, goals, machines) == [], seed
        available = len({name or server for server, name in names.items() if server not in drained})
        for tablet in tablets:
            own, factor = [move for move in moves if move.tablet_id == tablet.id], len(tablet.servers)
            [last] = after([tablet], own)
            assert machine_count(last, names) >= min(factor, available), seed
            assert available < factor or drained.isdisjoint(last.servers), seed
            if machine_count(tablet, names) == factor:
                [between] = after([tablet], rng.sample(own, rng.randint(0, len(own))))
                assert machine_count(between, names) == factor, seed


@pytest.mark.parametrize(("sizes", "expected"), [
    ((4, 4, 4), (30, 30, 30)), ((4, 2, 1), (30, 60, 120)), ((3, 3, 3, 3), (30, 30, 30, 30))])
def test_new_servers_get_as_much_as_their_machines_can_have(sizes, expected):
    names = {f"{name}{number}": name for name, size in zip("abcd", sizes, strict=False) for number in range(size)}
    tablets = [TabletLayout(str(number), (str(number % 2),), ("a0", "b0", "c0")) for number in range(120)]
    moves = plan_moves(tablets, dict.fromkeys(names, ""), Goals(), Machines(names))
    counts = Counter(server for tablet in after(tablets, moves) for server in tablet.servers)
    assert counts == {server: expected["abcd".index(name)] for server, name in names.items()}


def led_after(tablets, transfers):
    successors = {transfer.tablet_id: transfer.successor for transfer in transfers}
    tablets = [tablet._replace(leader=successors.get(tablet.id, tablet.leader)) for tablet in tablets]
    assert all(tablet.leader in tablet.servers for tablet in tablets)
    return tablets


def unevenness(leaders):
    return sum(count**2 for count in Counter(leaders).values())


def test_a_tables_leaders_end_as_even_as_its_replicas_allow():
    for seed in SEEDS:
        tablets = draw_tablets(random.Random(seed), list("abcdef"), table_count=1, tablet_count=6, factors=(2, 3))
        best = min(map(unevenness, itertools.product(*(tablet.servers for tablet in tablets))))
        assert unevenness(tablet.leader for tablet in led_after(tablets, plan_transfers(tablets, 100))) == best, seed


def test_rounds_of_leader_transfers_come_to_an_end_with_even_totals():
    for seed in SEEDS:
        rng, servers = random.Random(seed), ["a", "b", "c"]
        tablets = draw_tablets(rng, servers, table_count=8, factors=(3,))
        for _ in range(len(tablets)):
            if not (transfers := plan_transfers(tablets, rng.randint(1, 3))):
                break
            tablets = led_after(tablets, transfers)
        assert max(skews([one._replace(servers=(one.leader,)) for one in tablets], servers).values()) <= 1, seed
        assert plan_transfers(tablets, 100) == [], seed


def test_a_schedule_keeps_its_limits_and_runs_every_move():
    rng = random.Random(0)
    moves = {Move(str(rng.randrange(30)), *rng.sample("abcdef", 2)) for _ in range(100)}
    schedule, running, done = Schedule(sorted(moves), 2), [], set()
    while schedule.waiting_count or running:
        running += schedule.start_more()
        assert max(Counter(server for move in running for server in move[1:]).values()) <= 2
        assert len({move.tablet_id for move in running}) == len(running)
        schedule.finish(move := running.pop(rng.randrange(len(running))))
        done.add(move)
    assert done == moves


@pytest.mark.parametrize("threshold", [0.0, 1.0])
@pytest.mark.parametrize(("sizes", "factor", "buckets"), [
    ((1, 1), 1, 1), ((3, 1), 1, 1), ((1, 3), 1, 1), ((2, 2), 1, 2), ((1, 1, 1, 1), 3, 1), ((2, 2, 2, 2), 3, 1)])
def test_small_ranges_give_each_location_its_share_of_their_table(sizes, factor, buckets, threshold):
    locations = {f"{name}{number}": name for name, size in zip("abcd", sizes, strict=False) for number in range(size)}
    hosts = tuple(f"{name}0" for name in "abc"[:factor])
    tablets = [TabletLayout(f"{day}-{bucket}", ("t", str(day)), hosts)
               for day in range(24) for bucket in range(buckets)]
    moves = plan_moves(tablets, locations, Goals(load_imbalance_threshold=threshold))
    counts = replicas_by_location((server for one in after(tablets, moves) for server in one.servers), locations)
    loads = [counts[name] / size for name, size in zip("abcd", sizes, strict=False)]
    assert max(loads) - min(loads) <= 1


# -- sizes and free space ----------------------------------------------------------------------------------------------
def with_sizes(rng, tablets):
    return [tablet._replace(size_bytes=int(rng.lognormvariate(4, 1.5) * MIB)) for tablet in tablets]


def usages_of(tablets, capacities):
    """A tenth of each disk is to stay free."""
    sizes = {server: sum(one.size_bytes for one in tablets if server in one.servers) for server in capacities}
    return {server: Usage(sizes[server], capacity, capacity - sizes[server], 0.9 * capacity - sizes[server])
            for server, capacity in capacities.items()}


def swap_all(tablets, locations, capacities, goals=None, names=None):
    """Run rounds of swaps to their end, and check that none overfills a disk."""
    for _ in range(100):
        usages = usages_of(tablets, capacities)
        if not (swaps := SwapPlanner(tablets, locations, goals or Goals(), Machines(names or {}), usages, 0.1).plan(3)):
            return tablets
        sizes = {tablet.id: tablet.size_bytes for tablet in tablets}
        tablets = after(tablets, [move for swap in swaps for move in swap])
        for server, usage in usages_of(tablets, capacities).items():
            room_bytes = usages[server].room_bytes
            assert sum(sizes[move.tablet_id] for move, _ in swaps if move.target == server) <= max(room_bytes, 0)
            assert usage.room_bytes >= min(room_bytes, 0)
    raise AssertionError("the swaps do not end")


def plan_for_depth(depth, locations, goals, machines, tablets):
    """Balance the counts of tables (1), or of ranges too (2)."""
    return plan_moves([one._replace(group=one.group[:depth]) for one in tablets], locations, goals, machines)


@pytest.mark.slow
@pytest.mark.parametrize("with_machines", [False, True])
def test_swaps_end_keep_all_rules_and_give_the_planner_of_counts_nothing_to_undo(with_machines):
    swapped_count = 0
    for seed in SEEDS:
        rng = random.Random(seed)
        locations, depth = draw_locations(rng, rng.randint(1, 5)), rng.randint(1, 2)
        names = draw_machines(rng, locations) if with_machines else dict.fromkeys(locations, "")
        goals = Goals(load_imbalance_threshold=rng.choice((0.0, 1.0)))
        count_moves = partial(plan_for_depth, depth, locations, goals, Machines(names))
        drawn = with_sizes(rng, draw_tablets(rng, list(locations), by_range=True))
        first = after(drawn, count_moves(drawn))
        capacities = {server: usage.size_bytes + rng.choice((10, 500, 5000)) * MIB
                      for server, usage in usages_of(first, dict.fromkeys(locations, 0)).items()}
        last = swap_all(first, locations, capacities, goals, names)
        swapped_count += last != first
        for old, new in zip(first, last, strict=True):
            assert machine_count(new, names) >= machine_count(old, names), seed
            assert crowded_location(old.servers, locations) or not crowded_location(new.servers, locations), seed
        for location in set(locations.values()):
            servers = [server for server in locations if locations[server] == location]
            before = skews(first, servers)
            assert all(skew <= max(before[group], 1) for group, skew in skews(last, servers).items()), seed
        # A swap can make way for a move that the placement rules had blocked. The two planners then settle together.
        for _ in range(5 if with_machines or len(set(locations.values())) > 1 else 0):
            if moves := count_moves(last):
                last = swap_all(after(last, moves), locations, capacities, goals, names)
        assert count_moves(last) == [], seed
    assert swapped_count > len(SEEDS) / 2


@pytest.mark.parametrize("locations", ["xxxxxx", "uvwxyz"])
@pytest.mark.parametrize("group", [("t", "r"), ("t", "{}"), ("{}", "")], ids=["buckets", "ranges", "tables"])
def test_servers_end_equally_full_also_on_disks_of_different_sizes(locations, group):
    rng, capacities = random.Random(0), dict(zip("abcdef", [20_000 * MIB, 40_000 * MIB] * 3, strict=True))
    tablets = [TabletLayout(str(n), tuple(part.format(n) for part in group), tuple("abc" if n % 2 else "def"),
                            size_bytes=rng.randint(1, 500 if n % 2 else 20) * MIB) for n in range(60)]
    usages = usages_of(swap_all(tablets, dict(zip("abcdef", locations, strict=True)), capacities), capacities)
    shares = [usage.size_bytes / usage.capacity_bytes for usage in usages.values()]
    assert max(shares) < 1.12 * min(shares)


def test_a_huge_tablet_is_not_passed_around():
    tablets = [TabletLayout(str(n), ("t", ""), ("ab"[n % 2],), size_bytes=size * MIB)
               for n, size in enumerate((1000, 10, 12, 12))]
    last = swap_all(tablets, dict.fromkeys("ab", ""), {"a": 5000 * MIB, "b": 5200 * MIB})
    assert last[0].servers == ("a",)


def test_the_replicas_that_a_plan_gives_a_server_fit_into_its_room():
    for seed in SEEDS:
        rng = random.Random(seed)
        locations = draw_locations(rng, rng.randint(1, 4))
        tablets = {tablet.id: tablet for tablet in with_sizes(rng, draw_tablets(rng, list(locations)))}
        room_bytes = {server: rng.choice((0, 100, 1000)) * MIB for server in locations}
        for move in plan_moves(tablets.values(), locations, Goals(drained={"a0"}), room_bytes=room_bytes):
            room_bytes[move.target] -= tablets[move.tablet_id].size_bytes
        assert min(room_bytes.values()) >= 0, seed


def test_a_lack_of_room_does_not_crowd_a_location():
    locations = {"a0": "/a", "a1": "/a", "b0": "/b", "b1": "/b", "c0": "/c"}
    tablets = [TabletLayout("0", ("t",), ("a0", "b0", "c0"), size_bytes=2)]
    assert plan_moves(tablets, locations, Goals(drained={"a0"}), room_bytes={"a1": 1}) == []
