// Package iscsi is an iSCSI target, RFC 7143: portals, login with CHAP, sessions, the full feature
// phase and task management. It carries SCSI commands between initiators and scsi.Targets.
//
// It negotiates one connection per session (multipath uses several sessions) and error recovery
// level 0 (a broken connection ends its session, and the initiator logs in again).
//
// A connection lives on one Lane. Everything after accept runs as callbacks on that lane's thread,
// without a lock or an allocation per command. The caller owns the lanes, the buffers and the
// scsi.Targets; they must outlive Server.Close.
//
// # Files
//
//	server, options, target   the Server, its configuration, targets and access control
//	lane, clock, notices      interfaces and callbacks that the caller provides
//	portal, pending           accepting connections; limits on those not yet logged in
//	discovery                 the portals that SendTargets lists
//	reactor, conn             the state of a lane and of a connection; the opcode tables
//	receive, send             from the byte stream to PDUs and back
//	establish, session        login PDUs, the session table, reinstatement
//	login, negotiate, chap    login stages, operational keys, authentication
//	window                    CmdSN order and the command window
//	command, dataout, datain  a SCSI command, its data and its response
//	overflow                  unsolicited data that waits for a buffer
//	throttle, parked          commands that wait for their unit's limit, and their data
//	pieces, zerocopy          long transfers; large reads sent without a copy
//	latewrite                 protection from writes on a path that the initiator has left
//	refusal                   delayed refusals for initiators without another path
//	taskmgmt                  aborts and resets
//	text, nop, logout, reject discovery and the remaining PDUs
//	async                     asynchronous messages and a connection's time limits
//	stats                     counters and the list of sessions
//
// # Design decisions
//
// Lunar has its own target because gotgt v0.2.2 runs one command at a time per connection, mishandles WRITE SAME and
// overlong writes, crashes on some commands, and lacks CHAP, unit attentions, COMPARE AND WRITE and ALUA. The benchmark
// and conformance runs still compare the two.
//
// TaskReporting is RFC3720. Contrary to RFC 7143 §4.2.3.3, a multi-task abort does not wait for outstanding Data-Out,
// which open-iscsi never sends. Transfer tags are not reused, so late data is dropped.
//
// Large reads are sent with vmsplice (zerocopy.go). The kernel does not report when it has finished with the pages, so
// their reuse waits for the initiator's acknowledgement. A session's pages are unmapped when the session is idle.
//
// # Late writes
//
// latewrite.go explains why a write that follows a silence waits for the reply to a NOP-In. Without a reply within
// pingReplyLimit, the write gets BUSY. Boot firmware ignores NOP-In, but its retry proves that it is still there. A
// write that has waited for an ORDERED task throughout such a silence gets BUSY at once. WRITE SAME, UNMAP, ORWRITE and
// EXTENDED COPY need the same proof before each step, so they may run for any time while their initiator answers.
//
// TCP can deliver data a minute after its socket was closed. A silence is a gap of Options.ConfirmTime, 2 s by default.
//
// # Throttled commands
//
// A command waits for its unit's limit as throttle.go describes. Pings and task management continue meanwhile. The
// check for late writes follows the wait, so the wait neither uses up a write's deadline nor lets a write outlive its
// host.
//
//   - A command runs once the commands before it are paid for. Any size therefore passes, and delays the next command.
//   - Only the first command of a session and LUN takes a turn, so sessions alternate whatever their queue depths are.
//   - A command waits at most scsi.MaxThrottleWait, so a deep queue can exceed a low limit. BUSY or TASK SET FULL would
//     enforce the limit, but QEMU retries only a few times before its guest gets an error. A narrower window would move
//     the wait into the host, where commands time out too.
//   - While a connection's receiver is paused, none of its commands is released, even after that time, because neither
//     their data nor their abort could be received.
//   - COMPARE AND WRITE and HEAD OF QUEUE commands go to the front, because clusters use them for heartbeats.
//   - The data of waiting writes is kept on the heap, up to maxParked per lane. Beyond that amount, commands run early,
//     and their window slots stay closed until the remaining data fits.
//
// # The path of a READ
//
//   - The ring completes a receive. This package decodes the PDU and checks its order, LUN and lengths.
//   - scsi.Target.Decode parses the CDB. Transfers above 1 MiB proceed in pieces. If the image has a QoS limit, this
//     package holds the command until its turn.
//   - This package takes a buffer from the lane's cache. scsi.Target.Execute checks reservations, unit attentions and
//     ranges, and calls the backend.
//   - volume.Image submits the read to the same ring. The coordinator reads the image's file. Other nodes read the
//     granted sectors, or redirect the read to the coordinator.
//   - After each batch of completions, the connection sends all its responses together.
package iscsi
