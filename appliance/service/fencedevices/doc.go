// Package fencedevices manages the fence devices that are stored for the whole cluster. Package fence uses them.
//
// A device that controls another machine gives a false proof: its agent reports success while the node still writes.
// These rules guard against that:
//
//   - A BMC must report the system UUID that the node's own firmware reports. A BMC with another node's UUID is
//     refused. If the UUIDs prove nothing, the administrator has to confirm the device.
//   - A BMC that reports a running node as off is refused.
//   - No two nodes have the same address or UUID, even if they are set at the same time.
//   - A device belongs to one member number, so a new machine with an old name does not inherit it.
//   - The BMC's UUID is compared again before each fencing, and each node repeats the tests every hour.
//   - A node that finds itself on another machine disables its device, even a device that the administrator confirmed.
//   - A device proves nothing about a later incarnation until the node has confirmed its machine: see bmc.Binding.
//
// A device that cannot power off leaves a failover waiting. So each test also checks the user's privilege and the
// pinned certificate, without changing the power state. An attempt to fence does not depend on that privilege check.
package fencedevices
