"""Simulates clusters from seeds. Run it with tests/ on PYTHONPATH."""
import itertools
import math
import sys
from pathlib import Path

import click

from sim.cluster import bug_hunt, features, line_coverage, mutants, options, registry, situations, speed
from sim.cluster.generator import GROUPS, draw_plan
from sim.cluster.known_bugs import BUGS
from sim.cluster.plan import Plan
from sim.cluster.progress import Progress, current_commit
from sim.cluster.runner import Result, Runner
from sim.cluster.search import Totals, search
from sim.cluster.shrinker import RUNS_MAX, shrink
from sim.cluster.timeline import readable

registry.load()
_only = click.option("--only", multiple=True, type=click.Choice([*sorted(registry.ACTIONS), GROUPS]), metavar="ACTION",
                     help=f"Draw only this workload, or only this fault. It may be given several times. With {GROUPS}, "
                          "each seed draws a group of nodes.")
_bug = click.option("--bug", metavar="NAME", help="Put this known bug or mutant into the product.")
_first = click.option("--first", default=0, help="The first seed.")
_verbose = click.option("--verbose", "-v", is_flag=True, help="Print routine log lines too.")


@click.group(help=__doc__)
def main() -> None:
    pass


@main.command("search")
@_first
@click.option("--seeds", default=100, help="How many seeds to run.")
@click.option("--seconds", type=float, help="Begin no further seed after this much real time.")
@click.option("--jobs", default=1, help="How many seeds to run at a time.")
@click.option("--coverage", is_flag=True, help="Report which lines and branches of the product the seeds reach.")
@click.option("--progress", "progress_path", type=click.Path(dir_okay=False, path_type=Path),
              help="Record each seed in this file, and skip those that it has. Exit with 0 only once all have passed.")
@_only
def search_command(first: int, seeds: int, seconds: float | None, jobs: int, coverage: bool, progress_path: Path | None,
                   only: tuple[str, ...]) -> None:
    """Run seeds, and list those that fail by the kind of violation."""
    totals, wanted, progress = Totals(), range(first, first + seeds), None
    if progress_path is not None:
        if only or coverage or (commit := current_commit()) is None:
            raise click.UsageError("--progress needs a checkout without changes, and neither --only nor --coverage")
        progress = Progress(progress_path, commit)
    plans = (draw_plan(seed, only) for seed in (progress.remaining(wanted) if progress else wanted))
    for result in search(plans, jobs=jobs, seconds=seconds, measures_coverage=coverage):
        totals.add(result)
        if progress:
            progress.add(result.plan.seed, result.kind, result.counts)
        if result.kind:
            click.echo(f"seed {result.plan.seed}: {result.kind}")
    if coverage:
        click.echo("\n".join(line_coverage.report(totals.arcs)))
    click.echo("\n".join(totals.lines()))
    counts, seed_count, has_passed = totals.counts, totals.seed_count, not totals.failing_seeds
    if progress:
        click.echo("\n".join(progress.lines(wanted)))
        counts, has_passed = progress.counts(wanted), progress.has_passed(wanted)
        seed_count = seeds - len(progress.remaining(wanted))
    is_long = seed_count >= situations.SEEDS_MIN and not only
    missing = [*situations.missing(counts), *features.missing(counts), *options.missing(counts)] if is_long else []
    for name in missing:
        click.echo(f"NEVER HAPPENED: {name}")
    sys.exit(bool(missing) or not has_passed)


@main.command("replay")
@click.argument("source", metavar="SEED|PLAN_FILE")
@click.option("--keep", type=click.Path(path_type=Path), help="Move the hosts' files into this new directory.")
@_bug
@_only
@_verbose
def replay_command(source: str, keep: Path | None, bug: str | None, only: tuple[str, ...], verbose: bool) -> None:
    """Run one seed or plan, and print its timeline."""
    with bug_hunt.runner_with([bug] if bug else []) as runner:
        _report(runner.run(_plan_of(source, only), keep), verbose)


@main.command("shrink")
@click.argument("source", metavar="SEED|PLAN_FILE")
@click.option("--out", type=click.Path(path_type=Path), required=True, help="The file for the smallest plan.")
@click.option("--runs", default=RUNS_MAX, help="The most plans to try.")
@_only
@_verbose
def shrink_command(source: str, out: Path, runs: int, only: tuple[str, ...], verbose: bool) -> None:
    """Remove steps from a failing seed or plan, and print the timeline of what is left."""
    with Runner() as runner:
        result = runner.run(_plan_of(source, only))
        if result.violation:
            result = shrink(result, runner.run, runs)
            out.write_text(result.plan.to_json(indent=1))
    _report(result, verbose)


@main.command("mutate")
@click.argument("names", nargs=-1, type=click.Choice(list(BUGS)), metavar="[NAME]...")
@click.option("--cpu-seconds", default=900.0, help="Give a bug up after this much CPU time.")
@_first
@_only
def mutate_command(names: tuple[str, ...], cpu_seconds: float, first: int, only: tuple[str, ...]) -> None:
    """Put known bugs back, and print a Markdown table of the seeds that find them."""
    names, found_count = names or tuple(BUGS), 0
    plans = (draw_plan(seed, only) for seed in itertools.count(first))
    click.echo(bug_hunt.TABLE_HEAD)
    for hunt in bug_hunt.hunt(names, plans, cpu_seconds, on_real_failure=_warn):
        found_count += hunt.failure is not None
        click.echo(hunt.row())
    click.echo(f"\n{found_count} of {len(names)} bugs were found within {cpu_seconds:.0f} s of CPU time each.")
    sys.exit(found_count < len(names))


@main.command("mutants")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option("--count", default=60, help="How many mutants to draw if none is named.")
@click.option("--draw", default=0, help="The seed from which they are drawn.")
@click.option("--seeds", default=100, help="Give a mutant up after this many seeds.")
@_first
def mutants_command(names: tuple[str, ...], count: int, draw: int, seeds: int, first: int) -> None:
    """Put mechanical bugs in, and print a Markdown table of the seeds that find them."""
    names, survivors = names or tuple(mutants.draw_mutants(draw, count)), []
    plans = [draw_plan(seed) for seed in range(first, first + seeds)]
    click.echo(bug_hunt.TABLE_HEAD)
    for name in names:      # Many fail any seed, and one run each costs less than isolating them in a group.
        (hunt,) = bug_hunt.hunt([name], plans[:1], math.inf, on_real_failure=_warn)
        click.echo(hunt.row()) if hunt.failure else survivors.append(name)
    missed_count = 0
    for hunt in bug_hunt.hunt(survivors, plans[1:], math.inf, on_real_failure=_warn):
        hunt.seed_count += 1
        missed_count += hunt.failure is None
        click.echo(hunt.row())
    click.echo(f"\n{len(names) - missed_count} of {len(names)} mutants were found within {seeds} seeds.")


@main.command("speed")
@click.argument("configurations", nargs=-1, type=click.Choice(list(speed.CONFIGURATIONS)))
@click.option("--duration", default=3600.0, help="Simulated seconds of workloads and faults in each seed.")
@click.option("--seeds", default=1, help="How many seeds to run.")
@_first
@_only
def speed_command(configurations: tuple[str, ...], duration: float, seeds: int, first: int,
                  only: tuple[str, ...]) -> None:
    """Print the CPU time per simulated hour, with start-up and checks, and without the time that was skipped."""
    for name in configurations or speed.CONFIGURATIONS:
        totals = Totals()
        for result in search(speed.speed_plan(seed, name, duration, only) for seed in range(first, first + seeds)):
            totals.add(result)
        hours = totals.simulated_s / 3600
        click.echo(f"{speed.DESCRIPTIONS[name]}: {totals.cpu_s / hours:.1f} s of CPU time and "
                   f"{totals.switch_count / hours:,.0f} thread switches per simulated hour")
        click.echo("\n".join(totals.lines()))


def _warn(result: Result) -> None:
    click.echo(f"seed {result.plan.seed} fails without any deliberate bug: {result.kind}", err=True)


def _plan_of(source: str, only: tuple[str, ...]) -> Plan:
    if source.isdigit():
        return draw_plan(int(source), only)
    return Plan.from_json(Path(source).read_text())


def _report(result: Result, verbose: bool) -> None:
    click.echo(result.plan.describe())
    click.echo("\n".join(readable(result.timeline, verbose=verbose)))
    click.echo(f"{result.kind or 'no violation'}; {result.simulated_s:.0f} s simulated in {result.cpu_s:.1f} s of CPU "
               f"time; digest {result.digest:016x}")
    sys.exit(bool(result.violation))


if __name__ == "__main__":
    main(prog_name="python -m sim.cluster")
