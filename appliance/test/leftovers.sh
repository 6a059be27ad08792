#!/bin/sh
# leftovers.sh [DIR]: fails, and says what, when a test has left something behind: a network namespace
# or a bridge, and with DIR a process started with TMPDIR=DIR, or a mount, loop device or file below it.
# With -remove before DIR it removes those processes, mounts, loop devices and files.
# Namespaces and bridges that are named in LUNAR_KNOWN_NETWORKS do not count; -networks prints that list.
set -u
dir=${1:-}
left=0

report() {
	[ -n "$2" ] || return 0
	printf 'left behind: %s\n%s\n' "$1" "$2" >&2
	left=1
}

processes() {
	grep -lzxF "TMPDIR=$dir" /proc/[0-9]*/environ 2>/dev/null | while IFS=/ read -r _ _ pid _; do
		printf '%s %s\n' "$pid" "$(tr '\0\n' '  ' <"/proc/$pid/cmdline")"
	done
}

networks() {
	{ ip netns list && ip -brief link show type bridge; } 2>/dev/null | grep -o '^lunar-[^ ]*'
}

case $dir in
-networks)
	networks
	exit 0
	;;
-remove)
	dir=${2:?}
	processes | cut -d' ' -f1 | xargs -r kill -KILL
	findmnt --list --noheadings --output TARGET | grep -F "$dir/" | tac | while read -r target; do
		fsfreeze --unfreeze "$target" 2>/dev/null # a frozen file system would keep its loop device
		umount --lazy "$target"
	done
	losetup --list --noheadings --output NAME,BACK-FILE | grep -F "$dir/" | cut -d' ' -f1 | xargs -r losetup --detach
	exec rm -rf --one-file-system "$dir"
	;;
esac

if [ -n "$dir" ]; then
	report processes "$(processes)"
	report mounts "$(grep -F "$dir" /proc/self/mountinfo)"
	report 'loop devices' "$(losetup --list --noheadings --output NAME,BACK-FILE | grep -F "$dir")"
	report files "$(find "$dir" -mindepth 1 -maxdepth 1)"
fi
report 'network namespaces or bridges' "$(networks | grep -vxF "${LUNAR_KNOWN_NETWORKS:-}")"
exit $left
