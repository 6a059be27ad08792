// Package hypervisors tests nodes that use their own cluster's LUNs, as hypervisors do. Each has a kernel of its
// own with open-iscsi and multipathd, and the files of the package lunar-hypervisor. It runs with
// make suite NAME=hypervisors.
package hypervisors
