// Package peers carries the calls between nodes: JSON over HTTPS on members.NodePort, with the
// nodes' certificates. Call and CallAll send them; Handle and Client.Reply answer them.
//
// Each package declares its own paths and values in its RegisterPeerRoutes. Nodes of different
// releases call each other, so paths and JSON fields must stay.
package peers
