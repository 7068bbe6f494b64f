#!/usr/bin/env bash
# Lists the tests of the workspace, a line each: SIZE, MODULES::NAME and REASON, separated by tabs. MODULES is the path of
# the file. A test with `#[ignore = "SIZE: REASON"]` has that size, and any other test is `quick`. A test whose comment or
# body names POSTHOUSE_TEST_FULL has a second line, with the size `larger`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

find benches ctl node proto tests -name target -prune -o -name '*.rs' -exec awk -v OFS='\t' '
    /^ *#\[(tokio::)?test[](]/ { is_test = 1 }
    /^ *#\[.*ignore( =|\)?\])/ { ignore = $0 }
    /POSTHOUSE_TEST_FULL/ && (name || /^ *\/\/\//) { larger = $0 }

    is_test && match($0, /^ *(async )?fn [a-z0-9_]+/) {
        name = substr($0, 1, RLENGTH)
        end = name
        sub(/[a-z].*/, "}", end)
        sub(/.* /, FILENAME "/", name)
        sub(/\.rs\//, "/", name)
        gsub(/\//, "::", name)
        is_test = 0

        if (!ignore) print "quick", name, ""
        else if (!match(ignore, /"[a-z ]+: /)) print "unknown", name, ignore
        else print substr(ignore, RSTART + 1, RLENGTH - 3), name, substr(ignore, RSTART + RLENGTH, length(ignore) - RSTART - RLENGTH - 1)
    }

    name && $0 == end {
        if (larger) print "larger", name, sub(/^ *\/\/\/ With [^ ]* /, "", larger) ? larger : ""
        name = ""
    }
    # Comments and attributes belong to the item that follows them.
    !name && !/^ *(\/\/|#\[)/ { ignore = larger = "" }
' {} + | sort
