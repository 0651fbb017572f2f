# shellcheck shell=bash
# Builds the manual as a site in target/site, and checks its navigation and links.
source tests/external/lib.sh

conda mdbook mdbook=0.5.2
warnings=$(MDBOOK_LOG=warn mdbook build 2>&1) || fail "$warnings"
[ -z "$warnings" ] || fail "$warnings"
python3 tests/external/manual/check_site.py
echo "site: ok"
