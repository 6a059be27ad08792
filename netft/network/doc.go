// Package network derives the cluster's networks and their metrics from the nodes' interfaces, and
// chooses the network between two nodes. It is pure: the same input, in any order, gives the same
// result on every node.
//
// # Grouping
//
// Group puts the interfaces of all nodes into networks. Equal subnets are one network. Subnets on
// the same interfaces, such as an IPv4 and an IPv6 one, are one network too, unless some node has
// them on different interfaces. Subnets that overlap without being equal indicate a wrong prefix
// length: they are joined by the same rule, with a warning.
//
// Interfaces with only link-local addresses cannot be grouped by subnet, because fe80::/64 and
// 169.254.0.0/16 are everywhere. Such an interface joins the one network whose members all have its
// name, or else forms a network with the link-local interfaces of that name on other nodes. A wrong
// guess is harmless, since a network that carries no heartbeats is not used.
//
// A network that exists only inside each node, such as that of docker0, gets the role none unless an
// administrator chooses another. Addresses and MTUs on a network with that role are not checked.
//
// A bridge without a network card or default route, such as docker0, is Local if it exists on one node or has the same
// single address everywhere.
//
// # Names
//
// A network is named after its interfaces if they share a custom name ("Cluster", "LM"), otherwise
// Network1, Network2 and so on. From then on a Setting ties the name to the subnets that it was
// seen with. The caller stores View.Settings by compare-and-swap in the cluster's database, so that
// all nodes use the same names, and deletes a Setting only at an administrator's request.
//
// # Metrics
//
// A manual metric is kept. The others are assigned to faster links first and then by name: 1000,
// 1100, … to networks that are enabled for the cluster and have no default gateway; 10000, 10100, …
// to those with one, and after them to networks with role none.
package network
