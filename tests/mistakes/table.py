"""Reads mistakes.toml, makes the edits of its entries, and finds the entries that no longer fit the code."""

import re
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The crates whose root gets the function behind MADE.
SWITCHED_CRATES = [Path("node", crate) for crate in ["", "admin", "core", "policy", "storage"]]


@dataclass
class Edit:
    # Relative to the repository.
    file: Path
    old: str
    new: str

    @property
    def crate(self) -> Path:
        return Path(*self.file.parts[: self.file.parts.index("src")])


@dataclass
class Mistake:
    """An entry of the table. docs/internals/mistakes.md explains the keys."""

    name: str
    what: str
    edits: list[Edit]
    subject: str = ""
    test: str = ""
    system_test: str = ""
    story: str = ""
    check: str = ""
    harmless: str = ""

    @property
    def is_simulated(self) -> bool:
        return not self.test and not self.system_test


class StaleEdit(Exception):
    """An edit does not fit its file."""


def read() -> list[Mistake]:
    mistakes = []
    for name, keys in tomllib.loads((ROOT / "tests/mistakes/mistakes.toml").read_text()).items():
        try:
            edits = [Edit(Path("node", file), old, new) for file, old, new in keys.pop("edits", [])]
            mistakes.append(Mistake(name, edits=edits, **keys))
        except (TypeError, ValueError) as error:
            sys.exit(f"error  mistakes.toml, entry {name}: {error}")
    return mistakes


def stories() -> list[str]:
    """The names of the stories of the simulation."""
    files = sorted((ROOT / "tests/simulation/src/faults/stories").glob("*.rs"))
    return [name for file in files for name in re.findall(r'\bname: "([^"]+)"', file.read_text())]


def plant(mistake: Mistake, texts: dict[Path, str]) -> None:
    """Makes the edits in `texts`, which gets the files that it lacks from the work tree."""
    for edit in mistake.edits:
        if not (ROOT / edit.file).is_file():
            raise StaleEdit(f"there is no file {edit.file}")
        text = texts.setdefault(edit.file, (ROOT / edit.file).read_text())
        if text.count(edit.old) != 1:
            raise StaleEdit(f"{edit.file} has this {text.count(edit.old)} times, not once: {edit.old}")

        words = {"OLD": edit.old, "MADE": f'crate::is_made("{mistake.name}")'}
        new = re.sub(r"\b(OLD|MADE)\b", lambda word: words[word[0]], edit.new)
        if new == edit.old:
            raise StaleEdit(f"this edit changes nothing: {edit.old}")
        texts[edit.file] = text.replace(edit.old, new)


def faults(mistakes: list[Mistake]) -> list[str]:
    """A line for each fault of an entry."""
    found = []
    # The mistakes of the simulation share one build, so each must also fit the edits before it.
    switched: dict[Path, str] = {}
    for mistake in mistakes:
        try:
            plant(mistake, switched if mistake.is_simulated else {})
        except StaleEdit as fault:
            found.append(f"{mistake.name}: {fault}")
        if fault_of_keys := check_keys(mistake):
            found.append(f"{mistake.name}: {fault_of_keys}")
    return found


def check_keys(mistake: Mistake) -> str | None:
    if not mistake.edits or any("src" not in edit.file.parts for edit in mistake.edits):
        return "it needs edits of files in a folder src"
    has_keys = [bool(mistake.test), bool(mistake.system_test), bool(mistake.story), bool(mistake.harmless)]
    if has_keys.count(True) != 1:
        return "it needs exactly one of the keys test, system_test, story and harmless"

    switched = [edit for edit in mistake.edits if re.search(r"\bMADE\b", edit.new)]
    if mistake.is_simulated:
        if not switched:
            return "a mistake for the simulation needs the switch MADE"
        if any(edit.crate not in SWITCHED_CRATES for edit in switched):
            return "its crate has no switch: add the crate to SWITCHED_CRATES in tests/mistakes/table.py"
        if mistake.story and mistake.story not in stories():
            return f"the simulation has no story '{mistake.story}'"
        return None

    if switched:
        return "a mistake for a test has no switch MADE"
    sources = mistake.edits[0].crate / "src" if mistake.test else Path("tests/tests/system")
    test = mistake.test or mistake.system_test
    if not has_test(ROOT / sources, test):
        return f"{sources} has no test {test}"
    return None


def has_test(sources: Path, test: str) -> bool:
    """Follows the modules of the name through their files."""
    *modules, function = test.split("::")
    root = sources / "lib.rs"
    text = (root if root.is_file() else sources / "main.rs").read_text()
    folder = sources
    for module in modules:
        if re.search(rf"\bmod {module} \{{", text):
            continue
        files = [file for file in [folder / f"{module}.rs", folder / module / "mod.rs"] if file.is_file()]
        if not files or f"mod {module};" not in text:
            return False
        text = files[0].read_text()
        folder /= module
    return re.search(rf"#\[(tokio::)?test\b.*\n(\s*(#\[|//).*\n)*\s*(async )?fn {function}\(", text) is not None
