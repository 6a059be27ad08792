// Package daytwo is `make suite NAME=daytwo`: three nodes grow a volume, run a schedule through kills,
// and make and restore backups, while initiators write and verify through all of them.
package daytwo
