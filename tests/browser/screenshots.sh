#!/usr/bin/env bash
# Makes the pictures in docs/images from a real cluster, and keeps those of all pages in the directory that it names.
# Needs the programs that tests/run.sh --extended installs. Arguments go to cargo test.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
POSTHOUSE_SCREENSHOTS=$(mktemp -d)
export POSTHOUSE_SCREENSHOTS
cargo test --workspace "$@" every_page_is_for_everyone -- --ignored
for page in overview devices; do cp "$POSTHOUSE_SCREENSHOTS/full-$page-light.png" "docs/images/console-$page.png"; done
cargo test --workspace "$@" a_month_of_mail -- --ignored
cp "$POSTHOUSE_SCREENSHOTS/reports.png" docs/images/console-reports.png
echo "All pages are in $POSTHOUSE_SCREENSHOTS"
