# shellcheck shell=bash
# The parts of tests/run.sh --full, and the notes of the parts that have passed. Sourced by tests/run.sh.
parts_table=$(dirname "${BASH_SOURCE[0]}")/parts.txt
passed_parts=${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-gate/passed

# A line for each part: NAME, SIZE, THREADS and PATTERN.
parts() {
    grep '^[a-z]' "$parts_table"
}

describe_parts() {
    awk '/^[a-z]/ { name = $1 } /^ / { sub(/^ +/, ""); printf "  %-12s %s\n", name, $0 }' "$parts_table"
}

# A line for each test of the size `full` or `larger`: its PART, or "none", and its PATH.
tests_of_parts() {
    "${parts_table%/*}/../src/sizes.sh" | awk '
        NR == FNR { name[NR] = $1; size[NR] = $2; pattern[NR] = $4; count = NR; next }
        $1 == "full" || $1 == "larger" {
            for (row = 1; row <= count; row++) if (size[row] == $1 && $2 ~ pattern[row]) break
            print (row <= count ? name[row] : "none"), $2
        }' <(parts) -
}

# Prints the commit that is checked out, or nothing if a file differs from it.
clean_commit() {
    local changed
    changed=$(git status --porcelain 2>/dev/null) || return 0
    [ -n "$changed" ] || git rev-parse HEAD
}

# note_part PART COMMIT: notes that the part has passed on the commit with which the run began, unless the files differ from
# that commit. Standard input has the remarks of the gate about the part.
note_part() {
    if grep -E '^(SKIPPED|FLAKY)'; then
        echo "The part $1 stays open, because of these tests."
        return
    fi
    if [ -z "$2" ] || [ "$2" != "$(clean_commit)" ]; then
        echo "The part $1 has passed. That is not noted, because the files differ from a commit."
        return
    fi
    mkdir -p "$passed_parts/$2"
    touch "$passed_parts/$2/$1"
}

# The parts that have not passed on the files as they are.
open_parts() {
    local commit part
    commit=$(clean_commit)
    parts | while read -r part _; do
        if [ -z "$commit" ] || [ ! -e "$passed_parts/$commit/$part" ]; then echo "$part"; fi
    done
}
