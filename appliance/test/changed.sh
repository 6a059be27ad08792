#!/bin/sh
# changed.sh COMMIT: names the suites whose files differ from that commit; all five if the clone lacks it.
while read -r suite paths; do
	# shellcheck disable=SC2086 # a list of paths
	git diff --quiet "$1" -- $paths 2>/dev/null || echo "$suite"
done <<EOF
conformance iscsi appliance/test/conformance
manual README.md appliance/docs appliance/test/e2e/manual
systemd systemd appliance/test/e2e/systemd
web appliance/control/web/assets appliance/test/e2e/web
csi integrations/csi appliance/test/e2e/csi
EOF
