apiVersion: v2
name: lunar-csi
description: Block and file system volumes on a Lunar cluster, over iSCSI
type: application
version: 0.2.0
kubeVersion: ">=1.25.0-0"
