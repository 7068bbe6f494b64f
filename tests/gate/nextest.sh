#!/usr/bin/env bash
# Usage: nextest.sh BINARIES LOGS THREADS [ARGUMENTS]
#
# Runs the tests that these arguments of libtest select, so many at a time, and repeats each failed test once, alone.
# BINARIES is nextest's list of the test programs. The directory LOGS gets the output and the logs of each failure, and in
# the file `verdicts` a line for each failed test. The exit code is 0 if each failed test has passed its repeat.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
binaries=$1
logs=$2
threads=$3
shift 3

# More failures are no accident, and their repeats would take long.
repeats_max=10
# These unit tests keep their own ledgers, and start no process.
unit_ledgers='^(queue|shadow|spool)::'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Otherwise nextest's store is in the clone.
printf '[store]\ndir = "%s"\n' "$work" | cat - "$here/../nextest.toml" >"$work/nextest.toml"

# run ROUND [ARGUMENTS OF NEXTEST]: lists the failed tests in the file ROUND, and keeps their logs in LOGS/NAME/ROUND.
run() {
    local round=$1
    local status=0
    local timer=()
    shift
    if [ -n "${POSTHOUSE_TIMES:-}" ]; then
        timer=(--config "target.'cfg(unix)'.runner = ['/usr/bin/time', '-qao', '$POSTHOUSE_TIMES', '-f', '%U %S %e %C']")
    fi
    : >"$work/$round"
    POSTHOUSE_LOGS=$work/logs-$round cargo nextest run --binaries-metadata "$binaries" --no-fail-fast \
        --config-file "$work/nextest.toml" "${timer[@]}" "$@" || status=$?
    [ "$status" != 0 ] || return 0
    # Any other code means that the tests did not run to their end.
    [ "$status" = 100 ] || exit "$status"
    python3 "$here/failures.py" "$work/default/junit.xml" "$work/logs-$round" "$logs" "$round" >"$work/$round"
    [ -s "$work/$round" ] || exit "$status"
}

verdict() {
    echo "$*" | tee -a "$logs/verdicts"
}

run first --test-threads "$threads" -- "$@"
mapfile -t failures <"$work/first"

status=0
for failure in "${failures[@]}"; do
    read -r binary name <<<"$failure"
    if [ -e "$logs/$name/first/harm" ]; then
        verdict "FAILED: $name, without a repeat: it has found harm ($(sort -u "$logs/$name/first/harm" | xargs))"
    elif [[ $name =~ $unit_ledgers ]]; then
        verdict "FAILED: $name, without a repeat: it is a unit test of the queue, the copies or the spool"
    elif [ ${#failures[@]} -gt $repeats_max ]; then
        verdict "FAILED: $name, without a repeat: more than $repeats_max tests have failed"
    else
        printf '\n== once more, alone: %s\n' "$name"
        run repeat --run-ignored all --filterset "binary_id(=$binary) & test(=$name)"
        if [ ! -s "$work/repeat" ]; then
            verdict "FLAKY: $name"
            continue
        fi
        verdict "FAILED: $name, twice"
    fi
    status=1
done
exit $status
