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
// The design is in appliance/docs/development/: io-path.md, write-order.md (late writes) and qos.md (throttled
// commands).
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
//	ordered                   ORDERED commands that have not reached the device server
//	share                     each host's share of the buffers
//	overflow                  unsolicited data that waits for a buffer
//	throttle, parked          commands that wait for their unit's limit, and their data
//	outside                   such commands leave the window to other LUNs
//	pieces, zerocopy          long transfers; large reads sent without a copy
//	latewrite                 protection from writes on a path that the initiator has left
//	refusal                   delayed refusals for initiators without another path
//	taskmgmt                  aborts and resets
//	text, nop, logout, reject discovery and the remaining PDUs
//	async                     asynchronous messages and a connection's time limits
//	stats                     counters and the list of sessions
package iscsi
