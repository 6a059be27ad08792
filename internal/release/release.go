// Package release defines the oldest release that shares a cluster or replicates with this build, and tells releases
// apart by the features that their nodes name.
package release

import "slices"

// The two releases that work together.
const (
	Current  = "0.9"
	Previous = "0.8"
)

// A feature that each of those releases introduced.
const (
	CurrentFeature  = "unverified-snapshots"
	PreviousFeature = "mirrors"
)

// IsCurrent reports whether a node with those features runs Current or a later release.
func IsCurrent(features []string) bool { return slices.Contains(features, CurrentFeature) }

// TooOld reports whether a node with those features runs a release before Previous.
func TooOld(features []string) bool { return !slices.Contains(features, PreviousFeature) }

// TooOldText completes a sentence about a node or a site. It includes the upgrade step, since some old releases show no
// hint.
const TooOldText = "runs a release before " + Previous + ", which does not work with release " + Current +
	": upgrade it first"
