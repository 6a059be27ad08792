// Package move tests `image move` and `volume drain` on two volumes, with real initiators.
//
// Each disk has a twin file that gets the same writes. Each test ends with a check of both file systems without
// Lunar, which must have no file but the expected ones. Moves under faults are in the package model.
//
// Hosts treat any status but GOOD as a failure, except notices of a new best path or low space. A cancelled move must
// leave the image unchanged and free the destination's space. The simulation in appliance/node/swap covers lost, late
// and repeated messages, but only models reservations.
package move
