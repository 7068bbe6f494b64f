"""Usage: failures.py REPORT WRITTEN KEPT ROUND

Prints the program and the name of each failed test in nextest's JUnit REPORT. KEPT/NAME/ROUND gets the output of that test,
and the files that it has left in WRITTEN/NAME.
"""

import shutil
import sys
from pathlib import Path
from xml.etree import ElementTree

report, written, kept, round_name = sys.argv[1:]

for test in ElementTree.parse(report).iter("testcase"):
    if test.find("failure") is None and test.find("error") is None:
        continue

    name = test.attrib["name"]
    into = Path(kept, name, round_name)
    into.mkdir(parents=True, exist_ok=True)
    if Path(written, name).exists():
        shutil.copytree(Path(written, name), into, dirs_exist_ok=True)
    output = test.findtext("system-out", "") + test.findtext("system-err", "")
    (into / "output.txt").write_text(output, encoding="utf-8")
    print(test.attrib["classname"], name)
