// Package compat tests that a release keeps what users, scripts and other programs depend on.
//
// Each file in testdata is a sorted list with one promise per line. A test derives the same list
// from the product. It fails if a recorded line is missing, and if a new line is not recorded yet:
//
//	go test ./appliance/test/compat -update
//
// records the new lines. It never removes one, so breaking a promise takes an edit of the list.
//
// The tests run the lunarctl and lunard in the folder $LUNAR_BIN, or build them if it is not set.
// They need no privileges and start no node.
//
// # Unknown fields of records
//
// A node preserves the fields of a record that it does not know through store.Update, Record.Save and Record.PutOp,
// except in elections, jobs, join tokens, token uses, networks, reservations and the alert journal.
//
// # Adding a feature or a record field
//
// Name a feature that older nodes lack in `appliance/api/features.go`. Call `peers.Client.Require` before storing
// anything; plugins use `requireFeature` (CSI) or `needs` (Proxmox).
//
// List a new record field with a feature in `appliance/test/compat/records_test.go`, because the previous release
// ignores the field, and drops it from the records named above.
package compat
