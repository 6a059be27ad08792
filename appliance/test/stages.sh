#!/bin/bash
# stages.sh STAGE...: makes these targets one after the other, and prints how long each took. A+B runs two side by
# side. The output of each is in build/test/STAGE.log. A failed stage is shown in full, and is the last.
set -u
logs=build/test
mkdir -p $logs
rm -f $logs/failed
# A background job ignores SIGINT unless job control is on.
set -m
trap 'for job in $(jobs -p); do kill -INT -- "-$job"; done; wait; exit 130' INT TERM HUP

# stage TARGET: makes it. Of a stage that passes it shows the skips and the summary of its tests.
stage() {
	local result=ok TIMEFORMAT='%0R %0U %0S' wall user system log=$logs/$1.log
	read -r wall user system < <({ time make --no-print-directory "$1" </dev/null >"$log" 2>&1 ||
		echo "$log" >>$logs/failed; } 2>&1)
	! grep -qsxF "$log" $logs/failed || result=FAIL
	printf '%-4s  %-22s %4d s, %4d s of CPU\n' $result "$1" "$wall" $((user + system))
	[ $result = FAIL ] || sed -n '/^\(skipped \|slowest tests:\)/,/^[0-9]* passed, /p' "$log"
}

echo "each stage writes to $logs/STAGE.log"
for group in "$@"; do
	IFS=+ read -ra targets <<<"$group"
	for target in "${targets[@]}"; do
		stage "$target" &
	done
	wait
	[ -e $logs/failed ] || continue
	xargs tail -v -n +1 <$logs/failed
	xargs grep -hE -A4 '^ *--- FAIL' <$logs/failed | cut -c1-400
	echo "failed: $(xargs <$logs/failed)"
	exit 1
done
printf 'all stages passed in %d:%02d\n' $((SECONDS / 60)) $((SECONDS % 60))
