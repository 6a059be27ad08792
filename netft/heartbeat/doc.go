// Package heartbeat sends this node's heartbeats to every peer over every network and IP family.
// For each path it records the last arrival times, gaps, jitter and round trips, in the Stamp type
// of bpf/heartbeat.
//
// One thread does the work: every quarter of the interval it reads the sockets, sends the beats that
// are due, and calls Options.Judge. It raises its priority, so that a busy machine keeps
// sending. With a KernelStamper, the sockets see only the datagrams that the kernel does not
// handle. Without one, socket timestamps give each arrival time however late the datagram is read,
// and the thread answers the peers' beats.
//
// The thread also sends and answers the probes of package pathmtu and the queries of package locate.
// Each is a heartbeat's message, signed with a separate key and padded with zeroes.
//
// A replayed or wrongly signed datagram is counted and otherwise ignored.
//
// # The caller's duties
//
// Call Start in the network namespace of the heartbeats, and Set after each change of the
// interfaces or paths. Close stops the thread and waits for it, but does not close the
// KernelStamper.
package heartbeat
