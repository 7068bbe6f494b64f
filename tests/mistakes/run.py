#!/usr/bin/env python3
"""Plants the mistakes of mistakes.toml in a copy of the work tree, and prints whether their tests or stories catch them.

docs/internals/mistakes.md describes the table and the output.
"""

import argparse
import sys

import by_seeds
import by_tests
import table


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="the mistakes to plant (default: all)")
    parser.add_argument(
        "--subject", action="append", default=[], metavar="WORDS", help="plant the mistakes with this in their subject"
    )
    parser.add_argument("--only", choices=["tests", "simulation"], help="leave out the mistakes of the other kind")
    parser.add_argument("--check", action="store_true", help="only check that the table fits the code; builds nothing")
    simulation = parser.add_argument_group("simulation")
    simulation.add_argument("--search", action="store_true", help="search in all stories, whatever the table names")
    simulation.add_argument("--minutes", type=float, default=5, help="core-minutes for each search (default: 5)")
    simulation.add_argument("--no-stories", action="store_true", help="search in long runs inside the fault model")
    return parser.parse_args()


def choose(mistakes: list[table.Mistake], arguments: argparse.Namespace) -> list[table.Mistake]:
    for name in arguments.names:
        if not any(mistake.name == name for mistake in mistakes):
            sys.exit(f"error  mistakes.toml has no mistake {name}")
    for words in arguments.subject:
        if not any(words in mistake.subject for mistake in mistakes):
            sys.exit(f"error  mistakes.toml has no subject with {words}")

    chosen = mistakes
    if arguments.names or arguments.subject:
        chosen = [
            mistake
            for mistake in chosen
            if mistake.name in arguments.names or any(words in mistake.subject for words in arguments.subject)
        ]
    if arguments.only:
        chosen = [mistake for mistake in chosen if mistake.is_simulated == (arguments.only == "simulation")]
    if not chosen:
        sys.exit(f"error  --only {arguments.only} leaves none of these mistakes")
    return chosen


def main() -> None:
    arguments = parse_arguments()
    mistakes = table.read()
    chosen = choose(mistakes, arguments)
    if faults := table.faults(mistakes):
        sys.exit("\n".join(["error  mend these entries of tests/mistakes/mistakes.toml:", *faults]))
    if arguments.check:
        return

    missed: list[str] = []
    if tested := [mistake for mistake in chosen if not mistake.is_simulated]:
        missed += by_tests.missed(tested)
    if simulated := [mistake for mistake in chosen if mistake.is_simulated]:
        # With all switches, so that another choice needs no new build.
        program = by_seeds.build([mistake for mistake in mistakes if mistake.is_simulated])
        options = by_seeds.Options(program, not arguments.no_stories, arguments.search, arguments.minutes)
        missed += by_seeds.missed(simulated, options)
    if missed:
        sys.exit(f"error  not caught: {' '.join(missed)}")


if __name__ == "__main__":
    main()
