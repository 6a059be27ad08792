#!/bin/sh
# sandbox.sh [-host] PROGRAM ARGUMENT...: runs a test program with a TMPDIR of its own below LUNAR_SCRATCH, and
# fails if it leaves anything behind. It also serves as `go test -exec`.
#
# The program gets a network namespace and a mount namespace of its own. So no other test takes its ports, or keeps
# its file systems mounted in a copy of the mount table. -host is for tests that fetch packages.
case $1 in
-host | -inside) ;;
*) exec unshare --net --mount "$0" -inside "$@" ;;
esac
if [ "$1" = -inside ]; then
	mkdir -p /run/netns && mount -t tmpfs none /run/netns && ip link set lo up || exit
	# lunard shortens this interval for the whole kernel. Other tests need the default, which leaves more to lose in a
	# crash. So only parts with bars may change it, and the runner restores it after each part.
	interval=/proc/sys/fs/xfs/xfssyncd_centisecs
	[ -n "$LUNAR_BARS" ] || [ ! -e $interval ] || mount --bind -o ro $interval $interval || exit
else
	# An interrupted run may have left some, which is not this program's fault.
	LUNAR_KNOWN_NETWORKS=$("${0%/*}/leftovers.sh" -networks)
	export LUNAR_KNOWN_NETWORKS
fi
shift
# Tests share the CPUs, so no lunard may raise its I/O threads unasked.
prlimit --pid $$ --nice=0: || exit
dir=$(mktemp -d "${LUNAR_SCRATCH:-/tmp}/lunar.XXXXXX") || exit
trap '"${0%/*}/leftovers.sh" -remove "$dir"' EXIT
trap 'exit 130' INT TERM HUP
TMPDIR=$dir "$@"
status=$?
# The kernel releases loop devices, and guards end, a moment after their test.
for _ in $(seq 100); do
	left=$("${0%/*}/leftovers.sh" "$dir" 2>&1) && rmdir "$dir" && trap - EXIT && exit $status
	sleep 0.2
done
echo "$left" >&2
exit 1
