"""Plants all mistakes in one build of the simulation, each behind a switch, and runs the seeds that must fail.

For a search, the seeds of the budget run once without a mistake. Each mistake then runs only the seeds that reach its
switch, until one fails.
"""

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

from table import ROOT, SWITCHED_CRATES, Mistake, plant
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


@dataclass
class Options:
    program: Path
    has_stories: bool
    # Whether the seeds of the table are passed over.
    always_searches: bool
    # The budget of each search, in core-minutes.
    minutes: float

    def seed_of(self, mistake: Mistake) -> int | None:
        return mistake.seed if self.has_stories else mistake.seed_without_stories


@dataclass
class Run:
    seconds: float
    reached: set[str]
    failed_check: str | None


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
    """Prints a row for each mistake, and returns the names of the mistakes that have a seed and were not found."""
    print("| | Mistake | Seed | Minutes | Check |\n|---|---|---|---|---|", flush=True)
    left = []
    not_found = []
    with ProcessPoolExecutor() as pool:
        for mistake, check in zip(mistakes, pool.map(partial(try_named_seed, options), mistakes)):
            if check:
                print(f"| {mistake.name} | {mistake.what} | {options.seed_of(mistake)} | | {check} |", flush=True)
            else:
                left.append(mistake)

        without = run_budget(pool, options) if left else []
        if failed := [seed for seed, right in enumerate(without) if right.failed_check]:
            print(f"seeds {failed} fail without a mistake, and are left out", file=sys.stderr)
        for mistake, (is_found, cells) in zip(left, pool.map(partial(search, options, without), left)):
            print(f"| {mistake.name} | {mistake.what} | {cells} |", flush=True)
            if not is_found:
                not_found.append(mistake)

    print(f"\n{len(mistakes) - len(not_found)} of {len(mistakes)} found.")
    if without:
        print(f"{len(without)} seeds take {core_minutes(without):.1f} minutes of one core.")
    return [mistake.name for mistake in not_found if options.seed_of(mistake) is not None]


def try_named_seed(options: Options, mistake: Mistake) -> str | None:
    """The check that fails in the seed of the table, if that seed passes without the mistake."""
    seed = options.seed_of(mistake)
    if seed is None or options.always_searches:
        return None
    check = run(options, seed, mistake.name).failed_check
    if check and not run(options, seed).failed_check:
        return check
    return None


def run_budget(pool: ProcessPoolExecutor, options: Options) -> list[Run]:
    """The first seeds that together take the budget, without a mistake."""
    runs: list[Run] = []
    while True:
        for result in pool.map(partial(run, options), range(len(runs), len(runs) + 4 * (os.cpu_count() or 1))):
            if runs and core_minutes([*runs, result]) > options.minutes:
                return runs
            runs.append(result)


def search(options: Options, without: list[Run], mistake: Mistake) -> tuple[bool, str]:
    """Whether the mistake is found, and the cells of its row."""
    seeds = [seed for seed, right in enumerate(without) if mistake.name in right.reached and not right.failed_check]
    for seed in seeds:
        if check := run(options, seed, mistake.name).failed_check:
            return True, f"{seed} | {core_minutes(without[: seed + 1]):.1f} | {check}"
    return False, f"not found | | reached in {len(seeds)} seeds"


def run(options: Options, seed: int, name: str = "") -> Run:
    command = [str(options.program), f"--seed={seed}", "--keep-going"]
    if not options.has_stories:
        command.append("--no-stories")
    before = seconds_of_children()
    printed = subprocess.run(command, env=os.environ | {"POSTHOUSE_MISTAKE": name}, capture_output=True, text=True)

    failure = re.search(r"^FAILED seed \d+: (\w+)", printed.stdout, re.MULTILINE)
    reached = set(re.findall(r"^reached (\S+)$", printed.stdout, re.MULTILINE))
    return Run(seconds_of_children() - before, reached, failure[1] if failure else None)


def seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def core_minutes(runs: list[Run]) -> float:
    return sum(one.seconds for one in runs) / 60
