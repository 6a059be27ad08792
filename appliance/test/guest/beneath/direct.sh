#!/bin/sh
# direct.sh FOLDER...: names the tests of these packages that begin with loopdev.NeedsDirect, as a pattern for go test -run.
set -eu
for folder; do cat "$folder"/*_test.go; done | awk '/^func/ { test = /^func Test/ ? substr($2, 1, index($2, "(") - 1) : "" }
	/^\tloopdev\.NeedsDirect/ && test { print test }' | sort -u | paste -sd '|' | sed 's/.*/^(&)$/'
