// Package machines manages the machines on which the nodes run. The work is done by each machine's agent, which a
// [Relay] reaches from any node.
package machines
