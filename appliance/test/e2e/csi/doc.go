// Package csi tests lunar-csi against a real lunard. The controller's tests always run. Those of
// the node need `make suite NAME=csi`, which gives them a virtual machine. chart.sh checks the Helm
// chart.
package csi
