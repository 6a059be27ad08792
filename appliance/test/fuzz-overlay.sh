#!/bin/sh
# fuzz-overlay.sh FOLDER prints an overlay for `go test`, and writes its file into FOLDER.
#
# Before Go 1.27, a fuzz run that has found nothing sometimes fails with "context deadline exceeded" when -fuzztime
# ends (go.dev/issue/75804). The overlay corrects that race in the standard library, so that no failure has to be
# ignored or retried. Go accepts no overlay for a toolchain in the module cache.
set -eu
original=$("$GO" env GOROOT)/src/internal/fuzz/fuzz.go
case $original in
"$("$GO" env GOMODCACHE)"/*) echo '{}' ;;
*)
	sed 's/if err == fuzzCtx.Err() || isInterruptError/if err == ctx.Err() || err == fuzzCtx.Err() || isInterruptError/' \
		"$original" >"$1/fuzz.go.overlay"
	printf '{"Replace": {"%s": "%s"}}\n' "$original" "$1/fuzz.go.overlay"
	;;
esac
