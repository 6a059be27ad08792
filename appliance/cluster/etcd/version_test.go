package etcd

import (
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/version"
)

// releasedMinor is the minor version of the etcd in the previous release of Lunar.
const releasedMinor = "3.7"

func TestMinorVersionIsThatOfThePreviousRelease(t *testing.T) {
	if strings.HasPrefix(version.Version, releasedMinor+".") {
		return
	}
	t.Errorf(`etcd is %[1]s, but the previous release of Lunar embeds %[2]s. Read etcd's upgrade and downgrade guides,
and do the following before you change releasedMinor:

Rolling upgrade: etcd rises by one minor version at a time, from the newest patch. The previous release of Lunar must
embed that patch of %[2]s. Check that a node of the previous release can still become a voter while the upgrade lasts,
and that the databases and saved files of all releases still open (they have etcd 3.7).

Downgrade: once all voters run %[1]s, etcd raises its cluster and storage version, and %[2]s no longer starts on those
files. An image that falls back to its other slot, and apt install --allow-downgrades, do exactly that. So lunard must
hold the cluster version back, or run etcd's "downgrade validate" and "downgrade enable" before an older lunard starts,
and refuse the downgrade otherwise.

Test both directions with three voters in test/e2e/upgrade, and add the steps and the oldest supported external etcd to
docs/reference/releases.md.`, version.Version, releasedMinor)
}
