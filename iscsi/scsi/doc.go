// Package scsi is the device server of a block device: the SPC-4 and SBC-3 commands, sense data,
// unit attentions, task management, reservations and ALUA of the logical units behind an iSCSI
// target. It knows neither sockets nor disks: a transport hands it Commands, and a Backend stores
// the blocks.
//
// WRITE ATOMIC is not implemented. Neither is SANITIZE, which could not reach shared or freed blocks.
// appliance/docs/development/io-path.md has the design, and CONTRIBUTING.md says how to add a command or a page.
//
// # Duties of the caller
//
// Use a Nexus (Decode, Execute, task management, Close) on the same lane for its whole life. A
// Backend completes on the lane that it was called on. Nothing here blocks a lane, and reads and
// writes allocate nothing. With several lanes set TargetOptions.Post, through which task management
// reaches the tasks of other nexuses.
//
// For each command call Decode, receive at most Command.Length bytes of Data-Out, and call Execute.
// With Command.More, long transfers go in pieces. Done is called once for every Execute, even for a
// refused or aborted command; Command.Silent reports whether to omit the response.
//
// Target.Map, Target.Unmap and LogicalUnit.CapacityChanged may be called from any goroutine.
//
// # Task attributes
//
// A HEAD OF QUEUE task starts at once. An ORDERED task waits for the older tasks of its I_T nexus
// on the logical unit, and younger ones wait for it. No initiator can observe the order of arrival
// between different I_T nexuses before a completion, so this satisfies SAM-5 §8.7 for the unit's
// single task set. A task's age counts from Execute, so the transport must keep that order among the
// commands that wait for data. ACA is not supported (NormACA is 0).
//
// # Files
//
//	command, backend, status     the contracts with the transport and the storage
//	target, unit, nexus          targets, logical units and I_T nexuses
//	lun, reused                  LUN encoding; LUNs reassigned to another unit
//	opcode, supported            the opcode table and its report
//	execute, task, pieces        common checks, completion, long transfers
//	pipeline                     several pieces of a READ or WRITE at the backend
//	confirm                      proof that the initiator is there, before each step
//	throttle                     what a command costs, and its wait for a unit's limit
//	taskmgmt*                    aborts and resets, also across servers
//	sense, errno, attention      sense data, backend errors, unit attentions
//	inquiry, vpd, log            INQUIRY, VPD pages, log pages
//	mode, modepages              MODE SENSE and MODE SELECT; the table of mode pages
//	range                        block ranges and the checks of media commands
//	provisioning, threshold      thin provisioning
//	reservation*, alua*, xcopy*  reservations, port groups, EXTENDED COPY
//
// The other files are named after the commands that they implement.
package scsi
