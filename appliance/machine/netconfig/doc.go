// Package netconfig configures a machine's network, name servers and time servers through systemd-networkd,
// systemd-resolved and systemd-timesyncd.
//
// # Precedence
//
// The [BootSettings] come from package firstboot. Settings made through the API override them interface by interface.
// A boot setting that is entered on the screen, or gets a new value at boot, discards the overrides. That is the way
// back into a machine whose confirmed settings no longer work.
//
// # Changes
//
// A change is a trial until it is confirmed. Three rules make sure that an unconfirmed change ends:
//
//   - A trial's settings and all generated files exist only in /run. The disk holds the confirmed settings and the
//     trial's ID, so the next boot has the confirmed network and can report the rollback.
//   - Each step first records the wanted state and the services that must reload it. Activation then compares the
//     kernel with that state, so any process can finish the work of a process that died.
//   - A rollback needs neither lunard nor a writable disk. The agent keeps the deadline on the boot clock, which a new
//     time server cannot step, and systemd calls [Manager.Recover] whenever the agent ends.
//
// TestSimulation checks these rules with a crash, a power failure or an error at any step.
package netconfig
