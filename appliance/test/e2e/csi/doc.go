// Package csi tests lunar-csi against a real lunard. The controller's tests always run. Those of
// the node need `make suite NAME=csi` or `NAME=csi-outages`, which give them a user-mode Linux.
// chart.sh checks the Helm chart.
package csi
