#!/bin/bash
# stages.sh: runs the stages of `make test` side by side, and prints how long each took.
# Each stage is a make target. Its output is in build/test/STAGE.log, and is shown if it fails.
set -u
logs=build/test
rm -rf $logs
mkdir -p $logs
# A background job ignores SIGINT unless job control is on.
set -m
trap 'for job in $(jobs -p); do kill -INT -- "-$job"; done; wait; exit 130' INT TERM HUP

# stages NICE TARGET...: makes the targets one after the other. `test-programs` counts as made for the others.
stages() {
	local nice=$1 target result TIMEFORMAT='%0R %0U %0S' wall user system made
	for target in "${@:2}"; do
		result=ok made=--assume-old=test-programs
		[ "$target" != test-programs ] || made=
		{ time LUNAR_SIDE_BY_SIDE=1 nice -n "$nice" make --no-print-directory $made "$target" </dev/null >"$logs/$target.log" 2>&1; } 2>"$logs/$target.time" ||
			{ result=FAIL && echo "$target" >>$logs/failed; }
		read -r wall user system <"$logs/$target.time"
		printf '%-4s  %-13s %4d s, %4d s of CPU, done at %d:%02d\n' $result "$target" "$wall" $((user + system)) $((SECONDS / 60)) $((SECONDS % 60))
	done
}

# finish: waits for the stages that run, and exits if one has failed.
finish() {
	wait
	[ -e $logs/failed ] || return 0
	while read -r target; do
		echo "== $logs/$target.log"
		cat "$logs/$target.log"
	done <$logs/failed
	grep -hE -A4 '^ *--- FAIL' $logs/*.log | cut -c1-400
	echo "failed: $(xargs <$logs/failed)"
	exit 1
}

echo "make test: each stage writes to $logs/STAGE.log"
stages 10 format test-programs &
building=$!
stages 0 packages &
wait $!
# netft's tests take half a second of silence for a death, and load every core themselves. Only
# compilers run beside them.
stages 0 race-netft &
heartbeats=$!
wait $building
[ ! -e $logs/failed ] || finish
stages 15 lint generated build &
wait $heartbeats
# Tests mostly wait, and have deadlines. Emulators come next, since each can use one core only.
# Compilers take the processor time that is left.
if [ -n "${SERIAL-}" ]; then
	stages 0 e2e race-rest race-disk peer image-short direct &
else
	stages 0 e2e race-rest &
	stages -3 image-short direct &
	stages 5 race-build race-disk peer &
fi
finish
# Each system call of a user-mode Linux waits twice for a processor, so nothing runs beside its nodes.
stages 0 own-kernels &
finish
grep -h '^ok' $logs/*.log
appliance/test/leftovers.sh
