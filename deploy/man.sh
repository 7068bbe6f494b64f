#!/usr/bin/env bash
# Writes the manual pages of a program and of each of its commands, from their help texts.
#
#   man.sh PROGRAM DIRECTORY
#
# POSTHOUSE_MAN_PAGES, a regular expression, limits the pages of commands to the names that match.
set -euo pipefail
program=$1 into=$2
name=$(basename "$program")
version=$("$program" --version | cut -d' ' -f2)

# The help text becomes a page: headings are sections, and options and commands are lists.
# shellcheck disable=SC2016 # It is awk.
to_page='
function literal(line) {
    gsub(/\\/, "\\e", line)
    gsub(/-/, "\\-", line)
    gsub(/\047/, "\\(aq", line)
    gsub(/`/, "\\(ga", line)
    gsub(/~/, "\\(ti", line)
    gsub(/\^/, "\\(ha", line)
    return line ~ /^\./ ? "\\&" line : line
}
function section(title) {
    if (kind == "example") print ".fi"
    print ".SH " title
    kind = "text"
}
NR == 1 { about = $0; kind = "about"; next }
/^ *$/ { is_paragraph = 1; next }
kind == "about" && !/^Usage: / {
    if (is_paragraph) more = more (more == "" ? "" : "\n.PP\n") literal($0)
    else if (more == "") about = about " " $0
    else more = more "\n" literal($0)
    is_paragraph = 0
    next
}
/^Usage: / {
    sub(/\.$/, "", about)
    printf ".TH \"%s\" 1 \"\" \"Posthouse %s\"\n", toupper(page), version
    section("NAME")
    print literal(page) " \\- " literal(about)
    section("SYNOPSIS")
    print literal(substr($0, 8))
    if (more != "") { section("DESCRIPTION"); print more }
    is_paragraph = 0
    next
}
/^Global options: / { next }
/^[A-Z][A-Za-z ]*:$/ {
    title = substr($0, 1, length($0) - 1)
    section(title == "Exit codes" ? "EXIT STATUS" : toupper(title))
    kind = title ~ /^(Examples|Exit codes)$/ ? "example" : "list"
    if (kind == "example") print ".nf"
    is_paragraph = 0
    next
}
/^[^ ]/ {
    if (kind != "text") section("NOTES")
    else if (is_paragraph) print ".PP"
    print literal($0)
    is_paragraph = 0
    next
}
kind == "example" { print literal(substr($0, 3)); next }
kind == "list" {
    match($0, /^ */)
    entry = substr($0, RLENGTH + 1)
    if (RLENGTH == 2 || RLENGTH == 6 && entry ~ /^--/) {
        gap = match(entry, /  +/)
        print ".TP\n.B " literal(gap ? substr(entry, 1, gap - 1) : entry)
        if (gap) print literal(substr(entry, gap + RLENGTH))
    } else {
        # Another paragraph, or a value with its meaning.
        if (is_paragraph || entry ~ /[^ ]  +[^ ]/) print ".br"
        print literal(entry)
    }
    is_paragraph = 0
    next
}
/^       [^ ]/ && !is_paragraph { print literal(substr($0, 8)); next }
{ print ".nf\n" literal($0) "\n.fi"; is_paragraph = 0 }
END {
    if (kind == "example") print ".fi"
    if (page != program) print ".SH \"SEE ALSO\"\n.BR " literal(program) " (1)"
}'

write_page() {
    local page=$name help command commands
    [ $# -eq 0 ] || page+=$(printf -- '-%s' "$@")
    help=$("$program" "$@" --help)
    awk -v page="$page" -v program="$name" -v version="$version" "$to_page" <<<"$help" >"$into/$page.1"
    mapfile -t commands < <(
        awk '/^[^ ]/ { inside = $0 == "Commands:" } inside && /^  [a-z]/ && $1 != "help" { print $1 }' <<<"$help"
    )
    for command in "${commands[@]}"; do
        if [[ $page-$command =~ ${POSTHOUSE_MAN_PAGES:-.} ]]; then write_page "$@" "$command"; fi
    done
}
mkdir -p "$into"
write_page
