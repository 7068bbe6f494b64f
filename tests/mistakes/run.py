#!/usr/bin/env python3
"""Makes each mistake of mistakes.toml on purpose, and prints after how many core-minutes the simulation finds it.

All mistakes go into one copy of the work tree, each behind a switch, so that one build serves them all. The seeds
of the budget run once without a mistake. Each mistake then runs only the seeds that reach its switch, until one fails.
"""

import argparse
import os
import re
import resource
import shutil
import subprocess
import sys
import tomllib
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CRATE_ROOTS = [f"node/{crate}src/lib.rs" for crate in ["", "admin/", "core/", "policy/", "storage/"]]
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
class Run:
    seconds: float
    reached: set[str]
    failed_check: str | None


def edited(mistakes: dict[str, dict]) -> dict[str, str]:
    """The text of each file that has mistakes."""
    texts: dict[str, str] = {}
    for name, mistake in mistakes.items():
        for file, old, new in mistake["edits"]:
            text = texts.setdefault(file, (ROOT / "node" / file).read_text())
            if text.count(old) != 1:
                sys.exit(f"mistake {name}: node/{file} has {text.count(old)} times, not once: {old}")
            texts[file] = text.replace(old, new.replace("MADE", f'crate::is_made("{name}")').replace("OLD", old))
    return texts


def build(texts: dict[str, str]) -> str:
    """Builds the simulation with all switches, and returns the program."""
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
    target = Path(os.environ.get("CARGO_TARGET_DIR", cache / "posthouse-target")).resolve()
    copy = target / "mistakes"
    changed = {f"node/{file}": text for file, text in texts.items()}
    changed |= {file: (ROOT / file).read_text() + SWITCH for file in CRATE_ROOTS}
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listed, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            content = changed[name].encode() if name in changed else (ROOT / name).read_bytes()
            # Cargo builds again what has been written.
            if not (copy / name).exists() or (copy / name).read_bytes() != content:
                (copy / name).parent.mkdir(parents=True, exist_ok=True)
                (copy / name).write_bytes(content)
    command = ["bash", str(copy / "tests/simulation/run.sh"), "--count=0"]
    # Cargo keeps the crates of each wrapper apart, so no other build gets these mistakes.
    variables = {"CARGO_TARGET_DIR": str(target), "RUSTC_WORKSPACE_WRAPPER": "/usr/bin/env"}
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=os.environ | variables)
    return str(shutil.copy(target / "simulation/simulation", copy / "simulation"))


def run(command: list[str], seed: int, name: str = "") -> Run:
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    command = [*command, f"--seed={seed}", "--keep-going"]
    printed = subprocess.run(command, env=os.environ | {"POSTHOUSE_MISTAKE": name}, capture_output=True, text=True)
    failure = re.search(r"^FAILED seed \d+: (\w+)", printed.stdout, re.MULTILINE)
    reached = set(re.findall(r"^reached (\S+)$", printed.stdout, re.MULTILINE))
    return Run(sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before, reached, failure and failure[1])


def run_budget(pool: ProcessPoolExecutor, command: list[str], minutes: float) -> list[Run]:
    """The first seeds that together take so many core-minutes, without a mistake."""
    runs: list[Run] = []
    while True:
        for result in pool.map(partial(run, command), range(len(runs), len(runs) + 4 * (os.cpu_count() or 1))):
            if runs and sum(one.seconds for one in runs) + result.seconds > minutes * 60:
                return runs
            runs.append(result)


def search(command: list[str], name: str, without: list[Run]) -> tuple[bool, str]:
    """Whether the mistake is found, and the cells of its row."""
    seeds = [seed for seed, right in enumerate(without) if name in right.reached and not right.failed_check]
    for seed in seeds:
        if check := run(command, seed, name).failed_check:
            minutes = sum(right.seconds for right in without[: seed + 1]) / 60
            return True, f"{seed} | {minutes:.1f} | {check}"
    return False, f"not found | | reached in {len(seeds)} seeds"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="the mistakes to make (default: all)")
    parser.add_argument("--minutes", type=float, default=5, help="core-minutes for each mistake (default: 5)")
    parser.add_argument("--no-stories", action="store_true", help="let all faults come by chance")
    parser.add_argument("--check", action="store_true", help="only check that the sources have the quoted text")
    arguments = parser.parse_args()
    mistakes = tomllib.loads((ROOT / "tests/mistakes/mistakes.toml").read_text())
    names, texts = arguments.names or list(mistakes), edited(mistakes)
    if unknown := [name for name in names if name not in mistakes]:
        parser.error(f"mistakes.toml has no mistake {unknown[0]}")
    if arguments.check:
        return
    command = [build(texts), *(["--no-stories"] if arguments.no_stories else [])]
    with ProcessPoolExecutor() as pool:
        without = run_budget(pool, command, arguments.minutes)
        if failed := [seed for seed, right in enumerate(without) if right.failed_check]:
            print(f"seeds {failed} fail without a mistake, and are left out", file=sys.stderr)
        print("| | Mistake | Seed | Minutes | Check |\n|---|---|---|---|---|")
        found = 0
        for name, searched in [(name, pool.submit(search, command, name, without)) for name in names]:
            is_found, cells = searched.result()
            found += is_found
            print(f"| {name} | {mistakes[name]['what']} | {cells} |", flush=True)
        minutes = sum(right.seconds for right in without) / 60
        print(f"\n{found} of {len(names)} found. {len(without)} seeds take {minutes:.1f} minutes of one core.")


if __name__ == "__main__":
    main()
