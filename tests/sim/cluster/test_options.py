"""The workloads keep up with the client's public signatures."""
from sim.cluster import options
from sim.cluster.features import USED


def test_each_method_and_option_is_demanded_of_a_search_or_has_a_reason() -> None:
    assert options.offered() == sorted(options.listed()), "let a workload draw what is new, and list it in options.txt"


def test_a_search_must_use_each_option_that_has_no_reason() -> None:
    missing = options.missing({USED + "Scanner.ordered": 1})
    assert "Scanner.ordered(descending)" in missing
    assert "Scanner.ordered" not in missing and "Scanner.to_pandas(index)" not in missing
