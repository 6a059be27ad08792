// Package move tests `image move` and `volume drain` on two volumes, with real initiators.
//
// Each disk has a twin file that gets the same writes. Each test ends with a check of both file systems without
// Lunar, which must have no file but the expected ones. Moves under faults are in the package model.
package move
