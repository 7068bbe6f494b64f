"""Plants all mistakes in one build of the simulation, each behind a switch, and tells the stories that must fail.

For a search, the cases of the budget run once without a mistake. Each mistake then runs only the cases that reach its
switch, until a case fails.
"""

import itertools
import os
import re
import resource
import shutil
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from table import ROOT, SWITCHED_CRATES, Mistake, plant, stories
from work_tree import COPY, TARGET, copy_with

# It tells when it is first asked: a seed that never asks is the same with the mistake and without it.
SWITCH = """
pub(crate) fn is_made(name: &'static str) -> bool {
    static ASKED: std::sync::Mutex<Vec<&str>> = std::sync::Mutex::new(Vec::new());
    static MADE: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    let mut asked = ASKED.lock().unwrap();
    if !asked.contains(&name) {
        asked.push(name);
        eprintln!("reached {name}");
    }
    MADE.get_or_init(|| std::env::var("POSTHOUSE_MISTAKE").unwrap_or_default()) == name
}
"""


# A story leaves times and messages to its seed, so it is told with so many seeds.
ROUNDS = 8


@dataclass
class Options:
    program: Path
    has_stories: bool
    # Whether the stories of the table are passed over.
    always_searches: bool
    # The budget of each search, in core-minutes.
    minutes: float


@dataclass
class Case:
    seed: int
    # Empty: a long run inside the fault model.
    story: str


@dataclass
class Run:
    case: Case
    seconds: float
    reached: set[str]
    failed_check: str | None

    def cells(self) -> str:
        return f"{self.case.story} | {self.case.seed} | {self.failed_check}"


def build(mistakes: list[Mistake]) -> Path:
    """Builds the simulation with the switches of these mistakes, and returns the program."""
    texts: dict[Path, str] = {}
    for mistake in mistakes:
        plant(mistake, texts)
    for crate in SWITCHED_CRATES:
        root = crate / "src/lib.rs"
        texts[root] = texts.get(root, (ROOT / root).read_text()) + SWITCH
    copy_with(texts)

    command = ["bash", str(COPY / "tests/simulation/run.sh"), "--count=0"]
    # Cargo keeps the crates of each wrapper apart, so no other build gets these mistakes.
    variables = {"CARGO_TARGET_DIR": str(TARGET), "RUSTC_WORKSPACE_WRAPPER": "/usr/bin/env"}
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=os.environ | variables)
    return Path(shutil.copy(TARGET / "simulation/simulation", COPY / "simulation"))


def missed(mistakes: list[Mistake], options: Options) -> list[str]:
    """Prints a row for each mistake, and returns the names of the mistakes that their stories have not caught."""
    print("| | Mistake | Story | Seed | Check |\n|---|---|---|---|---|", flush=True)
    with ProcessPoolExecutor() as pool:
        if options.always_searches or not options.has_stories:
            search_all(pool, mistakes, options)
            return []
        told = [mistake for mistake in mistakes if mistake.story]
        names = []
        for mistake, failed in zip(told, pool.map(partial(tell_story, options), told)):
            print(f"| {mistake.name} | {mistake.what} | {failed.cells() if failed else 'MISSED | |'} |", flush=True)
            if not failed:
                names.append(mistake.name)
    print(f"\n{len(told) - len(names)} of {len(told)} caught.")
    return names


def tell_story(options: Options, mistake: Mistake) -> Run | None:
    """The first run of the mistake's story that fails with the mistake, and passes without it."""
    for seed in range(ROUNDS):
        case = Case(seed, mistake.story)
        wrong = run(options, case, mistake.name)
        if wrong.failed_check and not run(options, case).failed_check:
            return wrong
    return None


def search_all(pool: ProcessPoolExecutor, mistakes: list[Mistake], options: Options) -> None:
    without = run_budget(pool, options)
    for right in without:
        if right.failed_check:
            print(f"{right.case} fails without a mistake, and is left out", file=sys.stderr)
    for mistake, cells in zip(mistakes, pool.map(partial(search, options, without), mistakes)):
        print(f"| {mistake.name} | {mistake.what} | {cells} |", flush=True)
    print(f"\n{len(without)} cases take {core_minutes(without):.1f} minutes of one core.")


def run_budget(pool: ProcessPoolExecutor, options: Options) -> list[Run]:
    """The first cases that together take the budget, without a mistake."""
    names = stories() if options.has_stories else [""]
    cases = (Case(seed, story) for seed in itertools.count() for story in names)
    runs: list[Run] = []
    while core_minutes(runs) < options.minutes:
        runs += pool.map(partial(run, options), itertools.islice(cases, 4 * (os.cpu_count() or 1)))
    return runs


def search(options: Options, without: list[Run], mistake: Mistake) -> str:
    """The cells of the mistake's row."""
    cases = [right.case for right in without if mistake.name in right.reached and not right.failed_check]
    for case in cases:
        wrong = run(options, case, mistake.name)
        if wrong.failed_check:
            return wrong.cells()
    return f"not found | | reached in {len(cases)} cases"


def run(options: Options, case: Case, name: str = "") -> Run:
    kind = f"--story={case.story}" if case.story else "--no-stories"
    command = [str(options.program), f"--seed={case.seed}", kind, "--keep-going"]
    before = seconds_of_children()
    printed = subprocess.run(command, env=os.environ | {"POSTHOUSE_MISTAKE": name}, capture_output=True, text=True)

    failure = re.search(r"^FAILED (\w+):", printed.stdout, re.MULTILINE)
    reached = set(re.findall(r"^reached (\S+)$", printed.stdout, re.MULTILINE))
    return Run(case, seconds_of_children() - before, reached, failure[1] if failure else None)


def seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def core_minutes(runs: list[Run]) -> float:
    return sum(one.seconds for one in runs) / 60
