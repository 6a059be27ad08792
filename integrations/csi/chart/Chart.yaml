apiVersion: v2
name: lunar-csi
description: Block and file system volumes on a Lunar cluster, over iSCSI
type: application
# Helm cannot read appliance/api/VERSION, so a test in appliance/test/compat compares these two with it.
version: 0.9.0-dev
appVersion: "0.9~dev"
kubeVersion: ">=1.25.0-0"
