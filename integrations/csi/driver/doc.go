// Package driver implements the Container Storage Interface for Lunar.
//
// A CSI volume is an image, and its ID is VOLUME/PATH. A snapshot's ID is VOLUME/PATH@NAME. To keep
// the two meanings of "volume" apart, this package calls a volume of Lunar a pool.
//
// Controller works through the remote API and has no state. Node has no token; it keeps one record
// for each staged volume. Every call can be repeated after either has died at any step.
//
// # An unreachable API
//
// While the API is unreachable, steps that need it time out after 8 s per server, or after 2 minutes if they are
// already running (30 minutes for a clone).
package driver
