"""Plants one mistake at a time, and runs the test that must fail."""

import os
import subprocess
from pathlib import Path

from table import Mistake, plant
from work_tree import COPY, TARGET, copy_with

PASSED = "the test passed"
FAILED = "the test failed"
# By the exit code of nextest. Cargo's own code for a failed build is the same.
OUTCOMES = {0: PASSED, 4: "no test ran", 100: FAILED, 101: "it does not build"}


def missed(mistakes: list[Mistake]) -> list[str]:
    """Prints a line for each mistake, and returns the names of the mistakes that were not caught."""
    # A test that fails anyway would seem to catch its mistake.
    copy_with({})
    without = {mistake.name: run_test(mistake) for mistake in mistakes}

    names = []
    for mistake in mistakes:
        outcome, output = without[mistake.name]
        if outcome == PASSED:
            texts: dict[Path, str] = {}
            plant(mistake, texts)
            copy_with(texts)
            outcome, output = run_test(mistake)
        else:
            outcome = f"without the mistake, {outcome}"

        if outcome == FAILED:
            print(f"caught {mistake.name}: {mistake.what}", flush=True)
        else:
            names.append(mistake.name)
            print(f"MISSED {mistake.name}: {mistake.what}: {outcome}")
            print("\n".join(output.splitlines()[-30:]), flush=True)
    return names


def run_test(mistake: Mistake) -> tuple[str, str]:
    """The outcome in words, and the output of cargo."""
    if mistake.system_test:
        # A system test starts the programs beside its executable.
        built = cargo("build", "--locked", "--workspace", "--profile=first-look")
        if built.returncode != 0:
            return OUTCOMES[101], built.stderr
        target = ["--package=posthouse-tests", "--test=system"]
    else:
        target = [f"--manifest-path={mistake.edits[0].crate / 'Cargo.toml'}", "--lib"]

    options = ["--locked", "--cargo-profile=first-look", "--config-file=tests/nextest.toml", "--color=never"]
    chosen = ["--run-ignored=all", "-E", f"test(={mistake.test or mistake.system_test})"]
    ended = cargo("nextest", "run", *options, "--success-output=final", *target, *chosen)

    outcome = OUTCOMES.get(ended.returncode, "cargo failed")
    if outcome == FAILED and " 1 timed out" in ended.stderr:
        outcome = "the test hung"
    if outcome == PASSED and "SKIPPED " in ended.stderr:
        outcome = "the test was skipped"
    if "no such command: `nextest`" in ended.stderr:
        outcome = "nextest is missing: cargo install --locked cargo-nextest"
    return outcome, ended.stderr


def cargo(*arguments: str) -> subprocess.CompletedProcess[str]:
    # Apart from other builds, which must not get a mistake.
    target = str(TARGET / "mistakes-target")
    variables = {
        "CARGO_TARGET_DIR": target,
        "CARGO_BUILD_BUILD_DIR": target,
        # Few files change from one mistake to the next.
        "CARGO_INCREMENTAL": "1",
        # A mistake need not pass the lints.
        "RUSTC_WORKSPACE_WRAPPER": "",
    }
    command = ["cargo", *arguments]
    return subprocess.run(
        command, cwd=COPY, env=os.environ | variables, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
